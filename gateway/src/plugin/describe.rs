//! Calls plugins of the world `metadata`.
//!
//! The message body has the form that is sent to an MQTT broker, `{"metadata": {...}, "body": ...}`, where `metadata`
//! has the entries that the gateway proposes. The result is a JSON object with the entries to send.

use std::sync::Arc;

use bytes::Bytes;

use super::Fault;
use super::bindings::filter::tidegate::plugin::types::{Body, BodyForm};
use super::bindings::metadata::exports::tidegate::plugin::describing::{EntryParam, EntryResult, Notification};
use super::guest::{Guest, Live, Work, fault, one_each, refused};
use crate::base::json::{InvalidInput, JsonFields, JsonLimits, push_string_field, string};
use crate::base::message::Message;

pub(super) struct Describe;

/// A notification that is about to be sent.
struct Sent<'a> {
    proposed: Vec<(String, String)>,
    body: &'a str,
}

impl<'a> Sent<'a> {
    fn of(message: &'a Message) -> Result<Self, InvalidInput> {
        let limits = JsonLimits::default();
        let members = JsonFields::parse(&message.body, &limits)?;
        let metadata = members.get("metadata").ok_or_else(|| InvalidInput::new("metadata", "is missing"))?;
        let text = |raw, name: &str| Ok(string(raw, name)?.into_owned());
        let proposed = JsonFields::from_validated(metadata, &limits)?;
        let proposed = proposed.iter().map(|entry| Ok((entry.name.to_string(), text(entry.raw, &entry.name)?)));
        let proposed = proposed.collect::<Result<_, InvalidInput>>().map_err(|error| error.within("metadata"))?;
        Ok(Self { proposed, body: members.get("body").unwrap_or("null") })
    }
}

impl Work for Describe {
    type Answer = Bytes;

    fn is_drop(_: &Bytes) -> bool {
        false
    }

    fn call(live: &mut Live, messages: &[Arc<Message>]) -> Result<Vec<Result<Bytes, Fault>>, Fault> {
        let Guest::Metadata(metadata, interest) = &live.guest else {
            return Err(Fault::Refused("it is not a metadata plugin".into()));
        };
        // Only trial samples can fail to parse.
        let sent = messages.iter().map(|message| Sent::of(message)).collect::<Result<Vec<_>, _>>();
        let sent =
            sent.map_err(|error| Fault::Refused(format!("the message is not a notification: {error}").into()))?;
        let proposed: Vec<Vec<EntryParam<'_>>> = sent
            .iter()
            .map(|sent| sent.proposed.iter().map(|(name, value)| EntryParam { name, value }).collect())
            .collect();
        let body = |text| match interest.body {
            BodyForm::None => Body::None,
            BodyForm::Bytes => Body::Bytes(str::as_bytes(text)),
            BodyForm::Text => Body::Text(text),
        };
        let batch: Vec<_> = sent
            .iter()
            .zip(&proposed)
            .map(|(sent, proposed)| Notification { body: body(sent.body), proposed })
            .collect();
        let described = metadata.tidegate_plugin_describing().call_describe(&mut live.store, &batch);
        let described = one_each(described.map_err(|error| fault(&live.store, &error))?, messages)?;
        let limit = live.sizes.body_bytes;
        let object = |entries: Result<Vec<EntryResult>, String>| {
            let mut members = Vec::new();
            for entry in entries.map_err(|text| refused(&text))? {
                push_string_field(&entry.name, &entry.value, &mut members);
            }
            if members.len() > limit {
                let reason =
                    format!("metadata of {} bytes, above the limit of {limit} (plugins.output_bytes)", members.len());
                return Err(Fault::Output(reason.into()));
            }
            Ok([b"{", &members[..], b"}"].concat().into())
        };
        Ok(described.into_iter().map(object).collect())
    }
}
