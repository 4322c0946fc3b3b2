//! Calls filters and transforms, as components or scripts.

use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;
use tidegate_base::message::Message;
use wasmtime::Store;

use super::new_body::{ReturnedBody, check_output};
use crate::host::functions::{CallBatch, HostState};
use crate::host::json_pointer::PointerValue;
use crate::sandbox::bindings::filter::exports::tidegate::plugin::filtering;
use crate::sandbox::bindings::filter::tidegate::plugin::types::{Body, BodyForm, Meta, MetaFields, ValueParam};
use crate::sandbox::bindings::script::exports::tidegate::script_runner::scripting::Transformed;
use crate::sandbox::bindings::transform::exports::tidegate::plugin::transforming;
use crate::sandbox::guest::{
    Guest, LiveInstance, MAX_START_DELAY, PluginCall, check_result_count, fault_from_error, refusal_fault,
};
use crate::scripts::exact_numbers;
use crate::{NewBody, PluginFault, STATE_IN_INSTANCE, World};

/// A result for each message. The outer error means that the instance is unusable.
pub(super) type BatchResult<T> = Result<Vec<Result<T, PluginFault>>, PluginFault>;

pub(crate) struct FilterCall;

impl PluginCall for FilterCall {
    type Input = Message;
    type Output = bool;

    fn is_drop(passes: &bool) -> bool {
        !passes
    }

    fn call(live: &mut LiveInstance, batch: &CallBatch) -> BatchResult<bool> {
        call_for_messages(live, batch, call_filter)
    }
}

pub(crate) struct TransformCall;

impl PluginCall for TransformCall {
    type Input = Message;
    type Output = NewBody;

    fn call(live: &mut LiveInstance, batch: &CallBatch) -> BatchResult<NewBody> {
        call_for_messages(live, batch, call_transform)
    }
}

/// Calls a guest for the whole batch if it takes batches, and otherwise for one message after the other, until one
/// fails. If the guest then crashes, the results of the earlier messages stand, and [`LiveInstance::crash`] is set.
pub(super) fn call_for_messages<T>(
    live: &mut LiveInstance,
    batch: &CallBatch,
    call: fn(&mut LiveInstance, &CallBatch) -> BatchResult<T>,
) -> BatchResult<T> {
    if live.takes_batches() {
        live.store.data_mut().batch = Some(batch.clone());
        return call(live, batch);
    }
    let started = Instant::now();
    let mut results = Vec::with_capacity(batch.messages().len());
    for single in batch.singletons() {
        let message = &single.messages()[0];
        let host = live.store.data_mut();
        host.begin_message(single.start(), &message.source);
        host.set_clock(|| time_ms(message).unwrap_or_default());
        host.batch = Some(single.clone());
        let result = match call(live, &single) {
            Ok(mut only) => only.pop().expect("invariant: one result for each message"),
            Err(fault) => {
                live.crash = Some(fault);
                break;
            }
        };
        let result = result.and_then(|output| live.store.data_mut().state.save(&message.source).map(|()| output));
        let has_failed = result.is_err();
        results.push(result);
        if has_failed || started.elapsed() > MAX_START_DELAY {
            break;
        }
    }
    Ok(results)
}

fn call_filter(live: &mut LiveInstance, batch: &CallBatch) -> BatchResult<bool> {
    let messages = batch.messages();
    let (filter, interest, pointers) = match &live.guest {
        Guest::Filter(filter, interest, pointers) => (filter, interest, pointers),
        Guest::Script(runner, World::Filter, takes_state) => {
            let scripting = runner.tidegate_script_runner_scripting();
            let passes = call_script(&mut live.store, &messages[0], *takes_state, |store, arguments| {
                let ScriptArguments { api, source, kind, action, time, instant, body, state } = arguments;
                scripting.call_filter(store, api, source, kind, action, time, instant, body, state)
            })?;
            return Ok(vec![passes]);
        }
        _ => return Err(PluginFault::Refused("it is not a filter".into())),
    };
    let pointer_count = pointers.len();
    let mut pointer_values: Vec<PointerValue<'_>> = Vec::with_capacity(messages.len() * pointer_count);
    if pointer_count > 0 {
        messages.iter().for_each(|message| pointers.find(&message.body, &mut pointer_values));
    }
    let values: Vec<ValueParam<'_>> = pointer_values.iter().map(to_value_param).collect();
    let batch: Vec<filtering::Message<'_>> = messages
        .iter()
        .enumerate()
        .map(|(i, message)| filtering::Message {
            meta: meta(message, interest.meta),
            body: body(message, interest.body),
            values: (pointer_count > 0).then(|| &values[i * pointer_count..][..pointer_count]),
        })
        .collect();
    let verdicts = filter.tidegate_plugin_filtering().call_evaluate(&mut live.store, &batch);
    let verdicts = check_result_count(verdicts.map_err(|error| fault_from_error(&live.store, &error))?, messages)?;
    Ok(verdicts.into_iter().map(|verdict| verdict.map_err(|text| refusal_fault(&text))).collect())
}

