//! SmartREST: devices that send CSV rows and receive their operations as rows.

mod inputs;
mod templates;

use flowsdk::mqtt_serde::control_packet::MqttPacket;
use serde_json::{Value, json};

use crate::harness::{Gateway, MqttClient, PASSWORD, USER, own_tenant};

/// A device with the permissions of a registered device.
struct Device {
    mqtt: MqttClient,
    id: String,
}

impl Device {
    /// Connects as `dev1`, which its first message creates.
    async fn connect(gateway: &Gateway) -> Self {
        let mqtt = MqttClient::connect(
            gateway.listener_addr("mqtt"),
            "d:dev1",
            &format!("{}/device_dev1", own_tenant()),
            PASSWORD,
        )
        .await
        .unwrap();
        let mut device = Self { mqtt, id: String::new() };
        for topic in ["s/ds", "s/e"] {
            assert_eq!(device.mqtt.subscribe(topic, 0).await, 0, "{topic}");
        }
        device.publish("s/us", "").await;
        let identity = gateway.get("/identity/externalIds/c8y_Serial/dev1").await.expect(200).json();
        device.id = identity["managedObject"]["id"].as_str().unwrap().to_owned();
        device
    }

    /// Publishes `rows`, followed by row 123 as a marker. Returns the replies that arrive before the marker's reply.
    async fn publish(&mut self, topic: &str, rows: &str) -> Vec<String> {
        if !rows.is_empty() {
            self.mqtt.publish(topic, 1, rows).await;
        }
        self.mqtt.publish("s/us", 1, "123").await;
        let mut replies = Vec::new();
        let mut acknowledged = 0;
        let mut has_marker_reply = false;
        while !has_marker_reply || acknowledged < 1 + usize::from(!rows.is_empty()) {
            match self.mqtt.next().await {
                Some(MqttPacket::PubAck3(_)) => acknowledged += 1,
                Some(MqttPacket::Publish3(message)) => {
                    let text = String::from_utf8(message.payload).unwrap();
                    has_marker_reply |= text.starts_with("124,");
                    replies.extend((!text.starts_with("124,")).then(|| format!("{}: {text}", message.topic_name)));
                }
                other => panic!("{other:?}"),
            }
        }
        replies
    }
}

async fn set_up_device_user(gateway: Gateway) -> Gateway {
    gateway.add_user(own_tenant(), "device_dev1", "ROLE_INVENTORY_CREATE,ROLE_INVENTORY_READ").await;
    gateway
}

// The child is being created by its own first message at the same time.
#[tokio::test]
async fn child_is_linked_while_it_is_still_connecting() {
    let gateway = Gateway::builder().env("TIDEGATE_FAULT", "slow-at:creating-objects").start().await;
    let connect =
        async |id: &str| MqttClient::connect(gateway.listener_addr("mqtt"), id, USER, PASSWORD).await.unwrap();
    let mut parent = Device { mqtt: connect("parent").await, id: String::new() };
    assert_eq!(parent.mqtt.subscribe("s/ds", 0).await, 0);
    assert_eq!(parent.mqtt.subscribe("s/e", 0).await, 0);
    parent.publish("s/us", "").await;
    for id in ["c0", "c1", "c2"] {
        let mut child = connect(id).await;
        child.publish("s/us", 1, "200,f,s,1").await;
        assert_eq!(parent.publish("s/us", &format!("101,{id}")).await, [""; 0]);
        assert!(matches!(child.next().await, Some(MqttPacket::PubAck3(_))));
    }
    let children = parent.publish("s/us", "105").await;
    assert_eq!(children, ["s/ds: 106,c0,c1,c2"]);
}

