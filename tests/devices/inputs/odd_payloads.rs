//! What the built-in decoders read, leave out and report, with the manual's recipes and with payloads that are slightly
//! wrong. The plugins' own tests have many more spellings.

use super::*;
use crate::harness::{own_admin, tenant_subscription};

/// The rows of the table of recipes in the manual: the devices, the topic filter and the settings.
fn recipes() -> Vec<(&'static str, &'static str, Value)> {
    let (_, section) = include_str!(concat!(repository_root!(), "/docs/guide/inputs.md"))
        .split_once("### Settings for common devices")
        .unwrap();
    let rows = section.lines().skip_while(|line| !line.starts_with("|---")).skip(1);
    let parse = |row: &'static str| {
        let cells: Vec<_> = row.split('|').map(|cell| cell.trim().trim_matches('`')).collect();
        (cells[1], cells[2], serde_json::from_str(cells[3]).unwrap())
    };
    rows.take_while(|line| line.starts_with('|')).map(parse).collect()
}

fn with_settings(filter: &str, plugin: &str, settings: &Value) -> Value {
    json!({"topic": filter, "decoder": {"plugin": plugin, "settings": settings}})
}

fn time_of(measurement: &Value) -> jiff::Timestamp {
    measurement["time"].as_str().unwrap().parse().unwrap()
}

#[tokio::test]
async fn recipes_store_the_readings_of_all_usual_topics_and_nothing_else() {
    let gateway = Gateway::shared().await;
    gateway.subscribe(&tenant_subscription("All", &["measurements", "events"])).await;
    let mut consumer = gateway.consumer("All", "reader").await;
    let mut client = connect(&gateway, "client").await;
    let families: Vec<Value> =
        serde_json::from_str(include_str!(concat!(repository_root!(), "/tests/vectors/families.json"))).unwrap();
    let mut untested = recipes();
    for family in families {
        let name = family["name"].as_str().unwrap();
        let mut inputs = Vec::new();
        for (_, filter, settings) in untested.extract_if(.., |(devices, ..)| devices.starts_with(name)) {
            let input = format!("recipe{}", inputs.len());
            create_input(&gateway, &input, &with_settings(filter, "json", &settings)).await;
            inputs.push(input);
        }
        let mut selected = 0;
        for message in family["messages"].as_array().unwrap() {
            let topic = message["topic"].as_str().unwrap();
            let has_subscriber = client.publish(topic, 1, message["payload"].as_str().unwrap()).await == 0;
            selected += u64::from(has_subscriber);
            for expected in message["expected"].as_array().unwrap() {
                assert!(has_subscriber, "no recipe selects {topic}");
                let mut body = consumer.receive().await.json();
                let device = find_device(&gateway, expected["device"].as_str().unwrap()).await;
                assert_eq!(body["source"]["id"].as_str(), device.as_deref(), "{topic}: {body}");
                let added = ["id", "self", "source", "time", "creationTime", "lastUpdated"];
                let fields = body.as_object_mut().unwrap();
                fields.retain(|name, _| !added.contains(&name.as_str()) || expected["body"].get(name).is_some());
                assert_eq!(body, expected["body"], "{topic}");
            }
        }
        eventually(&format!("all messages of {name} are decoded"), async || {
            let mut decoded = 0;
            for input in &inputs {
                decoded += input_status(&gateway, input).await["decoded"].as_u64().unwrap();
            }
            (decoded == selected).then_some(())
        })
        .await;
        for input in inputs {
            assert_eq!(input_status(&gateway, &input).await["notices"], json!([]), "{name}");
            gateway.delete(&format!("{INPUTS}/{input}")).await.expect(204);
        }
    }
    assert_eq!(untested, []);
    assert_eq!(consumer.drain().await, []);
}

