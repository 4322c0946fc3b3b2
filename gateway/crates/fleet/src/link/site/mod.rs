//! The site's end of the link: the transport of an output with the format `tidegate`.

mod addresses;
mod alarm_keys;
mod alarms;
mod client;
mod commands;
mod comparison;
mod current_values;
mod data;
mod gaps;
mod profiles;
mod reports;
mod state;

use std::collections::HashMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use tidegate_client::failure::ClientFailure;
use tidegate_engine::output::formats::TransportFactory;
use tidegate_engine::output::formats::tidegate::LinkSpec;
use tidegate_engine::output::transport::{BatchTransport, OutgoingMessage};
use tidegate_input::Inputs;
use tidegate_input::command::Commands;

pub(crate) use self::reports::{DownloadError, LinkHandle};
use self::state::SiteLink;
use crate::sites::Sites;

/// Creates the transports of links. Its references are weak, because the application owns it.
pub(crate) struct SiteLinks {
    sites: Weak<Sites>,
    inputs: Weak<Inputs>,
    commands: Weak<Commands>,
    running: Arc<RunningLinks>,
}

/// By the ids of their outputs. A link that only serves a test does not run.
type RunningLinks = Mutex<HashMap<u64, Weak<SiteLink>>>;

struct LinkTransport {
    link: Arc<SiteLink>,
    running: Arc<RunningLinks>,
}

/// Takes a link off the list when its future is dropped.
struct RunGuard<'a>(&'a LinkTransport);

impl Drop for RunGuard<'_> {
    fn drop(&mut self) {
        self.0.running.lock().retain(|_, link| link.as_ptr() != Arc::as_ptr(&self.0.link));
    }
}

impl SiteLinks {
    /// `sites` provides the application and its report.
    pub(crate) fn new(sites: &Arc<Sites>, inputs: &Arc<Inputs>, commands: &Arc<Commands>) -> Arc<Self> {
        Arc::new(Self {
            sites: Arc::downgrade(sites),
            inputs: Arc::downgrade(inputs),
            commands: Arc::downgrade(commands),
            running: Arc::default(),
        })
    }

    /// The link of an output, unless that is paused or has another format.
    pub(crate) fn get(&self, output: u64) -> Option<LinkHandle> {
        self.running.lock().get(&output)?.upgrade().map(LinkHandle)
    }
}

impl TransportFactory<LinkSpec> for SiteLinks {
    fn create(&self, spec: LinkSpec) -> Arc<dyn BatchTransport> {
        let parts = self.sites.upgrade().zip(self.inputs.upgrade()).zip(self.commands.upgrade());
        let ((sites, inputs), commands) = parts.expect("invariant: whatever starts an output holds these");
        let link = Arc::new(SiteLink::new(sites, inputs, commands, spec));
        Arc::new(LinkTransport { link, running: self.running.clone() })
    }
}

impl BatchTransport for LinkTransport {
    fn select_batch(&self, waiting: &[OutgoingMessage]) -> Vec<usize> {
        data::select_batch(waiting)
    }

    fn send(&self, batch: Vec<OutgoingMessage>) -> BoxFuture<'_, Result<(), ClientFailure>> {
        Box::pin(self.link.send_data(batch))
    }

    fn accepts(&self, message: &OutgoingMessage) -> bool {
        self.link.sends(message)
    }

    fn run(&self) -> BoxFuture<'_, ()> {
        Box::pin(async {
            let link = &self.link;
            // An output's task starts just before the output is registered.
            while link.receiver().is_none() {
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
            self.running.lock().insert(link.output, Arc::downgrade(link));
            let _guard = RunGuard(self);
            tokio::join!(
                link.relay_commands(),
                link.describe_devices(),
                link.send_reports(),
                link.follow_alarms(),
                link.follow_drops()
            );
        })
    }

    fn background_error(&self) -> Option<String> {
        self.link.poll_error.lock().clone().or_else(|| self.link.device_error.lock().clone())
    }
}
