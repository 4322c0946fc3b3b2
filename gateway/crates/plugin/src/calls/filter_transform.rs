//! Calls filters and transforms, as components or scripts, and checks the bodies that plugins return.

use std::sync::Arc;

use bytes::Bytes;
use serde_json::value::RawValue;
use tidegate_base::message::Message;
use tidegate_base::{json, notification_frame};
use wasmtime::Store;

use crate::host::functions::{CallBatch, HostState};
use crate::host::json_pointer::PointerValue;
use crate::sandbox::bindings::filter::exports::tidegate::plugin::filtering;
use crate::sandbox::bindings::filter::tidegate::plugin::types::{Body, BodyForm, Meta, MetaFields, ValueParam};
use crate::sandbox::bindings::script::ScriptRunner;
use crate::sandbox::bindings::script::exports::tidegate::script_runner::scripting;
use crate::sandbox::bindings::script::exports::tidegate::script_runner::scripting::Shaped;
use crate::sandbox::bindings::transform::exports::tidegate::plugin::transforming;
use crate::sandbox::bindings::transform::exports::tidegate::plugin::transforming::NewBody;
use crate::sandbox::guest::{
    Guest, LiveInstance, OutputLimits, PluginCall, check_result_count, fault_from_error, refusal_fault,
};
use crate::scripts::exact_numbers;
use crate::{PluginFault, World};

pub(crate) struct FilterCall;

impl PluginCall for FilterCall {
    type Input = Message;
    type Output = bool;

    fn is_drop(passes: &bool) -> bool {
        !passes
    }

    fn call(live: &mut LiveInstance, batch: &CallBatch) -> Result<Vec<Result<bool, PluginFault>>, PluginFault> {
        live.store.data_mut().batch = Some(batch.clone());
        let messages = batch.messages();
        let (filter, interest, pointers) = match &live.guest {
            Guest::Filter(filter, interest, pointers) => (filter, interest, pointers),
            Guest::Script(runner, World::Filter, _) => return filter_with_script(runner, &mut live.store, messages),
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
}

pub(crate) struct TransformCall;

impl PluginCall for TransformCall {
    type Input = Message;
    type Output = Bytes;

    fn call(live: &mut LiveInstance, batch: &CallBatch) -> Result<Vec<Result<Bytes, PluginFault>>, PluginFault> {
        let messages = batch.messages();
        let (transform, interest) = match &live.guest {
            Guest::Transform(transform, interest) => (transform, interest),
            Guest::Script(runner, World::Transform, _) => {
                return transform_with_script(runner, &mut live.store, messages, live.output_limits);
            }
            _ => return Err(PluginFault::Refused("it is not a transform".into())),
        };
        let batch: Vec<transforming::Message<'_>> = messages
            .iter()
            .map(|message| transforming::Message {
                meta: meta(message, interest.meta),
                body: body(message, interest.body),
            })
            .collect();
        let bodies = transform.tidegate_plugin_transforming().call_apply(&mut live.store, &batch);
        let bodies = check_result_count(bodies.map_err(|error| fault_from_error(&live.store, &error))?, messages)?;
        Ok(bodies
            .into_iter()
            .zip(messages)
            .map(|(body, message)| match body {
                Ok(NewBody::Unchanged) => Ok(message.body.clone()),
                Ok(NewBody::Bytes(body)) => check_output(body, message, live.output_limits),
                Ok(NewBody::Text(body)) => check_output(body.into_bytes(), message, live.output_limits),
                Err(text) => Err(refusal_fault(&text)),
            })
            .collect())
    }
}

fn filter_with_script(
    runner: &ScriptRunner,
    store: &mut Store<HostState>,
    messages: &[Arc<Message>],
) -> Result<Vec<Result<bool, PluginFault>>, PluginFault> {
    let output = ScriptBatch::from_messages(messages)
        .with_columns(|batch| runner.tidegate_script_runner_scripting().call_judge(&mut *store, batch));
    let output = output.map_err(|error| fault_from_error(store, &error))?;
    let mut faults = output.faults.iter();
    let mut verdict = |number| match number {
        0 => Ok(false),
        1 => Ok(true),
        _ => Err(refusal_fault(faults.next().map_or("", String::as_str))),
    };
    Ok(check_result_count(output.verdicts, messages)?.into_iter().map(&mut verdict).collect())
}

fn transform_with_script(
    runner: &ScriptRunner,
    store: &mut Store<HostState>,
    messages: &[Arc<Message>],
    output_limits: OutputLimits,
) -> Result<Vec<Result<Bytes, PluginFault>>, PluginFault> {
    let bodies = ScriptBatch::from_messages(messages)
        .with_columns(|batch| runner.tidegate_script_runner_scripting().call_shape(&mut *store, batch));
    let bodies = check_result_count(bodies.map_err(|error| fault_from_error(store, &error))?, messages)?;
    let body = |(body, message): (Shaped, &Arc<Message>)| match body {
        Shaped::Unchanged => Ok(message.body.clone()),
        Shaped::Bytes(body) => check_output(body, message, output_limits),
        Shaped::Text(body) => {
            let body = exact_numbers::restore_digits(body_text(message).unwrap_or_default(), body);
            check_output(body.map_err(|text| refusal_fault(&text))?.into_bytes(), message, output_limits)
        }
        Shaped::Fault(text) => Err(refusal_fault(&text)),
    };
    Ok(bodies.into_iter().zip(messages).map(body).collect())
}

/// A batch in the columnar form that the script runner takes.
struct ScriptBatch<'a> {
    apis: Vec<&'a str>,
    sources: Vec<&'a str>,
    types: Vec<Option<&'a str>>,
    actions: Vec<&'a str>,
    times: Vec<Option<&'a str>>,
    instants: Vec<Option<f64>>,
    bodies: Vec<Option<&'a str>>,
}

impl<'a> ScriptBatch<'a> {
    fn from_messages(messages: &'a [Arc<Message>]) -> Self {
        Self {
            apis: messages.iter().map(|message| message.api.as_str()).collect(),
            sources: messages.iter().map(|message| message.source.as_str()).collect(),
            types: messages.iter().map(|message| kind(message)).collect(),
            actions: messages.iter().map(|message| message.action.as_str()).collect(),
            times: messages.iter().map(|message| time(message)).collect(),
            instants: messages.iter().map(|message| time_ms(message)).collect(),
            bodies: messages.iter().map(|message| body_text(message)).collect(),
        }
    }

