//! The setting `commands`: which values a device can set, and the messages that set them.
//!
//! One message shows only some of a device's values, so the decoder cannot tell a plug from a thermometer. It declares
//! which value each command requires instead, and the gateway compares that with what the device has reported.

mod definition;
mod payload;
mod template;
mod timer;
mod topic;

use std::collections::{BTreeMap, BTreeSet};

use readings::document::Value;
use readings::json_rpc;
use readings::settings::Settings;
use readings::target::Placeholders;
use readings::text::excerpt;

pub use self::definition::{Command, CommandKind, Confirmation};
use self::payload::Arguments;
pub use self::payload::CommandValue;
use self::template::Placeholder;
pub use self::timer::TimerRequest;
use self::topic::Topic;

/// The gateway's limit.
const MAX_COMMANDS: usize = 64;

/// A request to set a value.
#[derive(Debug, Clone, Copy)]
pub struct Request<'a> {
    /// The id of the command.
    pub id: u64,
    /// The external id of the device.
    pub device: &'a str,
    /// The name of the value.
    pub name: &'a str,
    /// `None` for a button.
    pub value: Option<CommandValue<'a>>,
    /// The context of the device's last [`Feedback::Declaration`].
    pub context: Option<&'a str>,
    /// What to do with the device's timer.
    pub timer: Option<TimerRequest>,
}

/// What a decoded message says about commands.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Feedback {
    /// How to reach a device.
    Declaration {
        /// Its external id.
        device: String,
        /// A JSON object with the placeholders that come from its topic, or empty if no command has any.
        context: String,
    },
    /// A device's reply to a command.
    Reply {
        /// Its external id.
        device: String,
        /// The id of the command.
        id: u64,
        /// Why the device refused the command.
        failure: Option<String>,
    },
}

/// The configured commands.
#[derive(Debug)]
pub struct Commands {
    list: Vec<Command>,
    /// The placeholders that only a device's messages can fill.
    from_topic: BTreeSet<Placeholder>,
    expects_replies: bool,
}

impl Commands {
    /// `renames_device` says that a device's external id can differ from its name in a family's topics.
    pub(crate) fn parse(settings: &Settings, renames_device: bool) -> Result<Self, String> {
        let list = settings.read("commands", parse_list)?.unwrap_or_default();
        let mut used: BTreeSet<_> = list.iter().flat_map(Command::placeholders).collect();
        let expects_replies = used.contains(&Placeholder::Id);
        used.retain(|placeholder| placeholder.is_name());
        if !renames_device {
            used.remove(&Placeholder::Device);
        }
        Ok(Self { list, from_topic: used, expects_replies })
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.list.is_empty()
    }

    /// Returns topic filters that match every topic that [`Self::encode`] can return.
    #[must_use]
    pub fn topic_filters(&self) -> BTreeSet<String> {
        self.list.iter().flat_map(Command::topics).map(Topic::filter).collect()
    }

    /// Returns the commands that are not limited to certain devices.
    pub fn defaults(&self) -> impl Iterator<Item = &Command> {
        self.list.iter().filter(|command| command.devices.is_none())
    }

    /// Returns the commands of a device, or `None` if it has only the defaults.
    #[must_use]
    pub fn of_device(&self, device: &str) -> Option<Vec<&Command>> {
        let commands = || self.list.iter().filter(|command| command.is_for(device));
        commands().any(|command| command.devices.is_some()).then(|| commands().collect())
    }

    /// Returns the topic and the payload of a command.
    ///
    /// # Errors
    /// If a placeholder is not known yet, or would change the shape of the topic.
    pub fn encode(&self, request: &Request<'_>) -> Result<(String, String), String> {
        let command = self.list.iter().find(|command| command.name == request.name && command.is_for(request.device));
        let command = command.ok_or_else(|| format!("`commands` has no {} for this device", excerpt(request.name)))?;
        let context: BTreeMap<String, String> =
            request.context.and_then(|text| serde_json::from_str(text).ok()).unwrap_or_default();
        let name_of = |placeholder| {
            if !self.from_topic.contains(&placeholder) {
                return Ok(request.device);
            }
            context.get(&placeholder.to_string()).map(String::as_str).ok_or_else(|| {
                format!(
                    "{placeholder} is not known for this device; wait for its next message, and check that the \
                     input's topic filter provides it"
                )
            })
        };
        let (topic, payload) = command.templates(request.timer)?;
        let duration_ms = if let Some(TimerRequest::Start(duration_ms)) = request.timer { duration_ms } else { 0 };
        let arguments = Arguments { id: request.id, value: request.value, duration_ms };
        Ok((topic.render(&name_of)?, payload.render(arguments, &name_of)?))
    }

    /// Returns the context for the device of a message. It has only what is needed, because each change is stored.
    pub(crate) fn context(&self, placeholders: Placeholders<'_>) -> String {
        if self.from_topic.is_empty() {
            return String::new();
        }
        let entry = |placeholder: &Placeholder| {
            let text = match placeholder {
                Placeholder::Wildcard(number) => placeholders.message.wildcards.get(number - 1)?,
                _ => placeholders.base_name,
            };
            Some((placeholder.to_string(), text))
        };
        self.from_topic.iter().filter_map(entry).collect::<serde_json::Value>().to_string()
    }

    /// Reads a JSON-RPC reply, if any command expects one.
    pub(crate) fn read_reply(&self, payload: Value<'_>) -> Option<(u64, Option<String>)> {
        if self.expects_replies { json_rpc::read_reply(payload) } else { None }
    }

    /// Returns the command that sets the value with these names.
    pub(crate) fn for_value(&self, (fragment, series): (&str, &str)) -> Option<&Command> {
        self.list.iter().find(|command| match command.name.strip_prefix(fragment) {
            Some("") => fragment == series,
            Some(rest) => rest.strip_prefix('.') == Some(series),
            None => false,
        })
    }
}

fn parse_list(entries: BTreeMap<String, serde_json::Value>) -> Result<Vec<Command>, String> {
    if entries.len() > MAX_COMMANDS {
        return Err(format!("has more than {MAX_COMMANDS} entries"));
    }
    let parse = |(name, fields): (String, _)| {
        Command::parse(&name, &fields).map_err(|error| format!("{}: {error}", excerpt(&name)))
    };
    entries.into_iter().map(parse).collect()
}
