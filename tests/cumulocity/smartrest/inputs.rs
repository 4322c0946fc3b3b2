//! Rows as real devices and spreadsheets write them: each is parsed correctly, or rejected with its cause.

use serde_json::{Value, json};

use super::{Device, set_up_device_user};
use crate::harness::{Gateway, MqttClient, PASSWORD, own_admin};

const NOTHING: [&str; 0] = [];

/// The value at `pointer` in the response to a GET. `@` in the path stands for the device id.
async fn get_field(gateway: &Gateway, device: &Device, path: &str, pointer: &str) -> Value {
    let response = gateway.get(&path.replace('@', &device.id)).await.expect(200).json();
    response.pointer(pointer).cloned().unwrap_or_default()
}

async fn count(gateway: &Gateway, device: &Device, collection: &str) -> Value {
    let path = format!("{collection}?source=@&withTotalElements=true");
    get_field(gateway, device, &path, "/statistics/totalElements").await
}

/// Publishes rows one by one. Returns each row that does not get exactly one error containing `cause`, with its
/// replies.
async fn rows_without_error(device: &mut Device, rows: &[&str], cause: &str) -> Vec<String> {
    let mut missed = Vec::new();
    for row in rows {
        let replies = device.publish("s/us", row).await;
        if replies.len() != 1 || !replies[0].contains(cause) || replies[0].contains(char::is_control) {
            missed.push(format!("{row:?}: {replies:?}"));
        }
    }
    missed
}

async fn assert_nothing_is_stored(gateway: &Gateway, device: &Device, before: &Value) {
    for collection in ["/measurement/measurements", "/event/events", "/alarm/alarms"] {
        assert_eq!(count(gateway, device, collection).await, 0, "{collection}");
    }
    assert_eq!(&get_field(gateway, device, "/inventory/managedObjects/@", "").await, before);
}

#[tokio::test]
async fn control_characters_in_names_are_rejected() {
    let gateway = set_up_device_user(Gateway::shared().await).await;
    let mut device = Device::connect(&gateway).await;
    let before = get_field(&gateway, &device, "/inventory/managedObjects/@", "").await;
    let with_nul = ["114,c8y_Restart\0", "301,overheat\0", "301,\"overheat\"\0", "211,5\0", "400,t,x\0", "\0"];
    assert_eq!(rows_without_error(&mut device, &with_nul, "control character U+0000").await, NOTHING);
    let with_escape = [
        "101,child\x1b1",
        "110,\x1bserial",
        "200,f,s\x1b,1",
        "200,f,s,1,C\x1b",
        "302,over\x1bheat,text",
        "400,\"t\x1b\",text",
        "408,,,,a\x1b.b,STRING,x",
        "\x1b211,5",
    ];
    assert_eq!(rows_without_error(&mut device, &with_escape, "control character U+001B").await, NOTHING);
    let replies = device.publish("s/us/child\x1b", "211,5").await;
    assert!(replies.len() == 1 && replies[0].contains("control character U+001B"), "{replies:?}");
    assert_nothing_is_stored(&gateway, &device, &before).await;

    // Free text can contain anything.
    let text = "\x1b[1ma\tb\0\nc";
    let rows = format!("400,t,\"{text}\"\n301,t,\"{text}\"\n113,\"{text}\"\n408,\"{text}\",,,a.b,STRING,\"{text}\"");
    assert_eq!(device.publish("s/us", &rows).await, NOTHING);
    assert_eq!(get_field(&gateway, &device, "/event/events?source=@&type=t", "/events/0/text").await, text);
}

#[tokio::test]
async fn decimal_comma_is_rejected() {
    let gateway = set_up_device_user(Gateway::start().await).await;
    let mut device = Device::connect(&gateway).await;
    let before = get_field(&gateway, &device, "/inventory/managedObjects/@", "").await;
    let rows = [
        "200,c8y_Temperature,T,21,5",
        "200,f,s,-21,05,C",
        "200,f,s,21,1,C",
        "200,f,s,\"21,5\",C",
        "200,f,s,1.234,5",
        "200,f,s,1,234.5",
        "200,f,s,1,5E-03",
        "201,t,,f,a,1.5,C,f,b,21,5",
        "210,-90,5,2,5",
        "211,21,5",
        "211,21,2025",
        "211,21,299999237060547",
        "212,95,5,2026-01-01T00:00:00Z",
        "112,52,5,13,4",
        "401,52,520008,13",
        "402,-33,86,151,2,,,2026-01-01T00:00:00Z",
        "117,1,5",
        "408,,,,a.b,NUMBER,21,5",
    ];
    assert_eq!(rows_without_error(&mut device, &rows, "a decimal comma; write a decimal point").await, NOTHING);
    assert_nothing_is_stored(&gateway, &device, &before).await;
}