#[tokio::test]
async fn failing_row_does_not_stop_the_others() {
    let gateway = set_up_device_user(Gateway::shared().await).await;
    let mut device = Device::connect(&gateway).await;
    let long = "x".repeat(300);
    let rows = format!(
        "211,5\n211,warm\n200,{long},s,1\n211,6\n999\n400,a,first,2022-03-04 13:41:41.0 +05:30:00\n400,b,second,2022-03-04T13:41:41+05:30"
    );
    let mut errors = device.publish("s/us", &rows).await;
    errors.sort_unstable();
    assert_eq!(errors.len(), 4, "{errors:?}");
    for (error, (template, row)) in errors.iter().zip([("200", 3), ("211", 2), ("400", 6), ("999", 5)]) {
        assert!(error.starts_with(&format!("s/e: 41,{template},")), "{error}");
        assert!(error.trim_end_matches('"').ends_with(&format!("(row {row})")), "{error}");
    }
    // An oversized payload is still acknowledged, or the device would resend it forever.
    let errors = device.publish("s/us", &format!("400,big,\"{}\"", "x".repeat(140_000))).await;
    assert_eq!(errors, ["s/e: 41,,the payload is longer than 131072 bytes; send fewer rows at a time"]);
    let cases = [
        ("/measurement/measurements?source=@&withTotalElements=true", "/statistics/totalElements", json!(2)),
        ("/event/events?source=@&type=a", "/events/0/text", json!("first")),
        ("/event/events?source=@&type=b", "/events/0/time", json!("2022-03-04T13:41:41.000+05:30")),
    ];
    for (path, pointer, expected) in cases {
        let response = gateway.get(&path.replace('@', &device.id)).await.expect(200).json();
        assert_eq!(response.pointer(pointer), Some(&expected), "{response}");
    }
}

#[tokio::test]
async fn row_that_would_lose_its_value_or_child_is_rejected() {
    let gateway = set_up_device_user(Gateway::shared().await).await;
    let mut device = Device::connect(&gateway).await;
    for (topic, row, error) in [
        ("s/us", "200,id,a,5", "s/e: 41,200,fragment: 'id' is set by the gateway"),
        ("s/us", "201,t,,self,a,5", "s/e: 41,201,fragment: 'self' is set by the gateway"),
        (&format!("s/us/{}", "x".repeat(2_000)), "211,5", "s/e: 41,101,"),
    ] {
        let replies = device.publish(topic, row).await;
        assert!(replies.len() == 1 && replies[0].starts_with(error), "{replies:?}");
    }
}

#[tokio::test]
async fn replies_per_publication_are_limited() {
    // The row that exceeds a limit, 1 MiB or 4,096 replies, is the last one that is served.
    for (operations, bytes, requested, served) in [(1, 100_000, 20, 11), (64, 1, 70, 64)] {
        let gateway = set_up_device_user(Gateway::start().await).await;
        let mut device = Device::connect(&gateway).await;
        let operation = json!({"deviceId": device.id, "c8y_Configuration": {"config": "x".repeat(bytes)}});
        for _ in 0..operations {
            gateway.post("/devicecontrol/operations", &operation).await.expect(201);
            device.mqtt.message().await;
        }
        device.mqtt.publish("s/us", 1, "500\n".repeat(requested)).await;
        let mut replies = Vec::new();
        while let Some(MqttPacket::Publish3(row)) = device.mqtt.next().await {
            replies.push(format!("{}: {}", row.topic_name, String::from_utf8(row.payload).unwrap()));
        }
        let count = |beginning: &str| replies.iter().filter(|row| row.starts_with(beginning)).count();
        let counts = (count("s/ds: 513,"), count("s/e: 41,500,too many replies were requested"));
        assert_eq!(counts, (served * operations, requested - served));
    }
}

#[tokio::test]
async fn only_the_first_row_can_name_a_device() {
    let gateway = set_up_device_user(Gateway::start().await).await;
    for (serial, rows, name) in [("dev2", "100,a,t\n100,b,t", "a"), ("dev3", "211,5\n100,b,t", "MQTT Device dev3")] {
        let mut mqtt =
            MqttClient::connect(gateway.listener_addr("mqtt"), serial, "edge/device_dev1", PASSWORD).await.unwrap();
        assert_eq!(mqtt.subscribe("s/e", 0).await, 0);
        mqtt.publish("s/us", 0, rows).await;
        assert_eq!(mqtt.message().await.payload, b"41,100,Device already existing (row 2)");
        let identity = gateway.get(&format!("/identity/externalIds/c8y_Serial/{serial}")).await.expect(200).json();
        let path = format!("/inventory/managedObjects/{}", identity["managedObject"]["id"].as_str().unwrap());
        assert_eq!(gateway.get(&path).await.expect(200).json()["name"], name);
    }
}