fn call_transform(live: &mut LiveInstance, batch: &CallBatch) -> BatchResult<NewBody> {
    let messages = batch.messages();
    let bodies = match &live.guest {
        Guest::Transform(transform, interest) => {
            let batch: Vec<transforming::Message<'_>> = messages
                .iter()
                .map(|message| transforming::Message {
                    meta: meta(message, interest.meta),
                    body: body(message, interest.body),
                })
                .collect();
            let bodies = transform.tidegate_plugin_transforming().call_apply(&mut live.store, &batch);
            let bodies = check_result_count(bodies.map_err(|error| fault_from_error(&live.store, &error))?, messages)?;
            bodies.into_iter().map(from_component).collect()
        }
        Guest::Script(runner, World::Transform, takes_state) => {
            let scripting = runner.tidegate_script_runner_scripting();
            let body = call_script(&mut live.store, &messages[0], *takes_state, |store, arguments| {
                let ScriptArguments { api, source, kind, action, time, instant, body, state } = arguments;
                scripting.call_transform(store, api, source, kind, action, time, instant, body, state)
            })?;
            vec![body.and_then(|body| from_script(body, &messages[0]))]
        }
        _ => return Err(PluginFault::Refused("it is not a transform".into())),
    };
    let mut content_types = std::mem::take(&mut live.store.data_mut().content_types).into_iter();
    let check = |(body, message): (Result<ReturnedBody, PluginFault>, &Arc<Message>)| {
        let content_type = content_types.next().flatten();
        check_output(body?, content_type, message, live.output_limits)
    };
    Ok(bodies.into_iter().zip(messages).map(check).collect())
}

fn from_component(body: Result<transforming::NewBody, String>) -> Result<ReturnedBody, PluginFault> {
    Ok(match body.map_err(|text| refusal_fault(&text))? {
        transforming::NewBody::Unchanged => ReturnedBody::Unchanged,
        transforming::NewBody::Bytes(bytes) => ReturnedBody::Bytes(bytes),
        transforming::NewBody::Text(text) => ReturnedBody::Text(text),
    })
}

fn from_script(body: Transformed, message: &Message) -> Result<ReturnedBody, PluginFault> {
    match body {
        Transformed::Unchanged => Ok(ReturnedBody::Unchanged),
        Transformed::Bytes(bytes) => Ok(ReturnedBody::Bytes(bytes)),
        Transformed::Text(text) => {
            let text = exact_numbers::restore_digits(body_text(message).unwrap_or_default(), text);
            text.map(ReturnedBody::Text).map_err(|text| refusal_fault(&text))
        }
    }
}

/// The arguments of `filter` and `transform` in `wit/script-runner/runner.wit`.
struct ScriptArguments<'a> {
    api: &'a str,
    source: &'a str,
    kind: Option<&'a str>,
    action: &'a str,
    time: Option<&'a str>,
    instant: Option<f64>,
    body: Option<&'a str>,
    state: Option<&'a str>,
}