#[tokio::test]
async fn rows_that_only_resemble_a_decimal_comma_are_stored() {
    let gateway = set_up_device_user(Gateway::start().await).await;
    let mut device = Device::connect(&gateway).await;
    let measurements =
        "200,f,s,21,1/min\n200,f,s,21,100ms\n200,f,s,0.95,1\n200,f,s,21,\"5\"\n200,f,s,21.0,5\n210,-90,5";
    let positions = "401,52,13\n401,52,13,67\n401,0,0,0,0\n401,52,13,0,0\n401,52.0,13,67,5\n401,52520008,13404954";
    assert_eq!(device.publish("s/us", &format!("{measurements}\n{positions}")).await, NOTHING);
    for (row, warning) in [
        ("200,f,s,21,1", "'1' was stored as the unit"),
        ("211,21,1767225600", "the time of arrival was stored"),
        ("211,21,1767225600000", "the time of arrival was stored"),
        ("211,21,1767225600000000", "the time of arrival was stored"),
        ("211,21,946684800", "the time of arrival was stored"),
    ] {
        assert_eq!(rows_without_error(&mut device, &[row], warning).await, NOTHING);
    }
    assert_eq!(count(&gateway, &device, "/measurement/measurements").await, 11);
    assert_eq!(count(&gateway, &device, "/event/events").await, 6);
}

#[tokio::test]
async fn alarm_is_matched_by_its_exact_type() {
    let gateway = set_up_device_user(Gateway::shared().await).await;
    let mut device = Device::connect(&gateway).await;
    let rows = "301,\"a,b\"\n301,\" a\"\n301,a\n301,b\n305,\" a\",MINOR\n306,\"a,b\"";
    assert_eq!(device.publish("s/us", rows).await, NOTHING);
    let alarms = get_field(&gateway, &device, "/alarm/alarms?source=@", "/alarms").await;
    let summary = |alarm: &Value| ["type", "severity", "status"].map(|field| alarm[field].as_str().unwrap()).join("|");
    let mut alarms: Vec<_> = alarms.as_array().unwrap().iter().map(summary).collect();
    alarms.sort();
    assert_eq!(alarms, [" a|MINOR|ACTIVE", "a,b|CRITICAL|CLEARED", "a|CRITICAL|ACTIVE", "b|CRITICAL|ACTIVE"]);
    assert_eq!(rows_without_error(&mut device, &["306,\",\""], "no open alarm of type").await, NOTHING);

    gateway.delete(&format!("/alarm/alarms?source={}&exactType=a,b", device.id)).await.expect(204);
    assert_eq!(count(&gateway, &device, "/alarm/alarms").await, 3);
    gateway.get("/alarm/alarms?exactType=a&type=b").await.expect_error(422, "exactType: cannot be combined with type");
}

