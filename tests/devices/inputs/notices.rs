//! Where an input shows its notices.

use serde_json::{Value, json};

use super::{assert_notice, connect, create_input, input_status, publish, put_input, reading, wait_for_status};
use crate::harness::Gateway;

fn json_with(filter: &str, settings: &Value) -> Value {
    json!({"topic": filter, "decoder": {"plugin": "json", "settings": settings}})
}

fn texts(status: &Value) -> Vec<&str> {
    status["notices"].as_array().unwrap().iter().map(|notice| notice["text"].as_str().unwrap()).collect()
}

#[tokio::test]
async fn a_pointer_that_never_matches_is_shown_until_a_message_matches_it() {
    let gateway = Gateway::start().await;
    create_input(&gateway, "plugs", &json_with("tele/+", &json!({"device": "{1}", "time": "/time"}))).await;
    assert_eq!(texts(&input_status(&gateway, "plugs").await), [""; 0]);
    let mut client = connect(&gateway, "plug").await;
    publish(&mut client, "tele/plug1", r#"{"t":1}"#).await;
    let status = wait_for_status(&gateway, "plugs", &json!({"decoded": 1})).await;
    let text = *texts(&status).iter().find(|text| text.contains("/time")).unwrap();

    for command in [&["input", "show", "plugs"][..], &["explain", "--input", "plugs"]] {
        let (_, output, _) = gateway.run(command, "");
        assert!(output.contains(&format!("notice: {text}")), "{output}");
    }
    let (is_well, output, _) = gateway.run(&["status"], "");
    assert!(is_well && output.contains("notices for plugs"), "{output}");

    let now = gateway.get("/tidegate/v1/inputs/plugs/samples").await.json()["messages"][0]["time"].take();
    publish(&mut client, "tele/plug2", json!({"time": now, "t": 2}).to_string()).await;
    publish(&mut client, "tele/plug1", r#"{"t":3}"#).await;
    let status = wait_for_status(&gateway, "plugs", &json!({"decoded": 3})).await;
    assert!(!texts(&status).contains(&text), "{status}");
}

#[tokio::test]
async fn a_near_miss_is_shown_until_a_message_matches() {
    let gateway = Gateway::shared().await;
    create_input(&gateway, "plugs", &json_with("tele/+", &json!({"device": "{1}", "root": "/params"}))).await;
    let mut client = connect(&gateway, "plug").await;
    for _ in 0..2 {
        publish(&mut client, "tele/plug1", r#"{"Params":{"t":1}}"#).await;
    }
    wait_for_status(&gateway, "plugs", &json!({"decoded": 2})).await;
    assert_notice(&gateway, "plugs", "root", "`/Params`").await;
    publish(&mut client, "tele/plug1", r#"{"params":{"t":1}}"#).await;
    assert_eq!(texts(&wait_for_status(&gateway, "plugs", &json!({"decoded": 3})).await), [""; 0]);
}

#[tokio::test]
async fn a_reading_that_is_older_than_the_retention_time_is_reported() {
    let gateway = Gateway::builder().default_retention().start().await;
    create_input(&gateway, "plugs", &json_with("tele/+", &json!({"device": "{1}", "time": "/at"}))).await;
    let mut client = connect(&gateway, "plug").await;
    let days_ago = |days: i64| json!({"t": 1, "at": jiff::Timestamp::now().as_second() - days * 86_400}).to_string();
    publish(&mut client, "tele/plug1", days_ago(729)).await;
    assert_eq!(texts(&wait_for_status(&gateway, "plugs", &json!({"decoded": 1})).await), [""; 0]);
    publish(&mut client, "tele/plug1", days_ago(731)).await;
    assert_notice(&gateway, "plugs", "expired time", "retention.measurements_days").await;
}

#[tokio::test]
async fn a_damaged_sample_is_reported() {
    let mut gateway = Gateway::start().await;
    create_input(&gateway, "plugs", &json_with("tele/+", &json!({"device": "{1}"}))).await;
    let mut client = connect(&gateway, "plug").await;
    for value in 0..2 {
        publish(&mut client, "tele/plug1", reading(value)).await;
    }
    wait_for_status(&gateway, "plugs", &json!({"decoded": 2})).await;
    gateway.stop().await;
    let database = rusqlite::Connection::open(gateway.data_dir().join("tidegate.db")).unwrap();
    assert_eq!(database.execute("UPDATE input_message SET message = x'ff' WHERE seq = 1", []).unwrap(), 1);
    drop(database);
    gateway.start_process().await;
    let samples = gateway.get("/tidegate/v1/inputs/plugs/samples").await.expect(200).json();
    assert_eq!(samples["messages"].as_array().unwrap().len(), 1);
    assert_notice(&gateway, "plugs", "damaged sample", "missing from the samples").await;
}

#[tokio::test]
async fn topics_that_feed_one_series_are_shown_until_the_input_changes() {
    let gateway = Gateway::shared().await;
    create_input(&gateway, "rooms", &json_with("house/+/+", &json!({"device": "{1}"}))).await;
    let mut client = connect(&gateway, "sensors").await;
    let publish_both = async |client: &mut _| {
        publish(client, "house/kitchen/fridge", r#"{"temperature":4}"#).await;
        publish(client, "house/kitchen/oven", r#"{"temperature":200}"#).await;
    };
    publish_both(&mut client).await;
    let status = wait_for_status(&gateway, "rooms", &json!({"decoded": 2})).await;
    let expected = "the topics 'house/kitchen/fridge' and 'house/kitchen/oven' both feed the series \
                    temperature.temperature of the device 'kitchen'";
    assert!(matches!(texts(&status)[..], [text] if text.starts_with(expected)), "{status}");

    put_input(&gateway, "rooms", &json_with("house/+/+", &json!({"device": "{1}-{2}"}))).await.expect(200);
    publish_both(&mut client).await;
    assert_eq!(texts(&wait_for_status(&gateway, "rooms", &json!({"decoded": 4})).await), [""; 0]);
}

#[tokio::test]
async fn two_inputs_that_write_one_value_are_reported_until_one_is_deleted() {
    let gateway = Gateway::start().await;
    create_input(&gateway, "home", &json!({"discovery": "homeassistant"})).await;
    create_input(&gateway, "zigbee", &json_with("zigbee2mqtt/#", &json!({"family": "zigbee2mqtt"}))).await;
    let mut client = connect(&gateway, "zigbee2mqtt").await;
    for (component, name) in [("binary_sensor", "contact"), ("sensor", "temperature")] {
        let announcement = json!({
            "state_topic": "zigbee2mqtt/door", "value_template": format!("{{{{ value_json.{name} }}}}"), "name": name,
            "payload_on": false, "payload_off": true, "device": {"identifiers": ["door"], "name": "door"},
        });
        publish(&mut client, &format!("homeassistant/{component}/door/{name}/config"), announcement.to_string()).await;
    }
    publish(&mut client, "zigbee2mqtt/door", r#"{"contact":true,"temperature":20,"linkquality":90}"#).await;
    for input in ["home", "zigbee"] {
        for value in ["door/contact", "door/temperature"] {
            let text = format!("the inputs 'home' and 'zigbee' both write {value}");
            assert_notice(&gateway, input, &format!("shared-value:{value}"), &text).await;
        }
    }
    let (is_healthy, output, _) = gateway.run(&["status"], "");
    assert!(!is_healthy && output.contains("zigbee: writes values that the input home has discovered"), "{output}");

    gateway.delete("/tidegate/v1/inputs/zigbee").await.expect(204);
    assert_eq!(texts(&input_status(&gateway, "home").await), [""; 0]);

    // The two inputs for Tasmota share `POWER` on purpose.
    create_input(&gateway, "tele", &json_with("tele/+/+", &json!({"family": "tasmota"}))).await;
    create_input(&gateway, "stat", &json_with("stat/+/RESULT", &json!({"family": "tasmota"}))).await;
    create_input(&gateway, "barn", &json_with("barn/tele/+/+", &json!({"family": "tasmota"}))).await;
    for decoded in 1..=2 {
        publish(&mut client, "tele/fan/STATE", r#"{"POWER":"ON","Dimmer":5}"#).await;
        publish(&mut client, "stat/fan/RESULT", r#"{"POWER":"ON"}"#).await;
        for input in ["tele", "stat"] {
            assert_eq!(texts(&wait_for_status(&gateway, input, &json!({"decoded": decoded})).await), [""; 0]);
        }
    }

    // Another device with the same name is a mistake.
    gateway.delete("/tidegate/v1/inputs/stat").await.expect(204);
    for decoded in 1..=2 {
        publish(&mut client, "barn/tele/fan/STATE", r#"{"POWER":"OFF"}"#).await;
        wait_for_status(&gateway, "barn", &json!({"decoded": decoded})).await;
        publish(&mut client, "tele/fan/STATE", r#"{"POWER":"ON","Dimmer":5}"#).await;
        wait_for_status(&gateway, "tele", &json!({"decoded": 2 + decoded})).await;
    }
    assert_notice(&gateway, "tele", "shared-value:fan/POWER", "the inputs 'barn' and 'tele' both write").await;
    let (is_healthy, output, _) = gateway.run(&["status"], "");
    assert!(is_healthy && output.contains("the inputs barn and tele both write fan/POWER"), "{output}");
    assert!(!output.contains("Dimmer"), "{output}");
}
