//! thin-edge.io: its publications are accepted, and its operations complete.

mod recovery;

use flowsdk::mqtt_serde::control_packet::MqttPacket;
use serde_json::{Value, json};

use crate::harness::{Gateway, MqttClient, PASSWORD, TIME, own_tenant};

const PUBLICATIONS: &str = include_str!("publications.txt");
/// The topics that its bridge subscribes to.
const TOPICS: [&str; 7] = ["s/dt", "s/ds", "s/dc/custom", "s/dat", "s/e", "error", "devicecontrol/notifications"];

struct ThinEdgeDevice {
    gateway: Gateway,
    mqtt: MqttClient,
}

impl ThinEdgeDevice {
    /// Connects a thin-edge.io device with the permissions of a registered device, and sends all of [`PUBLICATIONS`].
    async fn start() -> Self {
        let gateway = Gateway::start().await;
        gateway.add_user(own_tenant(), "device_edge1", "ROLE_INVENTORY_CREATE,ROLE_INVENTORY_READ").await;
        let mut mqtt = MqttClient::connect(
            gateway.listener_addr("mqtt"),
            "edge1",
            &format!("{}/device_edge1", own_tenant()),
            PASSWORD,
        )
        .await
        .unwrap();
        for topic in TOPICS {
            assert_eq!(mqtt.subscribe(topic, 1).await, 1, "{topic}");
        }
        let mut edge = Self { gateway, mqtt };
        for line in PUBLICATIONS.lines().filter(|line| !line.is_empty() && !line.starts_with('#')) {
            let (topic, payload) = line.split_once(' ').unwrap();
            edge.publish(topic, &payload.replace('⏎', "\n")).await;
        }
        edge
    }

    /// Publishes a message, and asserts that it is acknowledged without an error.
    async fn publish(&mut self, topic: &str, payload: &str) {
        self.mqtt.publish(topic, 1, payload).await;
        let packet = self.mqtt.next().await;
        assert!(matches!(packet, Some(MqttPacket::PubAck3(_))), "{topic} {payload}: {packet:?}");
    }

    /// The value at `pointer` in the response to a GET by the administrator. `@SERIAL@` in the path stands for the id
    /// of the device with that serial.
    async fn get_field(&self, path: &str, pointer: &str) -> Value {
        let mut parts = path.split('@');
        let mut path = parts.next().unwrap().to_owned();
        while let Some(serial) = parts.next() {
            path += &self.device_id(serial).await;
            path += parts.next().unwrap();
        }
        let response = self.gateway.get(&path).await.expect(200).json();
        response.pointer(pointer).unwrap_or_else(|| panic!("{path} has no {pointer}: {response}")).clone()
    }

    async fn device_id(&self, serial: &str) -> String {
        let identity = self.gateway.get(&format!("/identity/externalIds/c8y_Serial/{serial}")).await.expect(200).json();
        identity["managedObject"]["id"].as_str().unwrap().to_owned()
    }

    /// Creates an operation, which the device receives as a row and as JSON. Returns the row and the operation's id.
    async fn create_operation(&mut self, serial: &str, fragment: &str, value: Value) -> (String, Value) {
        let operation = json!({"deviceId": self.device_id(serial).await, fragment: value});
        self.gateway.post("/devicecontrol/operations", &operation).await.expect(201);
        let (mut row, mut notification) = (None, None);
        while row.is_none() || notification.is_none() {
            let message = self.mqtt.message().await;
            self.mqtt.acknowledge(&message).await;
            match &*message.topic_name {
                "s/ds" => row = Some(String::from_utf8(message.payload).unwrap()),
                "devicecontrol/notifications" => notification = serde_json::from_slice::<Value>(&message.payload).ok(),
                other => panic!("{other}"),
            }
        }
        let notification = notification.unwrap();
        assert_eq!(notification["externalSource"], json!({"externalId": serial, "type": "c8y_Serial"}));
        (row.unwrap(), notification["id"].clone())
    }

    /// The status of an operation, and its value at `pointer`.
    async fn outcome(&self, id: &Value, pointer: &str) -> [Value; 2] {
        let path = format!("/devicecontrol/operations/{}", id.as_str().unwrap());
        [self.get_field(&path, "/status").await, self.get_field(&path, pointer).await]
    }
}

