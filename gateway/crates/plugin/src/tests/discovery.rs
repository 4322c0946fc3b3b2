//! What the gateway takes from the built-in plugin `discovery`. The formats are tested in the plugin's own crate.

use serde_json::{Value, json};
use tidegate_base::raw_message::RawMessage;
use tidegate_base::reading::{DiscreteValue, ValueClass};

use super::*;

struct Decoder(Plugins, PluginInstance);

impl Decoder {
    async fn start(format: &str) -> Self {
        let plugins = start(&default_limits());
        let plugin = plugins.load_built_in("discovery").await.unwrap().unwrap();
        let instance = configure(&plugins, &plugin, &json!({"format": format}).to_string()).await;
        Self(plugins, instance)
    }

    async fn decode(&self, topic: &str, payload: &str, bindings: Vec<Binding>) -> Arc<StatefulOutcome> {
        let message = RawMessage { topic: topic.into(), payload: payload.into(), ..RawMessage::default() };
        let event = StatefulEvent::Bound(Arc::new(message), bindings.into());
        let inputs = vec![StatefulInput { source: "hub".into(), state: Bytes::new(), event, now_ms: 0 }];
        self.0.call_stateful(&self.1, inputs, |_, _| ()).await.per_message.remove(0).unwrap().0
    }

    async fn announce(&self, device: &Value) -> Arc<StatefulOutcome> {
        self.decode("homeassistant/device/hub/config", &device.to_string(), Vec::new()).await
    }
}

#[tokio::test]
async fn invalid_entity_is_listed_and_the_others_stay() {
    let decoder = Decoder::start("homeassistant").await;
    assert_eq!(decoder.1.announcement_filters(), ["homeassistant/+/+/config", "homeassistant/+/+/+/config"]);
    let select = |count: u32| json!({"p": "select", "ops": Vec::from_iter(0..count)});
    let cases = [
        ("wild", json!({"p": "button", "cmd_t": "a/+"}), "a command topic has a wildcard"),
        ("odd", json!({"p": "sensor", "stat_t": "a+/b"}), "a topic has a misplaced wildcard"),
        ("range", json!({"p": "number", "min": 101}), "it has a min above its max"),
        ("many", select(257), "it needs 1 to 256 choices"),
        ("hub_mode", select(1), "another entity has the same name"),
        ("long", json!({"p": "button", "pl_prs": "x".repeat(2000), "cmd_tpl": "{{value}}".repeat(5)}), "8192 bytes"),
    ];
    for (name, component, reason) in cases {
        let outcome = decoder.announce(&json!({"cmd_t": "set", "cmps": {"mode": select(256), name: component}})).await;
        let Announcement { entities, unusable, .. } = &outcome.announcements[0];
        assert!(matches!(&entities[..], [entity] if entity.value.name == "mode"), "{name}: {entities:?}");
        assert!(unusable[0].reason.contains(reason), "{name}: {unusable:?}");
    }

    // Without a usable entity, there is no device.
    for component in [json!({"p": "sensor", "stat_t": "#/a"}), json!({"p": "vacuum", "stat_t": "a"})] {
        let outcome = decoder.announce(&json!({"avty_t": "hub", "cmps": {"only": component}})).await;
        let Announcement { device, unusable, .. } = &outcome.announcements[0];
        assert!(device.is_none());
        assert_eq!(unusable[0].name, "only");
    }
}

#[tokio::test]
async fn announcements_of_a_message_are_limited() {
    let decoder = Decoder::start("homeassistant").await;
    let lights = |count: u32, topic: &str| {
        let light = |index: u32| (index.to_string(), json!({"p": "light", "schema": "json", "brightness": true}));
        json!({"cmd_t": topic, "cmps": Value::from_iter((0..count).map(light))})
    };
    assert_eq!(decoder.announce(&lights(256, "set")).await.announcements[0].entities.len(), 512);
    let outcome = decoder.announce(&lights(257, "set")).await;
    assert_eq!(outcome.announcements[0].unusable[0].reason, "it has more than 512 entities");
    let outcome = decoder.announce(&lights(256, &"x".repeat(1024))).await;
    assert!(outcome.announcements.is_empty());
    assert!(format!("{:?}", outcome.notices).contains("1048576 bytes in all"));

    let switches = Value::from_iter((0..70).map(|index| (format!("switch:{index}"), json!({"output": true}))));
    let outcome = Decoder::start("shelly").await.decode("shellypro/status", &switches.to_string(), Vec::new()).await;
    assert_eq!(outcome.announcements.len(), 64);
    assert_eq!(outcome.descriptions.len(), 2 * 70, "each switch has its output and its errors");
    assert!(format!("{:?}", outcome.notices).contains("at most 64"));
}

