use discovery::wit::AvailabilityMode;

use super::*;

const DEVICE: &str = "homeassistant/device/d/config";

#[test]
fn components_inherit_what_they_do_not_have() {
    let mut site = Site::new("homeassistant");
    let components = json!({
        "a": {"p": "sensor", "name": "A"},
        "b": {"p": "sensor", "avty_t": "b"},
        "c": {"p": "button", "avty": [{"t": "~/c"}], "avty_mode": "any"},
    });
    let device = json!({
        "~": "d", "stat_t": "t", "cmd_t": "set", "avty_t": "hub", "avty_mode": "all", "pl_avail": "up",
        "cmps": components,
    });
    assert_eq!(site.publish(DEVICE, device), json!({}));
    let announced = site.availability[DEVICE].iter();
    let announced: Vec<_> =
        announced.map(|entity| (&*entity.reads[0].topic, entity.mode, &entity.values[..])).collect();
    let expected: [(_, _, &[u32]); 3] =
        [("hub", AvailabilityMode::All, &[0]), ("b", AvailabilityMode::All, &[1]), ("d/c", AvailabilityMode::Any, &[])];
    assert_eq!(announced, expected);
    for (topic, payload) in [("hub", "up"), ("b", "up"), ("d/c", "online")] {
        assert_eq!(site.publish(topic, payload), json!({"available d": true}), "{topic}");
    }
    assert_mentions(&site.publish("hub", "online"), "`online` is neither `up` nor `offline`");
}

#[test]
fn state_that_says_that_its_entity_is_unavailable_is_no_reading() {
    let mut site = Site::new("homeassistant");
    let own = json!({"t": "t", "val_tpl": "{{'online' if value_json.valid is defined else 'offline'}}"});
    let components = json!({
        "flow": {"p": "sensor", "val_tpl": "{{value_json.flow}}", "avty": [own]},
        "mode": {"p": "sensor", "val_tpl": "{{value_json.mode}}"},
    });
    site.publish(DEVICE, json!({"stat_t": "t", "cmps": components}));
    assert_eq!(site.publish("t", json!({"flow": 48, "valid": 1})), json!({"available d": true, "d/flow": 48}));
    assert_eq!(site.publish("t", json!({"flow": 0, "mode": 2})), json!({"available d": false, "d/mode": 2}));
}

#[test]
fn inherited_availability_is_limited() {
    let mut site = Site::new("homeassistant");
    let components = Value::from_iter((0..40).map(|index| (index.to_string(), json!({"p": "sensor", "name": "A"}))));
    let topics = vec![json!({"t": "a".repeat(1000)}); 16];
    let result = site.publish(DEVICE, json!({"stat_t": "t", "avty": topics, "cmps": components}));
    assert_mentions(&result["unusable availability"], "more than 512 KiB");
    assert_eq!((site.announcements[DEVICE].entities.len(), site.announcements[DEVICE].unusable.len()), (40, 1));
}

#[test]
fn only_home_assistant_has_a_birth_message() {
    let plugin = Discovery::parse(r#"{"format":"homeassistant","prefix":"site/ha"}"#).unwrap();
    let message = plugin.birth_message().unwrap();
    assert_eq!((&*message.topic, &*message.payload), ("site/ha/status", "online"));
    assert!(Site::new("tasmota").plugin.birth_message().is_none());
}