#[tokio::test]
async fn mapper_publications_are_stored() {
    let edge = ThinEdgeDevice::start().await;
    let (object, child) = ("/inventory/managedObjects/@edge1@", "/inventory/managedObjects/@edge1:device:child1@");
    for (path, pointer, expected) in [
        (object, "/name", json!("edge1")),
        (object, "/type", json!("thin-edge.io")),
        (object, "/c8y_Agent/name", json!("thin-edge.io")),
        (object, "/c8y_SupportedOperations/3", json!("c8y_SoftwareUpdate")),
        (object, "/c8y_SupportedLogs", json!(["software-management", "dmesg"])),
        (object, "/c8y_SupportedSoftwareTypes", json!(["apt"])),
        (object, "/c8y_RequiredAvailability/responseInterval", json!(60)),
        (object, "/c8y_SoftwareList/0", json!({"name": "jq", "version": "", "softwareType": "apt", "url": ""})),
        (object, "/c8y_SoftwareList/2/name", json!("mosquitto")),
        ("/inventory/managedObjects/@edge1@/childDevices", "/references/0/managedObject/name", json!("Child 1")),
        ("/inventory/managedObjects/@edge1@/childAdditions", "/references/0/managedObject/status", json!("up")),
        (child, "/type", json!("RaspberryPi")),
        (child, "/childDevices/references/0/managedObject/name", json!("edge1:device:child2")),
        ("/inventory/managedObjects/@edge1:device:child2:service:collectd@", "/status", json!("up,down")),
        ("/measurement/measurements?source=@edge1@", "/measurements/0/temperature/temperature/value", json!(23.0)),
        ("/measurement/measurements?source=@edge1:device:child1@", "/measurements/0/type", json!("environment")),
        ("/event/events?source=@edge1@", "/events/0/text", json!("Someone \"clicked\"")),
        ("/event/events?source=@edge1:device:child2:service:collectd@", "/events/0/type", json!("boot_event")),
        ("/alarm/alarms?source=@edge1@&type=temperature_alarm", "/alarms/0/status", json!("CLEARED")),
        (
            "/alarm/alarms?source=@edge1@&type=custom_alarm",
            "/alarms/0/customFragment/nested/value",
            json!("extra info"),
        ),
        ("/alarm/alarms?source=@edge1:device:child1@", "/alarms/0/text", json!("Pressure, high")),
    ] {
        assert_eq!(edge.get_field(path, pointer).await, expected, "{path} {pointer}");
    }
}

