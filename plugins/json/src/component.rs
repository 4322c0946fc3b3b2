//! WebAssembly bindings that export the plugin for the `codec` world.
#![allow(unsafe_code, missing_docs, reason = "generated bindings")]

use exports::tidegate::plugin::encoding::{self, DeviceValue, Encoded};
use tidegate::plugin::commands::{self as host, NumberRange, Settable, SettableKind};
use tidegate::plugin::control::{self, ValueTraits};

use crate::Json;
use crate::commands::{Command, CommandKind, CommandValue, Confirmation, Feedback, Request, TimerRequest};

readings::export_decoder!(Json, "codec", configure, decode);

fn configure(settings: &str) -> Result<Json, String> {
    let decoder = Json::parse(settings)?;
    for filter in decoder.commands().topic_filters() {
        host::declare_topic(&filter);
    }
    let defaults: Vec<_> = decoder.commands().defaults().collect();
    add_traits(&defaults);
    host::declare_defaults(&to_settables(defaults));
    Ok(decoder)
}

fn decode(decoder: &Json, message: &readings::RawMessage<'_>) -> Result<Vec<readings::Object>, String> {
    let decoded = decoder.decode(message)?;
    let id_type = decoder.target().id_type.as_deref();
    for feedback in decoded.feedback {
        match feedback {
            Feedback::Declaration { device, context } => {
                let commands = decoder.commands().of_device(&device);
                add_traits(commands.as_deref().unwrap_or_default());
                let settables = commands.map(to_settables);
                host::declare(&device, id_type, settables.as_deref(), &context);
            }
            Feedback::Reply { device, id, failure } => host::acknowledge(&device, id_type, id, failure.as_deref()),
        }
    }
    Ok(decoded.objects)
}

fn add_traits(commands: &[&Command]) {
    let to_traits = |command: &&Command| ValueTraits {
        name: command.name.clone(),
        absolute: false,
        optimistic: false,
        advisory_step: false,
        enabled_by: None,
        timer: true,
        timer_topics: Vec::new(),
    };
    let traits: Vec<_> = commands.iter().filter(|command| command.has_timer()).map(to_traits).collect();
    if !traits.is_empty() {
        control::add_traits(&traits);
    }
}

fn to_settables<'a>(commands: impl IntoIterator<Item = &'a Command>) -> Vec<Settable> {
    let convert = |command: &Command| Settable {
        name: command.name.clone(),
        kind: match command.kind.clone() {
            CommandKind::OnOff { .. } => SettableKind::OnOff,
            CommandKind::Number { min, max, step, unit } => SettableKind::Number(NumberRange { min, max, step, unit }),
            CommandKind::Choice(choices) => SettableKind::Choice(choices),
            CommandKind::Text => SettableKind::Text,
            CommandKind::Button => SettableKind::Button,
        },
        at_most_once: command.at_most_once,
        confirmation: match command.confirmation {
            Confirmation::Report => host::Confirmation::Report,
            Confirmation::Acknowledgement => host::Confirmation::Acknowledgement,
            Confirmation::Sending => host::Confirmation::Sending,
        },
        timeout_seconds: command.timeout_seconds,
        requires: command.requires.clone(),
    };
    commands.into_iter().map(convert).collect()
}

impl encoding::Guest for Component {
    fn encode(command: encoding::Command) -> Result<Encoded, String> {
        let value = command.value.as_ref().map(|value| match value {
            DeviceValue::OnOff(is_on) => CommandValue::OnOff(*is_on),
            DeviceValue::Number(number) => CommandValue::Number(*number),
            DeviceValue::Text(text) => CommandValue::Text(text),
        });
        let context = command.context.as_deref();
        let timer = control::requested_timer().map(|timer| match timer {
            control::TimerRequest::Start(duration_ms) => TimerRequest::Start(duration_ms),
            control::TimerRequest::Cancel => TimerRequest::Cancel,
        });
        let request =
            Request { id: command.id, device: &command.external_id, name: &command.name, value, context, timer };
        DECODER.with_borrow(|decoder| {
            let decoder = decoder.as_ref().expect("invariant: the host configures before it encodes");
            let (topic, payload) = decoder.commands().encode(&request)?;
            Ok(Encoded { topic, payload: payload.into_bytes() })
        })
    }
}
