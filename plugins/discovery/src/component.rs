//! Exports the plugin for the `codec` world.
#![allow(unsafe_code, reason = "generated bindings")]

use std::cell::RefCell;

use crate::wit::exports::tidegate::plugin::decoding::{self, Decoded, DecodedObject, Interest, RawMessage};
use crate::wit::exports::tidegate::plugin::encoding::{self, Command, Encoded};
use crate::wit::tidegate::plugin::{commands, control, discovery, notices, quality, values};
use crate::{DeviceValues, Discovery, wit};

thread_local! {
    static PLUGIN: RefCell<Option<Discovery>> = const { RefCell::new(None) };
}

struct Component;

impl decoding::Guest for Component {
    fn configure(settings: String) -> Result<Interest, String> {
        let plugin = Discovery::parse(&settings)?;
        for filter in plugin.filters() {
            discovery::watch(&filter);
        }
        if let Some(message) = plugin.birth_message() {
            discovery::set_birth_message(&message);
        }
        PLUGIN.set(Some(plugin));
        Ok(Interest { source_key: None })
    }

    fn decode(message: RawMessage, _state: Vec<u8>) -> Result<Decoded, String> {
        let outcome = PLUGIN.with_borrow(|plugin| {
            let plugin = plugin.as_ref().expect("invariant: the host configures before it decodes");
            plugin.decode(&message.topic, &message.payload, &discovery::bindings())
        });
        for announcement in &outcome.announcements {
            control::add_traits(&crate::traits(announcement));
            if !outcome.facts.is_empty() {
                quality::add_facts(&outcome.facts);
            }
            if !outcome.availability.is_empty() {
                discovery::add_availability(&outcome.availability);
            }
            discovery::add_details(&outcome.details);
            discovery::announce(announcement);
        }
        for (binding, is_available) in &outcome.availability_reports {
            discovery::report_availability(*binding, *is_available);
        }
        for (subject, text) in &outcome.notices {
            notices::report(subject, text);
        }
        if let Some(reply) = &outcome.reply {
            commands::acknowledge(&reply.device, None, reply.id, reply.failure.as_deref());
        }
        let mut objects = Vec::new();
        for (device, values) in outcome.devices {
            report(&device, &values);
            objects.extend(values.measurement(device).map(to_decoded));
        }
        Ok(Decoded { objects, state: Vec::new() })
    }
}

fn report(device: &str, values: &DeviceValues) {
    if !values.discrete.is_empty() {
        values::report(device, None, None, &values.discrete);
    }
    if !values.unavailable.is_empty() {
        quality::report_unavailable(device, None, None, &values.unavailable);
    }
    if !values.facts.is_empty() {
        quality::add_facts(&values.facts);
    }
    if !values.descriptions.is_empty() {
        discovery::describe(device, &values.descriptions);
    }
}

fn to_decoded(readings::Object { api, device, body }: readings::Object) -> DecodedObject {
    DecodedObject { api: api.to_owned(), external_id: device, external_id_type: None, body: body.submit() }
}

impl encoding::Guest for Component {
    fn encode(command: Command) -> Result<Encoded, String> {
        let context = command.context.unwrap_or_default();
        let (topic, payload) = crate::encode(&context, command.id, command.value.as_ref(), control::requested_timer())?;
        Ok(Encoded { topic, payload: payload.into_bytes() })
    }
}

wit::export!(Component with_types_in wit);