#[tokio::test]
async fn operations_complete() {
    let mut edge = ThinEdgeDevice::start().await;
    // Update operations by id.
    for (serial, topic) in [("edge1", "s/us"), ("edge1:device:child1", "s/us/edge1:device:child1")] {
        let (row, id) = edge.create_operation(serial, "c8y_Restart", json!({})).await;
        assert_eq!(row, format!("510,{serial}"));
        edge.publish(topic, &format!("504,{}", id.as_str().unwrap())).await;
        assert_eq!(edge.outcome(&id, "/status").await[0], "EXECUTING");
        edge.publish(topic, &format!("506,{}", id.as_str().unwrap())).await;
        assert_eq!(edge.outcome(&id, "/status").await[0], "SUCCESSFUL");
    }

    // Update operations by fragment.
    let (row, id) = edge.create_operation("edge1", "c8y_Command", json!({"text": "echo \"a\""})).await;
    assert_eq!(row, r#"511,edge1,"echo \"a\"""#);
    edge.publish("s/us", "501,c8y_Command").await;
    edge.publish("s/us", "503,c8y_Command,\"\"\"a\"\"\n\"").await;
    assert_eq!(edge.outcome(&id, "/c8y_Command/result").await, ["SUCCESSFUL", "\"a\"\n"]);

    let mut software = json!([{"name": "jq", "version": "1.7", "url": "u", "action": "install"}]);
    let (row, id) = edge.create_operation("edge1", "c8y_SoftwareUpdate", software.clone()).await;
    assert_eq!(row, "528,edge1,jq,1.7,u,install");
    edge.publish("s/us", "501,c8y_SoftwareUpdate").await;
    edge.publish("s/us", "502,c8y_SoftwareUpdate,\"Partial failure: jq, nothing else\"").await;
    assert_eq!(edge.outcome(&id, "/failureReason").await, ["FAILED", "Partial failure: jq, nothing else"]);
    software[0]["softwareType"] = json!("apt");
    let (row, id) = edge.create_operation("edge1", "c8y_SoftwareUpdate", software).await;
    assert_eq!(row, "529,edge1,jq,1.7,apt,u,install");
    edge.publish("s/us", "501,c8y_SoftwareUpdate").await;
    edge.publish("s/us", "140,jq,1.7,apt,").await;
    edge.publish("s/us", "503,c8y_SoftwareUpdate").await;
    assert_eq!(edge.outcome(&id, "/status").await[0], "SUCCESSFUL");
    assert_eq!(edge.get_field("/inventory/managedObjects/@edge1@", "/c8y_SoftwareList/0/version").await, "1.7");

    // Operations after which the device reports its new state.
    let firmware = json!({"name": "f", "version": "2", "url": "u"});
    for (fragment, value, expected, report, pointer, stored) in [
        ("c8y_Firmware", firmware.clone(), "515,edge1,f,2,u", "115,f,2,u", "/c8y_Firmware/version", json!("2")),
        (
            "c8y_DownloadConfigFile",
            json!({"type": "tedge.toml", "url": "u"}),
            "524,edge1,u,tedge.toml",
            "120,tedge.toml,u,tedge.toml",
            "/c8y_Configuration_tedge.toml/url",
            json!("u"),
        ),
        (
            "c8y_DeviceProfile",
            json!({"firmware": firmware}),
            "527,edge1,$FW,f,2,u,false,",
            "121,true",
            "/c8y_Profile",
            json!({"profileExecuted": true}),
        ),
    ] {
        let (row, id) = edge.create_operation("edge1", fragment, value).await;
        assert_eq!(row, expected);
        for row in [&format!("501,{fragment}"), report, &format!("503,{fragment}")] {
            edge.publish("s/us", row).await;
        }
        assert_eq!(edge.outcome(&id, "/status").await[0], "SUCCESSFUL");
        assert_eq!(edge.get_field("/inventory/managedObjects/@edge1@", pointer).await, stored);
    }
}

#[tokio::test]
async fn log_file_is_uploaded_with_a_token() {
    let mut edge = ThinEdgeDevice::start().await;
    let request = json!({
        "logFile": "dmesg", "dateFrom": "2026-11-28T16:33:50+0100", "dateTo": "2026-11-29T16:33:50+0100", "searchText": "",
        "maximumLines": 1000,
    });
    let (row, id) = edge.create_operation("edge1", "c8y_LogfileRequest", request).await;
    assert_eq!(row, "522,edge1,dmesg,2026-11-28T16:33:50+0100,2026-11-29T16:33:50+0100,,1000");
    edge.publish("s/us", "501,c8y_LogfileRequest").await;
    edge.mqtt.publish("s/uat", 0, "").await;
    let message = edge.mqtt.message().await;
    edge.mqtt.acknowledge(&message).await;
    let row = String::from_utf8(message.payload).unwrap();
    let bearer = format!("Bearer {}", row.strip_prefix("71,").unwrap());
    let call = |method: &str, path: &str| {
        let call = edge.gateway.call(method, path).anonymous();
        call.header("Authorization", &bearer).header("Accept", "application/json")
    };

    let identity = call("GET", "/identity/externalIds/c8y_Serial/edge1").await.expect(200).json();
    let event =
        json!({"source": {"id": identity["managedObject"]["id"]}, "type": "dmesg", "text": "dmesg", "time": TIME});
    let event = call("POST", "/event/events").json(&event).await.expect(201).json();
    let path = format!("/event/events/{}/binaries", event["id"].as_str().unwrap());
    let form = "--b\r\nContent-Disposition: form-data; name=\"file\"; filename=\"edge1_dmesg\"\r\nContent-Type: text/plain\r\n\r\n\
                it booted\r\n--b--\r\n";
    call("POST", &path).body("multipart/form-data; boundary=b", form).await.expect(201);
    let url = format!("http://{}{path}", edge.gateway.addr);
    edge.publish("s/us", &format!("503,c8y_LogfileRequest,{url}")).await;
    assert_eq!(edge.outcome(&id, "/c8y_LogfileRequest/file").await, [json!("SUCCESSFUL"), json!(url)]);
    assert_eq!(edge.gateway.get(&path).await.expect(200).text(), "it booted");
}