/// The outer error means that the instance is unusable.
fn call_script<T>(
    store: &mut Store<HostState>,
    message: &Message,
    takes_state: bool,
    call: impl FnOnce(&mut Store<HostState>, ScriptArguments<'_>) -> wasmtime::Result<T>,
) -> Result<Result<T, PluginFault>, PluginFault> {
    let host = store.data_mut();
    let stored: Option<Bytes> = takes_state.then(|| host.state.source_state(&message.source));
    let is_in_instance = stored.as_deref() == Some(STATE_IN_INSTANCE);
    // Exceeding the limit on memory would discard the state of all sources.
    if host.has_instance_state
        && stored.as_ref().is_some_and(Bytes::is_empty)
        && host.limiter.used_bytes() > host.state.max_instance_bytes
    {
        let text = "it stays in the script's instance, which has used most of its memory (plugins.script_memory_bytes)";
        return Ok(Err(PluginFault::StateFull(text.into())));
    }
    let arguments = ScriptArguments {
        api: message.api.as_str(),
        source: message.source.as_str(),
        kind: kind(message),
        action: message.action.as_str(),
        time: time(message),
        // A JavaScript number represents milliseconds since 1970 exactly.
        instant: time_ms(message).map(|ms| ms as f64),
        body: body_text(message),
        state: stored.as_deref().filter(|_| !is_in_instance).map(|state| str::from_utf8(state).unwrap_or_default()),
    };
    let output = call(store, arguments).map_err(|error| fault_from_error(store, &error))?;
    let host = store.data_mut();
    host.has_instance_state |= is_in_instance;
    Ok(host.script_fault.take().map_or(Ok(output), Err))
}

fn meta(message: &Message, fields: MetaFields) -> Meta<'_> {
    let if_requested = |field, text| fields.contains(field).then_some(text).flatten();
    Meta {
        tenant: if_requested(MetaFields::TENANT, Some(message.tenant.as_str())),
        api: if_requested(MetaFields::API, Some(message.api.as_str())),
        source: if_requested(MetaFields::SOURCE, Some(message.source.as_str())),
        type_: if_requested(MetaFields::TYPE, kind(message)),
        action: if_requested(MetaFields::ACTION, Some(message.action.as_str())),
        time: if_requested(MetaFields::TIME, time(message)),
    }
}

pub(crate) fn kind(message: &Message) -> Option<&str> {
    message.kind.as_deref().filter(|kind| !kind.is_empty())
}

pub(crate) fn time(message: &Message) -> Option<&str> {
    Some(&*message.time).filter(|time| !time.is_empty())
}

pub(super) fn time_ms(message: &Message) -> Option<i64> {
    time(message).and_then(|time| tidegate_base::time::timestamps::parse(time).ok())
}

/// Bodies are created as JSON text. Returns `None` for one that is not UTF-8.
pub(crate) fn body_text(message: &Message) -> Option<&str> {
    std::str::from_utf8(&message.body).ok()
}

fn body(message: &Message, form: BodyForm) -> Body<'_> {
    match form {
        BodyForm::None => Body::None,
        BodyForm::Bytes => Body::Bytes(&message.body),
        BodyForm::Text => body_text(message).map_or(Body::None, Body::Text),
    }
}

fn to_value_param<'a>(found: &'a PointerValue<'_>) -> ValueParam<'a> {
    match found {
        PointerValue::Missing => ValueParam::Missing,
        PointerValue::Null => ValueParam::Null,
        PointerValue::Boolean(value) => ValueParam::Boolean(*value),
        PointerValue::Number(value) => ValueParam::Number(*value),
        PointerValue::Text(text) => ValueParam::Text(text),
        PointerValue::Json(text) => ValueParam::Json(text),
    }
}

#[cfg(test)]
mod tests {
    use tidegate_base::message::{Action, ApiName};

    use super::*;

    fn message() -> Message {
        Message {
            tenant: "t1".into(),
            api: ApiName::new("measurements", 12),
            action: Action::Create,
            source: "17".into(),
            kind: Some("a".into()),
            time: "2026-11-30T00:00:00Z".into(),
            body: Bytes::from_static(b"{}"),
            record: None,
        }
    }

    #[test]
    fn plugin_sees_only_requested_metadata() {
        let mut message = message();
        let visible = |message: &Message, fields| {
            let Meta { tenant, api, source, type_, action, time } = meta(message, fields);
            [tenant, api, source, type_, action, time].map(|text| text.map(str::to_owned))
        };
        assert_eq!(visible(&message, MetaFields::empty()), [const { None }; 6]);
        let all = ["t1", "measurements", "17", "a", "CREATE", "2026-11-30T00:00:00Z"].map(|text| Some(text.to_owned()));
        assert_eq!(visible(&message, MetaFields::all()), all);
        let [tenant, _, _, kind, ..] = visible(&message, MetaFields::TENANT | MetaFields::TYPE);
        assert_eq!((tenant.as_deref(), kind.as_deref()), (Some("t1"), Some("a")));
        (message.kind, message.time) = (None, "".into());
        assert_eq!(visible(&message, MetaFields::TYPE | MetaFields::TIME), [const { None }; 6]);
    }
}
