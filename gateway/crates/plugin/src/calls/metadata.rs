//! Calls plugins of the world `metadata`.
//!
//! The message body has the form that is sent to an MQTT broker, `{"metadata": {...}, "body": ...}`, where `metadata`
//! has the entries that the gateway proposes. The result is a JSON object with the entries to send.

use bytes::Bytes;
use tidegate_base::json::{InvalidInput, JsonFields, JsonLimits, string, write_string_field};
use tidegate_base::message::Message;
use wasmtime::Store;

use super::filter_transform::{BatchResult, call_for_messages, time_ms};
use crate::host::functions::{CallBatch, HostState};
use crate::sandbox::bindings::filter::tidegate::plugin::types::{Body, BodyForm};
use crate::sandbox::bindings::metadata::Metadata;
use crate::sandbox::bindings::metadata::exports::tidegate::plugin::describing::{
    EntryParam, EntryResult, Notification,
};
use crate::sandbox::guest::{Guest, LiveInstance, PluginCall, check_result_count, fault_from_error, refusal_fault};
use crate::{PluginFault, World};

pub(crate) struct MetadataCall;

/// A notification that is about to be sent.
struct OutgoingNotification<'a> {
    proposed: Vec<(String, String)>,
    body: &'a str,
}

impl<'a> OutgoingNotification<'a> {
    fn parse(message: &'a Message) -> Result<Self, InvalidInput> {
        let limits = JsonLimits::default();
        let fields = JsonFields::parse(&message.body, &limits)?;
        let metadata = fields.get("metadata").ok_or_else(|| InvalidInput::new("metadata", "is missing"))?;
        let text = |raw, name: &str| Ok(string(raw, name)?.into_owned());
        let proposed = JsonFields::from_validated(metadata, &limits)?;
        let proposed = proposed.iter().map(|entry| Ok((entry.name.to_string(), text(entry.raw, &entry.name)?)));
        let proposed = proposed.collect::<Result<_, InvalidInput>>().map_err(|error| error.within("metadata"))?;
        Ok(Self { proposed, body: fields.get("body").unwrap_or("null") })
    }
}

impl PluginCall for MetadataCall {
    type Input = Message;
    type Output = Bytes;

    fn call(live: &mut LiveInstance, batch: &CallBatch) -> BatchResult<Bytes> {
        call_for_messages(live, batch, describe)
    }
}

/// The names and values that a plugin returns for one notification, or its error.
type Entries = Result<Vec<(String, String)>, String>;

fn describe(live: &mut LiveInstance, batch: &CallBatch) -> BatchResult<Bytes> {
    let messages = batch.messages();
    // Only trial samples can fail to parse.
    let notifications =
        messages.iter().map(|message| OutgoingNotification::parse(message)).collect::<Result<Vec<_>, _>>();
    let notifications = notifications
        .map_err(|error| PluginFault::Refused(format!("the message is not a notification: {error}").into()))?;
    let results = match &live.guest {
        Guest::Metadata(metadata, interest) => call_component(metadata, interest.body, &mut live.store, &notifications),
        Guest::Script(runner, World::Metadata, _) => {
            let OutgoingNotification { proposed, body } = &notifications[0];
            let proposed: Vec<(&str, &str)> = proposed.iter().map(|(name, value)| (&**name, &**value)).collect();
            let instant = time_ms(&messages[0]).map(|ms| ms as f64);
            let scripting = runner.tidegate_script_runner_scripting();
            scripting.call_describe(&mut live.store, body, &proposed, instant).map(|entries| vec![entries])
        }
        _ => return Err(PluginFault::Refused("it is not a metadata plugin".into())),
    };
    let results = check_result_count(results.map_err(|error| fault_from_error(&live.store, &error))?, messages)?;
    Ok(results.into_iter().map(|entries| to_object(entries, live.output_limits.body_bytes)).collect())
}

fn call_component(
    metadata: &Metadata,
    form: BodyForm,
    store: &mut Store<HostState>,
    notifications: &[OutgoingNotification<'_>],
) -> wasmtime::Result<Vec<Entries>> {
    let proposed: Vec<Vec<EntryParam<'_>>> = notifications
        .iter()
        .map(|notification| notification.proposed.iter().map(|(name, value)| EntryParam { name, value }).collect())
        .collect();
    let body = |text| match form {
        BodyForm::None => Body::None,
        BodyForm::Bytes => Body::Bytes(str::as_bytes(text)),
        BodyForm::Text => Body::Text(text),
    };
    let batch: Vec<_> = notifications
        .iter()
        .zip(&proposed)
        .map(|(notification, proposed)| Notification { body: body(notification.body), proposed })
        .collect();
    let to_pairs = |entries: Vec<EntryResult>| entries.into_iter().map(|entry| (entry.name, entry.value)).collect();
    let results = metadata.tidegate_plugin_describing().call_describe(store, &batch)?;
    Ok(results.into_iter().map(|entries| entries.map(to_pairs)).collect())
}

fn to_object(entries: Entries, limit: usize) -> Result<Bytes, PluginFault> {
    let mut fields = Vec::new();
    for (name, value) in entries.map_err(|text| refusal_fault(&text))? {
        write_string_field(&name, &value, &mut fields);
    }
    if fields.len() > limit {
        let reason = format!("metadata of {} bytes, above the limit of {limit} (plugins.output_bytes)", fields.len());
        return Err(PluginFault::Output(reason.into()));
    }
    Ok([b"{", &fields[..], b"}"].concat().into())
}