#[tokio::test]
async fn odd_times_and_numbers_cost_no_reading() {
    let gateway = Gateway::shared().await;
    let settings = json!({"device": "{1}", "time": "/ts", "numericStrings": true});
    create_input(&gateway, "odd", &with_settings("odd/+/t", "json", &settings)).await;
    let mut client = connect(&gateway, "client").await;
    let start = jiff::Timestamp::now() - jiff::SignedDuration::from_secs(1);
    let cases: [(&[u8], f64, Option<&str>); 8] = [
        (br#"{"ts":"2018.02.01 21:29:40","t":1}"#, 1.0, Some("2018-02-01T21:29:40Z")),
        (br#"{"ts":"4 Mar 2026 08:15:30","t":2}"#, 2.0, Some("2026-03-04T08:15:30Z")),
        (br#"{"ts":44000000000,"t":3}"#, 3.0, None),
        (br#"{"ts":"2000-01-01T00:00:12","t":4}"#, 4.0, None),
        (br#"{"t":"12,1"}"#, 12.1, None),
        (b"23,9", 23.9, None),
        (b"{\"t\":21.5,\"unit\":\"\xb0C\"}", 21.5, None),
        (br#"{"t":+5,"big":1e999,"p":"1,234"}"#, 5.0, None),
    ];
    for (payload, ..) in cases {
        publish(&mut client, "odd/meter/t", payload).await;
    }
    let measurements = wait_for_measurements(&gateway, "meter", cases.len()).await;
    for (measurement, (_, value, time)) in measurements.iter().zip(cases) {
        assert_eq!(measurement["t"]["t"]["value"].as_f64(), Some(value), "{measurement}");
        match time {
            Some(time) => assert_eq!(time_of(measurement), time.parse().unwrap()),
            None => assert!((start..=jiff::Timestamp::now()).contains(&time_of(measurement)), "{measurement}"),
        }
    }
    assert_notice(&gateway, "odd", "time:implausible", "`2000-01-01T00:00:12`").await;
    assert_notice(&gateway, "odd", "number:big", "not a finite number").await;
    assert_notice(&gateway, "odd", "number:p", "`decimalSeparator`").await;
}

#[tokio::test]
async fn notices_name_the_setting_that_mends_them() {
    let gateway = Gateway::shared().await;
    let settings = json!({"device": "{/name}", "time": "/time", "exclude": ["PERIOD"], "units": {"Volts": "V"}});
    create_input(&gateway, "plugs", &with_settings("plugs", "json", &settings)).await;
    let payload = json!({
        "name": " boiler ", "Time": "2026-03-04T08:15:30Z", "Period": 1, "Voltage": "0230", "Switch1": "ON", "state": "OPEN",
    });
    let mut client = connect(&gateway, "client").await;
    publish(&mut client, "plugs", payload.to_string()).await;
    for (subject, text) in [
        ("time", "`/Time`"),
        ("exclude:PERIOD", "`Period`"),
        ("units:Volts", "has matched no value"),
        ("number:Voltage", "`numericStrings`"),
        ("boolean:Switch1", "`booleans`"),
        ("text:state", "`states`"),
        ("device:spaces", "`trimDevice`"),
    ] {
        assert_notice(&gateway, "plugs", subject, text).await;
    }

    let settings = json!({
        "device": "{/name}", "trimDevice": true, "time": "/Time", "exclude": ["Period"], "units": {"Voltage": "V"},
        "numericStrings": true, "booleans": true, "states": {"OPEN": 1},
    });
    put_input(&gateway, "plugs", &with_settings("plugs", "json", &settings)).await.expect(200);
    publish(&mut client, "plugs", payload.to_string()).await;
    let stored = &wait_for_measurements(&gateway, "boiler", 1).await[0];
    let values = ["Voltage", "Switch1", "state"].map(|name| stored[name][name]["value"].as_u64());
    assert_eq!(values, [Some(230), Some(1), Some(1)]);
    assert_eq!(wait_for_status(&gateway, "plugs", &json!({"decoded": 2})).await["notices"], json!([]));
}

#[tokio::test]
async fn neither_client_id_nor_base_name_chooses_a_device_that_is_named_after_the_user() {
    let gateway = Gateway::shared().await;
    let mut client = connect(&gateway, "pump").await;
    for (plugin, payload) in [("json", r#"{"t":1}"#), ("senml", r#"[{"bn":"pump","n":"t","v":1}]"#)] {
        create_input(&gateway, plugin, &with_settings(plugin, plugin, &json!({"device": "{user}"}))).await;
        publish(&mut client, plugin, payload).await;
    }
    wait_for_measurements(&gateway, own_admin().rsplit('/').next().unwrap(), 2).await;
    assert_eq!(find_device(&gateway, "pump").await, None);
}