    fn with_columns<T>(&self, call: impl FnOnce(scripting::Columns<'_>) -> T) -> T {
        let Self { apis, sources, types, actions, times, instants, bodies } = self;
        call(scripting::Columns { apis, sources, types, actions, times, instants, bodies })
    }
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

/// Milliseconds since the epoch, which a JavaScript number represents exactly.
fn time_ms(message: &Message) -> Option<f64> {
    time(message).and_then(|time| tidegate_base::time::timestamps::parse(time).ok()).map(|ms| ms as f64)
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

/// Checks the size of a transform's output, and puts JSON on one line.
pub(crate) fn check_output(
    body: Vec<u8>,
    message: &Message,
    output_limits: OutputLimits,
) -> Result<Bytes, PluginFault> {
    let check = |what, bytes, limit, key| {
        let too_long =
            || PluginFault::Output(format!("{what} of {bytes} bytes, above the limit of {limit} ({key})").into());
        (bytes <= limit).then_some(()).ok_or_else(too_long)
    };
    check("a body", body.len(), output_limits.body_bytes, "plugins.output_bytes")?;
    let body = json_to_one_line(body);
    // An oversized frame is the transform's fault, not the sender's.
    let frame_bytes = notification_frame::frame_bytes(message, &body);
    check("a body that makes a notification", frame_bytes, output_limits.frame_bytes, "limits.frame_bytes")?;
    Ok(body)
}

/// Puts JSON on one line, for clients that read frames line by line. Other bodies are unchanged.
fn json_to_one_line(body: Vec<u8>) -> Bytes {
    // No early exit, so that the compiler can vectorize the loop.
    let plain = body.iter().fold(true, |plain, byte| plain & (b' '..=b'~').contains(byte));
    if !plain && let Ok(json) = serde_json::from_slice::<&RawValue>(&body) {
        let mut line = Vec::with_capacity(body.len());
        json::write_one_line(json.get(), &mut line);
        return line.into();
    }
    body.into()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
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

    #[test]
    fn only_json_is_put_on_one_line() {
        for (body, expected) in [
            (&b"{\"a\":1}"[..], &b"{\"a\":1}"[..]),
            (b"{\n \"a\":\r\n\t1.50\n}\n", b"{\"a\":1.50}"),
            ("{\"a\":\"\u{2028}ä\"}".as_bytes(), "{\"a\":\"\\u2028ä\"}".as_bytes()),
            (b"[1,\n2]", b"[1,2]"),
            (b"a,b\n1,2\n", b"a,b\n1,2\n"),
            (b"{\"a\":\n", b"{\"a\":\n"),
            (b"\xff\n\n\0", b"\xff\n\n\0"),
            (b"", b""),
        ] {
            assert_eq!(json_to_one_line(body.to_vec()), expected, "{body:?}");
        }
    }

    #[test]
    fn output_is_limited_by_body_and_frame_size() {
        let message = message();
        let output_limits = OutputLimits {
            body_bytes: 20,
            frame_bytes: notification_frame::frame_bytes(&message, &[0xff; 18]),
            results: 1,
            state_bytes: 0,
        };
        let check =
            |body: &[u8]| check_output(body.to_vec(), &message, output_limits).map_err(|fault| fault.to_string());
        assert!(check(&[b'x'; 20]).is_ok());
        let too_long = "the plugin returned a body of 21 bytes, above the limit of 20 (plugins.output_bytes)";
        assert_eq!(check(&[b'x'; 21]).unwrap_err(), too_long);
        // A binary body is sent as Base64.
        assert!(check(&[0xff; 18]).is_ok());
        let error = check(&[0xff; 19]).unwrap_err();
        let limit = output_limits.frame_bytes;
        let too_large =
            format!("makes a notification of {} bytes, above the limit of {limit} (limits.frame_bytes)", limit + 4);
        assert!(error.ends_with(&too_large), "{error}");
    }
}
