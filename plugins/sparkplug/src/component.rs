//! Exports the plugin for the `codec` world.
#![allow(unsafe_code, reason = "generated bindings")]

use crate::protocol::{payload, topic};
use crate::wit::exports::tidegate::plugin::decoding::{self, Decoded, DecodedObject, Interest, RawMessage};
use crate::wit::exports::tidegate::plugin::encoding::{self, Command, Encoded};
use crate::wit::tidegate::plugin::{discovery, notices, quality, values};
use crate::{Message, decode, wit};

struct Component;

impl decoding::Guest for Component {
    fn configure(settings: String) -> Result<Interest, String> {
        // `readings::settings` would add a JSON parser to the component.
        let settings: String = settings.split_ascii_whitespace().collect();
        if !["", "{}", "null"].contains(&&*settings) {
            return Err("the decoder has no settings; omit them".to_owned());
        }
        topic::filters().for_each(|filter| discovery::watch(&filter));
        Ok(Interest { source_key: Some(topic::SOURCE_KEY.to_owned()) })
    }

    fn decode(raw: RawMessage, mut state: Vec<u8>) -> Result<Decoded, String> {
        let connection = raw.properties.last().filter(|property| property.name == "connectionId");
        let message = Message {
            topic: &raw.topic,
            payload: &raw.payload,
            arrival: raw.time,
            connection_id: connection.and_then(|property| property.value.parse().ok()).unwrap_or_default(),
            is_timeout: raw.transport == "timeout",
            bindings: &discovery::bindings(),
        };
        let outcome = decode(&message, &mut state);
        // Older values are marked as historical, and never reach rules.
        quality::mark_live();
        if let Some(announcement) = &outcome.announcement {
            discovery::announce(announcement);
        }
        if let Some(request) = &outcome.rebirth {
            discovery::set_announcement_needed(&request.topic, request.is_needed);
        }
        if let Some((device, values)) = &outcome.descriptions {
            discovery::describe(device, values);
        }
        for report in &outcome.reports {
            values::report(&report.device, None, Some(report.time), &report.values);
            if !report.unavailable.is_empty() {
                quality::report_unavailable(&report.device, None, Some(report.time), &report.unavailable);
            }
        }
        for (subject, text) in &outcome.notices {
            notices::report(subject, text);
        }
        Ok(Decoded { objects: outcome.objects.into_iter().map(to_decoded).collect(), state })
    }
}

fn to_decoded(readings::Object { api, device, body }: readings::Object) -> DecodedObject {
    DecodedObject { api: api.to_owned(), external_id: device, external_id_type: None, body: body.submit() }
}

impl encoding::Guest for Component {
    /// No value can be set, so the only command is the request for a rebirth.
    fn encode(command: Command) -> Result<Encoded, String> {
        Ok(Encoded { topic: command.context.unwrap_or_default(), payload: payload::rebirth_request(command.now) })
    }
}

wit::export!(Component with_types_in wit);