#[tokio::test]
async fn backslashes_in_plain_csv_are_kept() {
    let gateway = set_up_device_user(Gateway::shared().await).await;
    let mut device = Device::connect(&gateway).await;
    for (kind, field, text) in [
        ("json", r#""{""p"":""a\""b""}""#, r#"{"p":"a\"b"}"#),
        ("path", r#""{""p"":""C:\\""}""#, r#"{"p":"C:\\"}"#),
        ("escaped", r#""say \"hi\", C:\\""#, r#"say "hi", C:\"#),
    ] {
        assert_eq!(device.publish("s/us", &format!("400,{kind},{field}")).await, NOTHING);
        let path = format!("/event/events?source=@&type={kind}");
        assert_eq!(get_field(&gateway, &device, &path, "/events/0/text").await, text);
    }
}

#[tokio::test]
async fn quoted_result_can_end_with_a_backslash() {
    let gateway = set_up_device_user(Gateway::shared().await).await;
    let mut device = Device::connect(&gateway).await;
    let command = json!({"deviceId": device.id, "c8y_Command": {"text": "cd"}});
    let operation = gateway.post("/devicecontrol/operations", &command).await.expect(201).json();
    device.mqtt.message().await;
    let id = operation["id"].as_str().unwrap();
    assert_eq!(device.publish("s/us", &format!("504,{id}\n506,{id},\"a, C:\\\"\n400,t,\"next\"")).await, NOTHING);
    let path = format!("/devicecontrol/operations/{id}");
    assert_eq!(get_field(&gateway, &device, &path, "/c8y_Command/result").await, "a, C:\\");
    assert_eq!(count(&gateway, &device, "/event/events").await, 1);
}

#[tokio::test]
async fn file_with_hundreds_of_rows_is_stored() {
    const LIMIT: usize = 128 << 10;
    let gateway = set_up_device_user(Gateway::start().await).await;
    let mut device = Device::connect(&gateway).await;
    let rows: String =
        (0..400).map(|index| format!("200,c8y_Temperature,T,{index}.5,C,2026-01-01T00:00:00.000Z\n")).collect();
    assert_eq!(device.publish("s/us", &rows).await, NOTHING);
    assert_eq!(device.publish("s/us", &format!("211,1{}", " ".repeat(LIMIT - 5))).await, NOTHING);
    let too_long = format!("211,1{}", " ".repeat(LIMIT - 4));
    assert_eq!(rows_without_error(&mut device, &[&too_long], "longer than 131072 bytes").await, NOTHING);
    let fragments: String = (0..1_001).map(|index| format!(",f{index},s,1,")).collect();
    assert_eq!(
        rows_without_error(&mut device, &[&format!("201,t,{fragments}")], "at most 1000 fragments").await,
        NOTHING
    );
    assert_eq!(count(&gateway, &device, "/measurement/measurements").await, 401);
}

#[tokio::test]
async fn late_row_does_not_replace_newer_values() {
    let gateway = set_up_device_user(Gateway::shared().await).await;
    let mut device = Device::connect(&gateway).await;
    let rows = |value: u8, time: &str| {
        format!(
            "402,{value}.5,6.5,,,{time}\n408,,{time},,a.b,NUMBER,{value},a.c{value},NUMBER,1\n120,t,u{value},,{time}"
        )
    };
    // A time far in the future comes from a wrong clock, and does not block the rows after it.
    for (value, time, expected) in [
        (1, "2200-01-01T00:00:00Z", 1),
        (2, "2025-03-01T10:00:00Z", 2),
        (3, "2025-03-01T10:30:00+01:00", 2),
        (4, "2025-03-01T10:00:00Z", 4),
        (5, "", 5),
        (6, "2025-03-02T10:00:00Z", 5),
    ] {
        assert_eq!(device.publish("s/us", &rows(value, time)).await, NOTHING);
        let object = get_field(&gateway, &device, "/inventory/managedObjects/@", "").await;
        assert_eq!(object["c8y_Position"]["lat"], f64::from(expected) + 0.5, "{time}");
        assert_eq!(object["a"]["b"], expected, "{time}");
        assert_eq!(object["a"][format!("c{value}")], 1, "a setting without a newer value is stored");
        assert_eq!(object["c8y_Configuration_t"]["url"], format!("u{expected}"), "{time}");
    }
    assert_eq!(count(&gateway, &device, "/event/events").await, 12);
}

#[tokio::test]
async fn position_with_a_time_needs_no_event_read_role() {
    let gateway = set_up_device_user(Gateway::start().await).await;
    let owner = Device::connect(&gateway).await;
    gateway.add_user("edge", "writer", "ROLE_IDENTITY_READ,ROLE_EVENT_ADMIN,ROLE_INVENTORY_ADMIN").await;
    let mut writer =
        MqttClient::connect(gateway.listener_addr("mqtt"), "writer", "edge/writer", PASSWORD).await.unwrap();
    writer.publish("s/us/dev1", 1, "402,1.5,2.5,,,2025-03-01T10:00:00Z").await;
    writer.next().await;
    assert_eq!(get_field(&gateway, &owner, "/inventory/managedObjects/@", "/c8y_Position/lat").await, 1.5);
}

#[tokio::test]
async fn settings_are_compared_and_stored_with_all_their_digits() {
    let gateway = set_up_device_user(Gateway::shared().await).await;
    let mut device = Device::connect(&gateway).await;
    for (setting, events) in [
        ("sim.iccid,NUMBER,89490200000123456780", 1),
        ("sim.iccid,NUMBER,89490200000123456781", 2),
        ("sim.slot,NUMBER,1", 3),
        ("sim.slot,NUMBER,1.0", 3),
    ] {
        assert_eq!(device.publish("s/us", &format!("408,,,true,{setting}")).await, NOTHING);
        assert_eq!(count(&gateway, &device, "/event/events").await, events, "{setting}");
    }
    let object = gateway.get(&format!("/inventory/managedObjects/{}", device.id)).await.text();
    assert!(object.contains(r#""sim":{"iccid":89490200000123456781,"slot":1}"#), "{object}");
}

#[tokio::test]
async fn operations_and_csv_exports_keep_all_digits() {
    let gateway = Gateway::shared().await;
    let mut mqtt = MqttClient::connect(gateway.listener_addr("mqtt"), "dev1", own_admin(), PASSWORD).await.unwrap();
    mqtt.publish("s/us", 1, "200,sim,iccid,89490200000123456781").await;
    mqtt.next().await;
    mqtt.subscribe("devicecontrol/notifications", 0).await;
    let id = &gateway.get("/identity/externalIds/c8y_Serial/dev1").await.json()["managedObject"]["id"];
    let operation = format!(r#"{{"deviceId":{id},"sim":{{"iccid":89490200000123456781}}}}"#);
    gateway.call("POST", "/devicecontrol/operations").body("application/json", operation).await.expect(201);
    let operation = String::from_utf8(mqtt.message().await.payload).unwrap();
    let table = gateway.call("GET", "/measurement/measurements").header("Accept", "text/csv").await.text();
    let exact = [&operation, &table].map(|text| text.contains("89490200000123456781"));
    assert_eq!(exact, [true, true], "{operation}\n{table}");
}
