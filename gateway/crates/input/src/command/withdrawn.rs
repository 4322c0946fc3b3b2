//! The commands that devices have stopped announcing or declaring, for as long as rules need them to switch off.
//!
//! A device's withdrawal cannot be refused, and its input must not wait for the rules. So the withdrawal takes effect at
//! once, and the old route stays open in memory for safe commands only.

use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use tidegate_base::message::Tenant;
use tidegate_core::App;
use tidegate_plugin::Settable;

use super::served_devices::ServedDevice;

/// The last route of one value.
#[derive(Clone)]
pub(crate) struct WithdrawnCommand {
    pub(crate) device: u64,
    pub(crate) served: Arc<ServedDevice>,
    pub(crate) settable: Settable,
    /// The announced topic. A declared command has one of its decoder's topics.
    pub(crate) topic: Option<String>,
}

/// The withdrawn commands of one input. The rules own them, and drop them when they are done.
#[derive(Default)]
pub(crate) struct WithdrawnCommands(Mutex<Vec<Weak<[WithdrawnCommand]>>>);

impl WithdrawnCommands {
    /// Keeps these routes open, and has the rules switch off what they have switched on through them.
    pub(crate) fn hand_to_rules(&self, app: &App, tenant: &Tenant, commands: Vec<WithdrawnCommand>) {
        let Some(observer) = app.observer().filter(|_| !commands.is_empty()) else { return };
        let devices = commands.iter().map(|command| command.device).collect();
        let commands: Arc<[WithdrawnCommand]> = commands.into();
        self.0.lock().push(Arc::downgrade(&commands));
        observer.on_commands_withdrawn(tenant, devices, Box::new(commands));
        self.0.lock().retain(|commands| commands.strong_count() > 0);
    }

    pub(super) fn find(&self, is_wanted: impl Fn(&WithdrawnCommand) -> bool) -> Vec<WithdrawnCommand> {
        let mut found = Vec::new();
        for commands in self.0.lock().iter().filter_map(Weak::upgrade) {
            found.extend(commands.iter().filter(|command| is_wanted(command)).cloned());
        }
        found
    }

    pub(super) fn has_topic(&self, topic: &str) -> bool {
        !self.find(|command| command.topic.as_deref() == Some(topic)).is_empty()
    }
}
