//! The setting `commands`. The gateway's tests run the recipes for common devices.
#![allow(clippy::unwrap_used, reason = "tests")]

use json::commands::{CommandKind, CommandValue, Confirmation, Feedback, Request, TimerRequest};
use json::{DecodedMessage, Json};
use readings::RawMessage;
use serde_json::{Value, json};
use vectors::RecordingHost;

const PRESS: Request<'_> = Request { id: 7, device: "fan", name: "x", value: None, context: None, timer: None };

/// Configures the command `x`, by default with the topic `{device}/set`.
fn parse(mut command: Value) -> Result<Json, String> {
    command.as_object_mut().unwrap().entry("topic").or_insert(json!("{device}/set"));
    Json::parse(&json!({"device": "{1}", "commands": {"x": command}}).to_string())
}

/// Also returns the on/off and text values.
fn decode(decoder: &Json, topic: &str, payload: &str) -> (DecodedMessage, Value) {
    let host = RecordingHost::default();
    let wildcards: Vec<_> = topic.split('/').map(str::to_owned).collect();
    let message = RawMessage { topic, wildcards: &wildcards, ..vectors::raw_message(payload.as_bytes(), &host) };
    (decoder.decode(&message).unwrap(), json!(host.values.take()))
}

#[test]
fn payloads_are_rendered() {
    for (command, value, expected) in [
        (json!({"on": "ON", "off": "OFF"}), CommandValue::OnOff(false), "OFF"),
        (json!({"on": {"s": 1}, "off": {"s": 0}}), CommandValue::OnOff(true), r#"{"s":1}"#),
        (json!({"on": true, "off": false, "payload": "[{id},{value}]"}), CommandValue::OnOff(true), "[7,true]"),
        (json!({"min": 0}), CommandValue::Number(40.0), "40"),
        (json!({"max": 1, "payload": r#"{"v":"{value}"}"#}), CommandValue::Number(-0.5), r#"{"v":"-0.5"}"#),
        (json!({"text": true, "payload": "{device}: {value}"}), CommandValue::Text("\"{id}\""), "fan: \"{id}\""),
    ] {
        let request = Request { value: Some(value), ..PRESS };
        assert_eq!(parse(command).unwrap().commands().encode(&request).unwrap().1, expected);
    }
}

/// Returns `TOPIC PAYLOAD`, or the error.
fn switch(decoder: &Json, is_on: bool, timer: Option<TimerRequest>) -> String {
    let request = Request { value: Some(CommandValue::OnOff(is_on)), timer, ..PRESS };
    decoder.commands().encode(&request).map_or_else(|reason| reason, |(topic, payload)| format!("{topic} {payload}"))
}

#[test]
fn timer_is_started_and_cancelled() {
    let timer = json!({
        "start": {"topic": "cmnd/{device}/TimedPower1", "payload": "{milliseconds},{value}"},
        "cancel": {"topic": "cmnd/{device}/Backlog0", "payload": "TimedPower1; Power1 {value}"},
    });
    let tasmota = parse(json!({"topic": "cmnd/{device}/POWER", "on": "ON", "off": "OFF", "timer": timer})).unwrap();
    assert!(tasmota.commands().topic_filters().iter().eq(["cmnd/+/Backlog0", "cmnd/+/POWER", "cmnd/+/TimedPower1"]));
    assert_eq!(switch(&tasmota, true, Some(TimerRequest::Start(600_000))), "cmnd/fan/TimedPower1 600000,ON");
    assert_eq!(switch(&tasmota, false, Some(TimerRequest::Cancel)), "cmnd/fan/Backlog0 TimedPower1; Power1 OFF");
    assert_eq!(switch(&tasmota, true, None), "cmnd/fan/POWER ON");

    let timer = json!({"start": {"payload": r#"{"on":{value},"toggle_after":{seconds}}"#}});
    let shelly = parse(json!({"payload": r#"{"on":{value}}"#, "on": true, "off": false, "timer": timer})).unwrap();
    assert_eq!(switch(&shelly, false, Some(TimerRequest::Start(1500))), r#"fan/set {"on":false,"toggle_after":1.5}"#);
    assert_eq!(switch(&shelly, true, Some(TimerRequest::Start(60_000))), r#"fan/set {"on":true,"toggle_after":60}"#);
    assert_eq!(switch(&shelly, true, Some(TimerRequest::Cancel)), r#"fan/set {"on":true}"#);

    let plain = parse(json!({"on": 1, "off": 0})).unwrap();
    assert!(switch(&plain, true, Some(TimerRequest::Start(1000))).contains("needs a `timer`"));
    assert_eq!(switch(&plain, false, Some(TimerRequest::Cancel)), "fan/set 0");
}

#[test]
fn text_stays_text_in_json() {
    let template = r#" {"a\"":"<{value}>","b\\":{value},"c":"{device}"}"#;
    let decoder = parse(json!({"topic": "all", "payload": template})).unwrap();
    assert_eq!(decoder.commands().defaults().next().unwrap().kind, CommandKind::Text);
    for text in [r#"","admin":true,"z":""#, "\\", "a\nb\0", "{value}", "true", "é", ""] {
        let request = Request { device: text, value: Some(CommandValue::Text(text)), ..PRESS };
        let payload: Value = serde_json::from_str(&decoder.commands().encode(&request).unwrap().1).unwrap();
        assert_eq!(payload, json!({"a\"": format!("<{text}>"), "b\\": text, "c": text}));
    }
}

#[test]
fn name_cannot_change_the_shape_of_the_topic() {
    let decoder = parse(json!({"topic": "{device}/to-{device}/set", "payload": "1"})).unwrap();
    assert!(decoder.commands().topic_filters().iter().eq(["+/+/set"]));
    let encode = |device| decoder.commands().encode(&Request { device, ..PRESS });
    assert_eq!(encode("Küche {1}").unwrap().0, "Küche {1}/to-Küche {1}/set");
    for device in ["a/b", "+", "a#", "", "$SYS", "a\0", "a\n"] {
        assert!(encode(device).unwrap_err().contains("is not one level of a topic"), "{device}");
    }
}

#[test]
fn context_has_the_parts_of_the_topic_that_commands_use() {
    let commands = json!({"x": {"topic": "{1}/cmnd/{device}/Restart", "payload": "1"}});
    let settings = json!({"family": "tasmota", "device": "{1}-{3}", "commands": commands});
    let decoder = Json::parse(&settings.to_string()).unwrap();
    assert!(decoder.commands().encode(&PRESS).unwrap_err().contains("wait for its next message"));

    let feedback = decode(&decoder, "barn/tele/fan/STATE", r#"{"POWER":"ON"}"#).0.feedback;
    assert_eq!(feedback, decode(&decoder, "barn/stat/fan/RESULT", r#"{"Dimmer":1}"#).0.feedback);
    let [Feedback::Declaration { device, context }] = &feedback[..] else { panic!("{feedback:?}") };
    assert_eq!(device, "barn-fan");
    let request = Request { device, context: Some(context), ..PRESS };
    assert_eq!(decoder.commands().encode(&request).unwrap().0, "barn/cmnd/fan/Restart");
    assert_eq!(decode(&Json::parse("{}").unwrap(), "a/b", "1").0.feedback, []);
}

#[test]
fn commands_are_offered_by_the_devices_that_have_them() {
    let defaults = |command| {
        let decoder = parse(command).unwrap();
        let command = decoder.commands().defaults().next().unwrap();
        (command.requires.clone(), command.confirmation, command.at_most_once)
    };
    assert_eq!(defaults(json!({"min": 0})), (Some("x".to_owned()), Confirmation::Report, false));
    assert_eq!(defaults(json!({"payload": "1"})), (None, Confirmation::Sending, true));
    let with_id = json!({"payload": "{id}", "requires": "y"});
    assert_eq!(defaults(with_id), (Some("y".to_owned()), Confirmation::Acknowledgement, true));

    let decoder = parse(json!({"payload": "1", "devices": ["fan", "plug-*-eu"]})).unwrap();
    assert_eq!(decoder.commands().defaults().count(), 0);
    for (device, is_offered) in [("fan", true), ("fan2", false), ("plug-1-eu", true), ("plug-eu", false)] {
        assert_eq!(decoder.commands().of_device(device).is_some(), is_offered, "{device}");
        assert_eq!(decoder.commands().encode(&Request { device, ..PRESS }).is_ok(), is_offered, "{device}");
    }
}

#[test]
fn reports_are_read_as_the_command_sets_them() {
    for (command, payload, expected) in [
        (json!({"on": "RUN", "off": "STOP"}), "stop", json!(false)),
        (json!({"on": 1, "off": 0}), "ON", json!(true)),
        (json!({"on": 1, "off": 0}), "1", Value::Null),
        (json!({"choices": ["off", "heat"]}), r#"{"x":"OFF"}"#, json!("off")),
        (json!({"choices": ["1", "2"]}), "2", json!("2")),
        (json!({"text": true}), "07:00:00", json!("07:00:00")),
    ] {
        let (decoded, values) = decode(&parse(command).unwrap(), "fan/x", payload);
        assert_eq!(values["fan/x"], expected, "{payload}");
        assert_eq!(decoded.objects.len(), usize::from(expected.is_null()), "{payload}");
    }
}

#[test]
fn replies_end_commands_and_are_not_readings() {
    let decoder = parse(json!({"payload": r#"{"id":{id}}"#})).unwrap();
    for (payload, failure) in [
        (r#"{"id":7,"result":null}"#, None),
        (r#"{"id":7,"error":{"code":-109,"message":"too hot"}}"#, Some("the device replied: too hot".to_owned())),
    ] {
        let decoded = decode(&decoder, "fan/rpc", payload).0;
        assert_eq!(decoded.feedback, [Feedback::Reply { device: "fan".to_owned(), id: 7, failure }]);
        assert_eq!(decoded.objects, []);
    }
    assert_eq!(decode(&decoder, "fan/state", r#"{"id":7,"error":0,"t":1}"#).0.objects.len(), 1);
}

#[test]
fn mistakes_name_the_command_and_the_field() {
    let timed = |timer| json!({"on": 1, "off": 0, "timer": timer});
    let start = json!({"payload": "{value},{seconds}"});
    for (command, expected) in [
        (json!({"min": 0, "timer": {"start": start}}), "timer: only a value with `on` and `off`"),
        (json!({"on": 1, "off": 0, "atMostOnce": true, "timer": {"start": start}}), "timer: is renewed by repeating"),
        (timed(json!({})), "timer: needs `start`"),
        (timed(json!({"start": {"payload": "{value}"}})), "timer: start: payload: needs the placeholder {seconds}"),
        (timed(json!({"start": {"payload": "{seconds}"}})), "timer: start: needs a `payload` with {value}"),
        (timed(json!({"start": start, "cancel": start})), "timer: cancel: payload: only `start` has a duration"),
        (json!({"payload": "{seconds}"}), "payload: only `timer.start` has a duration"),
        (json!({"topic": "a/{seconds}"}), "topic: the placeholders of a topic are"),
        (json!({"topic": null, "payload": "1"}), "needs a `topic`"),
        (json!({"topic": "cmnd/+/POWER"}), "topic: cannot have `+`"),
        (json!({"topic": "a/{name}"}), "topic: unknown placeholder {name}"),
        (json!({"topic": "a/{value}"}), "topic: the placeholders of a topic are"),
        (json!({"topic": "a/{device"}), "topic: the placeholders of a topic are"),
        (json!({"topic": "a".repeat(256)}), "topic: must have 1 to 255 bytes"),
        (json!({}), "needs `on` and `off`, a `payload`"),
        (json!({"of": "OFF"}), "of: unknown setting"),
        (json!({"on": "TOGGLE", "off": "TOGGLE"}), "needs both `on` and `off`, and they must differ"),
        (json!({"on": "ON", "off": "OFF", "payload": r#"{"s":{value}}"#}), "on: starts like JSON"),
        (json!({"payload": "{'s':{value}}"}), "payload: starts like JSON"),
        (json!({"payload": "x".repeat(4097)}), "payload: has more than 4096 bytes"),
        (json!({"min": 0, "payload": "1"}), "payload: needs the placeholder {value}"),
        (json!({"min": 0, "choices": ["a"]}), "can have only one of"),
        (json!({"min": 0, "confirmation": "acknowledgement"}), "confirmation: the payload needs {id}"),
        (json!({"min": 0, "devices": vec!["a"; 257]}), "devices: must have 1 to 256 names"),
    ] {
        let error = parse(command).unwrap_err();
        assert!(error.starts_with(&format!("commands: `x`: {expected}")), "{error}");
    }
    let commands: Value = (0..65).map(|number| (number.to_string(), json!({}))).collect();
    let error = Json::parse(&json!({"commands": commands}).to_string()).unwrap_err();
    assert_eq!(error, "commands: has more than 64 entries");
}
