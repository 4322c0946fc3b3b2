//! Passes one raw message to a decoder, which is either a component or a script.

use std::sync::Arc;

use bytes::Bytes;
use tidegate_base::raw_message::RawMessage;
use wasmtime::Store;

use crate::host::control_call::ControlCall;
use crate::host::functions::HostState;
use crate::sandbox::bindings::decoder::Decoder;
use crate::sandbox::bindings::decoder::exports::tidegate::plugin::decoding;
use crate::sandbox::bindings::script::ScriptRunner;
use crate::sandbox::bindings::script::exports::tidegate::plugin::{driving, encoding};
use crate::{DecodedBody, DecodedObject, StatefulOutcome};

/// A script gets a longer payload only as bytes, because a second copy would take too much of its memory.
const MAX_TEXT_BYTES: usize = 16 << 10;

/// The outer error means that the instance is unusable. The inner one is the guest's.
type GuestResult<T> = wasmtime::Result<Result<T, String>>;

/// The exports of a live decoder.
pub(crate) enum DecoderExports {
    /// A component of the world `codec` also has an encoder.
    Component(Decoder, Option<encoding::Guest>),
    Driver(Decoder, driving::Guest),
    Script(Box<ScriptRunner>),
}

impl DecoderExports {
    /// Returns the template of the source key.
    pub(crate) fn configure(&self, store: &mut Store<HostState>, settings: &str) -> GuestResult<Option<String>> {
        match self {
            Self::Component(decoder, _) | Self::Driver(decoder, _) => {
                let interest = decoder.tidegate_plugin_decoding().call_configure(store, settings)?;
                Ok(interest.map(|interest| interest.source_key))
            }
            Self::Script(runner) => runner.tidegate_script_runner_script_decoding().call_configure(store, settings),
        }
    }

    pub(crate) fn encoder(&self) -> Option<&encoding::Guest> {
        match self {
            Self::Component(_, encoder) => encoder.as_ref(),
            Self::Driver(..) => None,
            Self::Script(runner) => Some(runner.tidegate_plugin_encoding()),
        }
    }

    pub(crate) fn driver(&self) -> Option<&driving::Guest> {
        match self {
            Self::Component(..) => None,
            Self::Driver(_, driver) => Some(driver),
            Self::Script(runner) => Some(runner.tidegate_plugin_driving()),
        }
    }

    pub(crate) fn decode(
        &self,
        store: &mut Store<HostState>,
        message: &Arc<RawMessage>,
        filter: &str,
        state: &Bytes,
    ) -> GuestResult<StatefulOutcome> {
        store.data_mut().raw_message = Some(message.clone());
        store.data_mut().control = ControlCall::default();
        let wildcards = message.wildcards(filter);
        let decoded = match self {
            Self::Component(decoder, _) | Self::Driver(decoder, _) => {
                call_component(decoder, store, message, &wildcards, state)
            }
            Self::Script(runner) => call_script(runner, store, message, &wildcards, state),
        };
        let host = store.data_mut();
        host.raw_message = None;
        let notices = host.notices.take();
        let values = host.take_values();
        let hub = host.hub.take();
        let is_live = std::mem::take(&mut host.is_live);
        let declarations = std::mem::take(&mut host.declarations);
        let acknowledgements = std::mem::take(&mut host.acknowledgements);
        let discovery = std::mem::take(&mut host.discovery);
        Ok(decoded?.map(|(objects, state)| StatefulOutcome {
            objects,
            values,
            hub,
            is_live,
            declarations,
            acknowledgements,
            availability: discovery.reported_availability(),
            announcements: discovery.announcements,
            announcement_need: discovery.announcement_need,
            descriptions: discovery.descriptions,
            messages: Vec::new(),
            state,
            key_writes: Vec::new(),
            wake_after_ms: None,
            is_late: false,
            notices,
        }))
    }
}

fn call_component(
    decoder: &Decoder,
    store: &mut Store<HostState>,
    message: &RawMessage,
    wildcards: &[&str],
    state: &Bytes,
) -> GuestResult<(Vec<DecodedObject>, Bytes)> {
    let RawMessage { topic, client_id, payload, time_ms, properties, transport, .. } = message;
    let properties: Vec<_> =
        properties.iter().map(|property| decoding::Property { name: &property.name, value: &property.value }).collect();
    let properties = &properties;
    let message = decoding::RawMessage { transport, topic, wildcards, client_id, payload, time: *time_ms, properties };
    let decoded = decoder.tidegate_plugin_decoding().call_decode(store, message, state)?;
    let to_object = |decoding::DecodedObject { api, external_id, external_id_type, body }| DecodedObject {
        api,
        external_id,
        external_id_type,
        body: DecodedBody::Json(body),
    };
    Ok(decoded.map(|decoded| (decoded.objects.into_iter().map(to_object).collect(), decoded.state.into())))
}

fn call_script(
    runner: &ScriptRunner,
    store: &mut Store<HostState>,
    message: &RawMessage,
    wildcards: &[&str],
    state: &Bytes,
) -> GuestResult<(Vec<DecodedObject>, Bytes)> {
    let RawMessage { topic, client_id, payload, time_ms, properties, transport, .. } = message;
    let text = if payload.len() <= MAX_TEXT_BYTES { str::from_utf8(payload).ok() } else { None };
    let properties: Vec<_> = properties.iter().map(|property| (&*property.name, &*property.value)).collect();
    let (objects, new_state, fault) = runner.tidegate_script_runner_script_decoding().call_decode(
        store,
        transport,
        topic,
        wildcards,
        client_id,
        payload,
        text,
        *time_ms,
        non_empty(&properties),
        non_empty(state),
    )?;
    if let Some(fault) = fault {
        return Ok(Err(fault));
    }
    let to_object = |(api, external_id, external_id_type, body)| DecodedObject {
        api,
        external_id,
        external_id_type,
        body: DecodedBody::Json(body),
    };
    let objects = objects.into_iter().map(to_object).collect();
    Ok(Ok((objects, new_state.map_or_else(|| state.clone(), Bytes::from))))
}

fn non_empty<T>(list: &[T]) -> Option<&[T]> {
    (!list.is_empty()).then_some(list)
}