// PowerShell writes UTF-16, and Notepad adds a byte order mark.
#[tokio::test]
async fn windows_encodings_are_accepted() {
    let gateway = set_up_device_user(Gateway::shared().await).await;
    let mut device = Device::connect(&gateway).await;
    let text = "\u{feff}200,f,s,1,\u{b0}C\r\n200,f,s,2\r\n";
    let utf16: Vec<u8> = text.encode_utf16().flat_map(u16::to_le_bytes).collect();
    for payload in [text.as_bytes(), &utf16] {
        device.mqtt.publish("s/us", 1, payload).await;
        assert!(matches!(device.mqtt.next().await, Some(MqttPacket::PubAck3(_))));
    }
    let path = format!("/measurement/measurements?source={}&type=f&withTotalElements=true", device.id);
    let stored = gateway.get(&path).await.expect(200).json();
    assert_eq!(stored["statistics"]["totalElements"], 4, "{stored}");
}

#[tokio::test]
async fn device_processes_its_pending_operations() {
    let gateway = set_up_device_user(Gateway::start().await).await;
    let mut device = Device::connect(&gateway).await;
    let id = std::mem::take(&mut device.id);
    device.mqtt.disconnect().await;
    let create_operation = async |fragment: &str, value: Value| {
        let operation = gateway.post("/devicecontrol/operations", &json!({"deviceId": id, fragment: value})).await;
        operation.expect(201).json()["id"].as_str().unwrap().to_owned()
    };
    let first = create_operation("c8y_Restart", json!({})).await;
    let command = create_operation("c8y_Command", json!({"text": "ls"})).await;
    let second = create_operation("c8y_Restart", json!({})).await;
    let status = async |id: &str| {
        let operation = gateway.get(&format!("/devicecontrol/operations/{id}")).await.expect(200).json();
        operation["status"].as_str().unwrap().to_owned()
    };

    let mut device = Device::connect(&gateway).await;
    assert_eq!(device.publish("s/us", "500").await, ["s/ds: 510,dev1", "s/ds: 511,dev1,ls", "s/ds: 510,dev1"]);
    assert_eq!(device.publish("s/us", "501,c8y_Restart").await, [""; 0]);
    assert_eq!([status(&first).await, status(&second).await], ["EXECUTING", "PENDING"]);
    assert_eq!(device.publish("s/us", "503,c8y_Restart\n500").await, ["s/ds: 511,dev1,ls", "s/ds: 510,dev1"]);
    assert_eq!([status(&first).await, status(&second).await], ["SUCCESSFUL", "PENDING"]);

    // Start one operation by id and one by fragment, then fail all executing ones, as after a device restart.
    device.publish("s/us", &format!("504,{command}\n501,c8y_Restart\n507,,\"restarted, sorry\"")).await;
    assert_eq!([status(&command).await, status(&second).await], ["FAILED", "FAILED"]);

    // Finish operations by fragment and by id, as successful or failed.
    for (begin, end, expected) in [
        ("501,c8y_Command", "502,c8y_Command,\"gone, sorry\"", ["FAILED", "gone, sorry"]),
        ("504,@", "505,@,\"gone, sorry\"", ["FAILED", "gone, sorry"]),
        ("504,@", "506,@,a b", ["SUCCESSFUL", "a b"]),
    ] {
        let id = create_operation("c8y_Command", json!({"text": "ls"})).await;
        assert_eq!(device.mqtt.message().await.payload, b"511,dev1,ls");
        assert_eq!(device.publish("s/us", &format!("{begin}\n{end}").replace('@', &id)).await, [""; 0]);
        let operation = gateway.get(&format!("/devicecontrol/operations/{id}")).await.expect(200).json();
        let detail =
            if expected[0] == "FAILED" { &operation["failureReason"] } else { &operation["c8y_Command"]["result"] };
        assert_eq!([&operation["status"], detail], expected);
    }

    // Quotes, commas and line breaks survive in both directions.
    let third = create_operation("c8y_Command", json!({"text": "echo \"a\"\necho \"b, c\""})).await;
    let row = device.mqtt.message().await;
    assert_eq!(String::from_utf8(row.payload).unwrap(), "511,dev1,\"echo \\\"a\\\"\necho \\\"b, c\\\"\"");
    device.publish("s/us", "501,c8y_Command").await;
    device.publish("s/us", "503,c8y_Command,\"a\nb, c\"").await;
    let operation = gateway.get(&format!("/devicecontrol/operations/{third}")).await.expect(200).json();
    assert_eq!((&operation["status"], &operation["c8y_Command"]["result"]), (&json!("SUCCESSFUL"), &json!("a\nb, c")));
}