#[tokio::test]
async fn one_message_takes_all_devices_of_a_hub_offline() {
    let decoder = Decoder::start("homeassistant").await;
    let outcome = decoder.announce(&json!({"avty_t": "hub", "cmps": {"t": {"p": "sensor", "stat_t": "t"}}})).await;
    let data = &outcome.announcements[0].availability[0].reads[0].data;
    let bind = |index: u32| Binding { device: index.to_string(), name: String::new(), data: data.clone() };
    assert_eq!(decoder.decode("hub", "offline", (0..1500).map(bind).collect()).await.availability.len(), 1500);
}

#[tokio::test]
async fn announced_values_get_their_traits() {
    let decoder = Decoder::start("homeassistant").await;
    let components = json!({
        "gate": {"p": "switch", "opt": true},
        "pump": {"p": "switch", "opt": false},
        "level": {"p": "number", "step": 10},
    });
    let outcome = decoder.announce(&json!({"cmd_t": "set", "cmps": components})).await;
    let settable = |name: &str| {
        let entity = outcome.announcements[0].entities.iter().find(|entity| entity.value.name.ends_with(name));
        &entity.unwrap().command.as_ref().unwrap().settable
    };
    assert!(settable("gate").is_at_most_once_for(Some(&DeviceValue::OnOff(true))));
    assert!(!settable("gate").is_at_most_once_for(Some(&DeviceValue::OnOff(false))));
    assert!(!settable("pump").is_optimistic);
    assert!(settable("level").is_step_advisory);

    let decoder = Decoder::start("shelly").await;
    let outcome = decoder.decode("shelly1/status/switch:0", r#"{"output":true}"#, Vec::new()).await;
    assert!(outcome.announcements[1].entities[0].command.as_ref().unwrap().settable.has_timer);
}

#[tokio::test]
async fn announced_and_described_values_get_their_facts() {
    let decoder = Decoder::start("homeassistant").await;
    let components = json!({
        "gas": {"p": "sensor", "stat_cla": "total", "exp_aft": 60},
        "level": {"p": "sensor", "name": "Level"},
    });
    let outcome = decoder.announce(&json!({"stat_t": "t", "cmps": components})).await;
    let facts = |value: &AnnouncedValue| (value.class, value.max_age_seconds);
    let announced: Vec<_> = outcome.announcements[0].entities.iter().map(|entity| facts(&entity.value)).collect();
    assert_eq!(announced, [(Some(ValueClass::Counter), Some(60)), (None, None)]);

    let decoder = Decoder::start("shelly").await;
    let outcome = decoder.decode("shelly1/status/pm1:0", r#"{"aenergy":{"total":5},"apower":1}"#, Vec::new()).await;
    let described: Vec<_> = outcome.descriptions.iter().map(|(_, value)| facts(value)).collect();
    assert_eq!(described, [(Some(ValueClass::Counter), None), (None, None)]);
}

#[tokio::test]
async fn unavailable_values_share_the_limit_of_the_others() {
    let plugins = start(&default_limits());
    let plugin = plugins.load_built_in("json").await.unwrap().unwrap();
    let instance = configure(&plugins, &plugin, r#"{"device":"d"}"#).await;
    let payload = json!({"a": vec![Value::Null; 1000], "mode": "eco"}).to_string();
    let outcome = Decoder(plugins, instance).decode("t", &payload, Vec::new()).await;
    let [texts, unavailable] = &outcome.values[..] else { panic!("{:?}", outcome.values) };
    assert_eq!(*texts.values, [("mode".to_owned(), DiscreteValue::Text("eco".to_owned()))]);
    assert_eq!(unavailable.values.len(), 999);
    assert_eq!(unavailable.values[0], ("a.0".to_owned(), DiscreteValue::Unavailable));
    assert!(format!("{:?}", outcome.notices).contains("more than 1000"));
}
