//! What decoders declare about commands, and how batches of commands are encoded.

use serde_json::json;
use tidegate_base::raw_message::RawMessage;

use super::*;

/// Takes its declarations from the settings, and runs payloads and values as code.
const CODEC: &str = "export const commandTopics = (settings) => settings.topics ?? ['down/+'];
export const commands = { restart: { type: 'button' } };
export function onMessage(msg, context) { eval(new TextDecoder().decode(msg.payload)); }
export function encode(command) { return { topic: `down/${command.address}`, payload: eval(command.value) }; }";

async fn start_codec(limits: &PluginLimits) -> (Plugins, PluginInstance) {
    let plugins = start(limits);
    let instance = configure(&plugins, &script(&plugins, World::Decoder, CODEC).await.unwrap(), "{}").await;
    (plugins, instance)
}

async fn decode(plugins: &Plugins, instance: &PluginInstance, code: &str) -> Result<Arc<StatefulOutcome>, PluginFault> {
    let event = StatefulEvent::Raw(Arc::new(RawMessage { payload: code.into(), ..RawMessage::default() }), "#".into());
    let inputs = vec![StatefulInput { source: "plug".into(), state: Bytes::new(), event, now_ms: 0 }];
    let mut results = plugins.call_stateful(instance, inputs, |_, _| ()).await;
    results.per_message.remove(0).map(|(outcome, ())| outcome)
}

fn request(code: &str) -> EncodeRequest {
    EncodeRequest {
        id: 7,
        external_id: "plug".into(),
        external_id_type: "c8y_Serial".into(),
        name: "power".into(),
        value: Some(DeviceValue::Text(code.into())),
        deadline_ms: 5000,
        context: Some("hall".into()),
        timer: None,
    }
}

#[tokio::test]
async fn configuration_declares_a_limited_number_of_topics() {
    let (plugins, instance) = start_codec(&default_limits()).await;
    assert_eq!(instance.command_topics(), ["down/+"]);
    assert!(matches!(instance.default_settables(), [Settable { kind: SettableKind::Button, at_most_once: true, .. }]));
    let with_topics = async |topics: Vec<String>| {
        plugins.configure(&"t1".into(), instance.plugin(), &json!({"topics": topics}).to_string(), 1).await
    };
    let repeated = |count: usize| (0..100).map(|index| (index % count).to_string()).collect::<Vec<_>>();
    assert_eq!(with_topics(repeated(64)).await.unwrap().command_topics().len(), 64);
    for topics in [repeated(65), vec!["x".repeat(1025)]] {
        assert!(with_topics(topics).await.unwrap_err().to_string().contains("at most 64 topics of 1024 bytes"));
    }
}

#[tokio::test]
async fn reports_beyond_the_limits_give_notices_and_those_of_a_failed_message_are_discarded() {
    let (plugins, instance) = start_codec(&default_limits()).await;
    let report =
        "context.declareCommands('plug', {address: 'hall'}); context.acknowledge('plug', 7, {failure: 'busy'});";
    let outcome = decode(&plugins, &instance, &report.repeat(65)).await.unwrap();
    assert_eq!((outcome.declarations.len(), outcome.acknowledgements.len()), (64, 64));
    assert_eq!(outcome.declarations[0].context, "hall");
    assert_eq!((outcome.acknowledgements[0].id, outcome.acknowledgements[0].failure.as_deref()), (7, Some("busy")));
    assert_eq!(outcome.notices.reported.len(), 2);

    let fault = decode(&plugins, &instance, &format!("{report} throw new Error('cut off')")).await.unwrap_err();
    assert!(fault.to_string().contains("cut off"), "{fault}");
    for (code, expected) in [
        ("context.declareCommands('plug', {address: 'x'.repeat(1025)})", "more than 1024 bytes"),
        ("context.acknowledge('x'.repeat(257), 7)", "more than 256 characters"),
    ] {
        let outcome = decode(&plugins, &instance, code).await.unwrap();
        assert_eq!((outcome.declarations.len(), outcome.acknowledgements.len()), (0, 0));
        assert!(outcome.notices.reported[0].text.contains(expected), "{outcome:?}");
    }
}

#[tokio::test]
async fn a_command_that_cannot_be_encoded_fails_alone() {
    let (plugins, instance) = start_codec(&PluginLimits { call_ms: 50, ..default_limits() }).await;
    let echo = "[command.id, command.externalId, command.name, +command.deadline].join()";
    let codes = [echo, "throw new Error('too hot')", "for (;;);", "new Uint8Array(16384)", echo];
    let results = plugins.encode(&instance, codes.map(request).into()).await;
    let encoded = Ok(EncodedCommand { topic: "down/hall".into(), payload: "7,plug,power,5000".into() });
    assert_eq!((&results[0], &results[4]), (&encoded, &encoded));
    for (result, expected) in results[1..].iter().zip(["too hot", "time limit", "above the limit of 16384"]) {
        assert!(result.as_ref().is_err_and(|fault| fault.to_string().contains(expected)), "{result:?}");
    }
}

#[tokio::test]
async fn an_encoder_that_hangs_gives_up_on_its_batch_and_still_decodes() {
    let (plugins, instance) =
        start_codec(&PluginLimits { call_ms: 50, quarantine_faults: 2, ..default_limits() }).await;
    decode(&plugins, &instance, "").await.unwrap();
    let results = plugins.encode(&instance, vec![request("for (;;);"); 100]).await;
    assert_eq!(results, vec![Err(PluginFault::Deadline); 100]);
    assert!(plugins.usage(instance.tenant(), instance.plugin().id()).calls < 10);
    decode(&plugins, &instance, "").await.unwrap();
}

#[tokio::test]
async fn timer_is_started_only_by_an_encoder_that_reads_the_request() {
    let (plugins, script) = start_codec(&default_limits()).await;
    let timers = [Some(TimerRequest::Start { duration_ms: 60_000 }), Some(TimerRequest::Cancel), None];
    let results = plugins.encode(&script, timers.map(|timer| EncodeRequest { timer, ..request("'on'") }).into()).await;
    assert!(results[0].as_ref().is_err_and(|fault| fault.to_string().contains("cannot start the device's timer")));
    assert!(results[1..].iter().all(Result::is_ok), "{results:?}");

    let timer = json!({"start": {"payload": "{value} for {seconds}"}, "cancel": {"payload": "{value} for good"}});
    let settings = json!({"commands": {"power": {"topic": "{device}/set", "on": "on", "off": "off", "timer": timer}}});
    let json = plugins.load_built_in("json").await.unwrap().unwrap();
    let json = configure(&plugins, &json, &settings.to_string()).await;
    assert!(json.default_settables()[0].has_timer);
    let switch_on = |timer| EncodeRequest { timer, value: Some(DeviceValue::OnOff(true)), ..request("") };
    let results = plugins.encode(&json, timers.map(switch_on).into()).await;
    let payloads: Vec<_> = results.into_iter().map(|result| result.unwrap().payload).collect();
    assert_eq!(payloads, ["on for 60", "on for good", "on"]);
}
