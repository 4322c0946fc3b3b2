//! Each static template: the notifications that it causes, and what the REST API returns afterwards.

use super::*;
use crate::harness::{DeviceObserver, Frame, alarm, tenant_subscription};

const DEVICE_UPDATED: &str = "managedobjects UPDATE";
const MEASUREMENT_CREATED: &str = "measurements CREATE";
const EVENT_CREATED: &str = "events CREATE";

/// A device, and a consumer of all its notifications.
struct TemplateFixture {
    gateway: Gateway,
    device: Device,
    observer: DeviceObserver,
}

impl TemplateFixture {
    async fn new() -> Self {
        let gateway = set_up_device_user(Gateway::start().await).await;
        let device = Device::connect(&gateway).await;
        let observer = DeviceObserver::new(&gateway, &device.id).await;
        Self { gateway, device, observer }
    }

    /// Publishes a row, and asserts that it gets no reply and causes these notifications.
    async fn send(&mut self, row: &str, notifications: &[&str]) -> Vec<Frame> {
        assert_eq!(self.device.publish("s/us", row).await, [""; 0], "{row}");
        let frames = self.observer.drain(&self.gateway).await;
        assert_eq!(frames.iter().map(Frame::api_and_action).collect::<Vec<_>>(), notifications, "{row}");
        frames
    }

    /// Like [`Self::send`], and also asserts the value at `pointer` in a notification and in its stored object. That
    /// notification is the first one that is not a device update, or else the first of all.
    async fn check(&mut self, row: &str, notifications: &[&str], pointer: &str, expected: Value) {
        let first = self
            .send(row, notifications)
            .await
            .remove(notifications.iter().position(|summary| *summary != DEVICE_UPDATED).unwrap_or(0));
        let expected = Some(&expected).filter(|expected| !expected.is_null());
        assert_eq!(first.json().pointer(pointer), expected, "{row}: {first:?}");
        let stored = self.gateway.get(&first.path()).await.expect(200).json();
        assert_eq!(stored.pointer(pointer), expected, "{row}: {stored}");
    }

    /// Creates an operation, and returns its id and the row that the device receives.
    async fn create_operation(&mut self, mut operation: Value) -> (String, String) {
        operation["deviceId"] = json!(self.device.id);
        let created = self.gateway.post("/devicecontrol/operations", &operation).await.expect(201).json();
        self.observer.drain(&self.gateway).await;
        let row = String::from_utf8(self.device.mqtt.message().await.payload).unwrap();
        (created["id"].as_str().unwrap().to_owned(), row)
    }
}

#[tokio::test]
async fn inventory_templates_update_the_device() {
    let mut fixture = TemplateFixture::new().await;
    for (row, pointer, expected) in [
        ("104,up", "/status", json!("up")),
        ("110,1234,m,1.2", "/c8y_Hardware", json!({"serialNumber": "1234", "model": "m", "revision": "1.2"})),
        ("111,1,2,3,4,5,6,7", "/c8y_Mobile/cellId", json!("7")),
        ("112,50.5,6.4,67,5", "/c8y_Position", json!({"lat": 50.5, "lng": 6.4, "alt": 67, "accuracy": 5})),
        ("113,\"a=1\nb=2\"", "/c8y_Configuration/config", json!("a=1\nb=2")),
        ("114,c8y_Restart,c8y_Command", "/c8y_SupportedOperations", json!(["c8y_Restart", "c8y_Command"])),
        ("115,f,1.0,u", "/c8y_Firmware/version", json!("1.0")),
        ("116,a,1,u,b,2,", "/c8y_SoftwareList/1", json!({"name": "b", "version": "2", "url": ""})),
        ("118,syslog", "/c8y_SupportedLogs", json!(["syslog"])),
        ("119,modbus", "/c8y_SupportedConfigurations", json!(["modbus"])),
        ("120,t,http://u,n", "/c8y_Configuration_t/name", json!("n")),
        ("121,true,15", "/c8y_Profile", json!({"profileId": "15", "profileExecuted": true})),
        ("122,a,1,,m", "/c8y_Agent/maintainer", json!("m")),
        ("140,a,1,apt,u", "/c8y_SoftwareList/0/softwareType", json!("apt")),
        ("141,b,2,apt,u", "/c8y_SoftwareList/1/name", json!("b")),
        ("142,a,1", "/c8y_SoftwareList/0/name", json!("b")),
        ("143,apt", "/c8y_SupportedSoftwareTypes", json!(["apt"])),
        ("150,ssh", "/c8y_RemoteAccessSupportedProtocols", json!(["SSH"])),
        ("107,c8y_Hardware", "/c8y_Hardware", Value::Null),
        ("117,60", "/c8y_RequiredAvailability/responseInterval", json!(60)),
    ] {
        fixture.check(row, &[DEVICE_UPDATED], pointer, expected).await;
    }
    // A heartbeat changes nothing, and row 117 does not overwrite an existing interval.
    fixture.send("125\n117,5", &[]).await;
    let object =
        fixture.gateway.get(&format!("/inventory/managedObjects/{}", fixture.device.id)).await.expect(200).json();
    assert_eq!(object["c8y_RequiredAvailability"]["responseInterval"], 60);
}

#[tokio::test]
async fn templates_create_measurements_alarms_and_events() {
    let mut fixture = TemplateFixture::new().await;
    let (raised, updated) = (&[DEVICE_UPDATED, "alarms CREATE"][..], &[DEVICE_UPDATED, "alarms UPDATE"][..]);
    let setting = "408,,,true,c8y_Relay.left,BOOLEAN,true";
    for (row, notifications, pointer, expected) in [
        ("200,f,s,21.50,C", &[MEASUREMENT_CREATED][..], "/f/s", json!({"value": 21.5, "unit": "C"})),
        ("201,t,,f,a,1,kWh,g,b,2", &[MEASUREMENT_CREATED], "/g/b/value", json!(2)),
        ("210,-90,23", &[MEASUREMENT_CREATED], "/c8y_SignalStrength/ber/value", json!(23)),
        (
            "211,25\n211,26",
            &[MEASUREMENT_CREATED, MEASUREMENT_CREATED],
            "/c8y_TemperatureMeasurement/T/value",
            json!(25),
        ),
        ("212,95", &[MEASUREMENT_CREATED], "/c8y_Battery/level/value", json!(95)),
        ("301,a", raised, "/severity", json!("CRITICAL")),
        ("302,b,x", raised, "/text", json!("x")),
        ("303,c", raised, "/severity", json!("MINOR")),
        ("304,d,,2013-06-22T17:03:14.000+02:00", raised, "/time", json!("2013-06-22T17:03:14.000+02:00")),
        ("305,a,MINOR", updated, "/severity", json!("MINOR")),
        ("306,a", updated, "/status", json!("CLEARED")),
        ("400,t,\"a, b\"", &[EVENT_CREATED], "/text", json!("a, b")),
        ("401,51.5,6.5", &[EVENT_CREATED], "/c8y_Position", json!({"lat": 51.5, "lng": 6.5})),
        ("402,1.5,2.5", &[EVENT_CREATED, DEVICE_UPDATED], "/c8y_Position", json!({"lat": 1.5, "lng": 2.5})),
        (setting, &[EVENT_CREATED, DEVICE_UPDATED], "/c8y_Relay/left", json!(true)),
        ("407,c8y_ParameterUpdate,c8y_Relay", &["events UPDATE"], "/c8y_Relay", Value::Null),
    ] {
        fixture.check(row, notifications, pointer, expected).await;
    }
    // The row asks to store only changes, and the value is unchanged.
    fixture.send(setting, &[]).await;
    let object =
        fixture.gateway.get(&format!("/inventory/managedObjects/{}", fixture.device.id)).await.expect(200).json();
    assert_eq!((&object["c8y_Position"]["lat"], &object["c8y_Relay"]["left"]), (&json!(1.5), &json!(true)));

    let mut alarm = alarm(&fixture.device.id, "e", "MAJOR");
    alarm["detail"] = json!({});
    fixture.gateway.post("/alarm/alarms", &alarm).await.expect(201);
    fixture.observer.drain(&fixture.gateway).await;
    fixture.check("307,e,detail", &["alarms UPDATE"], "/detail", Value::Null).await;
}

#[tokio::test]
async fn templates_update_the_status_of_operations() {
    let mut fixture = TemplateFixture::new().await;
    for (begin, end, pointer, expected) in [
        ("501,c8y_Command", "502,c8y_Command,gone", "/failureReason", "gone"),
        ("501,c8y_Command", "503,c8y_Command,done", "/c8y_Command/result", "done"),
        ("504,@", "505,@,gone", "/status", "FAILED"),
        ("504,@", "506,@", "/status", "SUCCESSFUL"),
        ("504,@", "507", "/status", "FAILED"),
    ] {
        let (id, _) = fixture.create_operation(json!({"c8y_Command": {"text": "ls"}})).await;
        fixture.check(&begin.replace('@', &id), &["operations UPDATE"], "/status", json!("EXECUTING")).await;
        fixture.check(&end.replace('@', &id), &["operations UPDATE"], pointer, json!(expected)).await;
    }
}

#[tokio::test]
async fn operations_reach_the_device_as_rows() {
    let mut fixture = TemplateFixture::new().await;
    let software =
        json!([{"name": "a", "version": "1", "url": "u", "action": "install"}, {"name": "b", "action": "delete"}]);
    let typed = json!([{"name": "a", "version": "1", "softwareType": "apt", "url": "u", "action": "install"}]);
    let firmware = json!({"name": "f", "version": "1.0", "url": "u"});
    let patch = json!({"name": "f", "version": "1.1", "url": "u", "isPatch": true, "dependency": "1.0"});
    let configuration = json!([{"name": "n", "type": "t", "url": "c"}]);
    let log = json!({"logFile": "l", "dateFrom": "f", "dateTo": "t", "searchText": "", "maximumLines": 1000});
    let remote = json!({"hostname": "10.0.0.67", "port": 22, "connectionKey": "k"});
    // An operation without a template sends no row. If it did, that row would arrive before the next expected one.
    let custom = json!({"deviceId": fixture.device.id, "my_Operation": {}});
    fixture.gateway.post("/devicecontrol/operations", &custom).await.expect(201);
    for (fragment, value, expected) in [
        ("c8y_Restart", json!({}), "510,dev1"),
        ("c8y_Command", json!({"text": "echo \"a\"\necho \"b, c\""}), "511,dev1,\"echo \\\"a\\\"\necho \\\"b, c\\\"\""),
        ("c8y_Configuration", json!({"config": "a=1\nb=2"}), "513,dev1,\"a=1\nb=2\""),
        ("c8y_Firmware", firmware.clone(), "515,dev1,f,1.0,u"),
        ("c8y_Firmware", patch, "525,dev1,f,1.1,u,1.0"),
        ("c8y_SoftwareList", json!([{"name": "a", "version": "1", "url": "u"}, {"name": "b"}]), "516,dev1,a,1,u,b,,"),
        ("c8y_MeasurementRequestOperation", json!({"requestName": "LOGA"}), "517,dev1,LOGA"),
        ("c8y_Relay", json!({"relayState": "OPEN"}), "518,dev1,OPEN"),
        ("c8y_RelayArray", json!(["OPEN", "CLOSED"]), "519,dev1,OPEN,CLOSED"),
        ("c8y_UploadConfigFile", json!({}), "520,dev1"),
        ("c8y_DownloadConfigFile", json!({"url": "u"}), "521,dev1,u"),
        ("c8y_LogfileRequest", log, "522,dev1,l,f,t,,1000"),
        ("c8y_CommunicationMode", json!({"mode": "SMS"}), "523,dev1,SMS"),
        ("c8y_DownloadConfigFile", json!({"url": "u", "type": "t"}), "524,dev1,u,t"),
        ("c8y_UploadConfigFile", json!({"type": "t"}), "526,dev1,t"),
        (
            "c8y_DeviceProfile",
            json!({"firmware": firmware.clone(), "software": software.clone(), "configuration": configuration}),
            "527,dev1,$FW,f,1.0,u,false,,$SW,a,1,u,install,b,,,delete,$CONF,c,t",
        ),
        ("c8y_DeviceProfile", json!({"software": typed}), "527,dev1,$SW,a,1,u,install\n531,dev1,$SW,a,1,apt,u,install"),
        ("c8y_SoftwareUpdate", software, "528,dev1,a,1,u,install,b,,,delete"),
        ("c8y_SoftwareUpdate", typed.clone(), "529,dev1,a,1,apt,u,install"),
        ("c8y_RemoteAccessConnect", remote, "530,dev1,10.0.0.67,22,k"),
    ] {
        assert_eq!(fixture.create_operation(json!({fragment: value})).await.1, expected);
    }
    let parameters = json!({"c8y_ParameterUpdate": {}, "c8y_ParameterUpdate_P": {}, "P": {"on": true}});
    assert_eq!(fixture.create_operation(parameters).await.1, "532,dev1,P.on,b,true");
}

#[tokio::test]
async fn templates_create_children_and_services_and_answer_queries() {
    let TemplateFixture { gateway, mut device, .. } = TemplateFixture::new().await;
    gateway.subscribe(&tenant_subscription("new", &["managedobjects"])).await;
    let mut consumer = gateway.consumer("new", "me").await;
    for (rows, collection, field, expected, is_new) in [
        ("101,c1,child,t", "childDevices", "name", "child", true),
        ("102,s1,systemd,db,up", "childAdditions", "serviceType", "systemd", true),
        ("101,c1\n102,s1,systemd,db,down", "childAdditions", "status", "down", false),
    ] {
        assert_eq!(device.publish("s/us", rows).await, [""; 0], "{rows}");
        let path = format!("/inventory/managedObjects/{}/{collection}", device.id);
        let listed = gateway.get(&path).await.expect(200).json();
        assert_eq!(listed["references"][0]["managedObject"][field], expected, "{rows}");
        if is_new {
            assert_eq!(consumer.receive().await.json()[field], expected, "{rows}");
        }
    }
    let mut other = MqttClient::connect(gateway.listener_addr("mqtt"), "dev2", USER, PASSWORD).await.unwrap();
    other.publish("s/us", 0, "100,pump,t").await;
    assert_eq!(consumer.receive().await.json()["name"], "pump");
    assert_eq!(
        device.publish("s/us", "105\n100").await,
        ["s/ds: 106,c1", "s/e: 41,100,Device already existing (row 2)"]
    );
    let version = format!("s/ds: 601,{}", env!("CARGO_PKG_VERSION"));
    assert_eq!(device.publish("s/us", "600").await, [version]);
    device.mqtt.publish("s/us", 0, "123").await;
    assert_eq!(device.mqtt.message().await.payload, format!("124,{}", device.id).into_bytes());
    let templates = device.publish("s/us", "602").await.remove(0);
    assert!(templates.starts_with("s/ds: 603,100,101,") && templates.contains(",532,"), "{templates}");
    // Custom template collections do not exist.
    assert_eq!(device.mqtt.subscribe("s/dt", 0).await, 0);
    device.mqtt.publish("s/ut/mine", 0, "").await;
    assert_eq!(device.mqtt.message().await.payload, b"41,mine");

    // Rows sent to a child's topic apply to the child.
    device.publish("s/us/c1", "400,t,of the child").await;
    let identity = gateway.get("/identity/externalIds/c8y_Serial/c1").await.expect(200).json();
    let path = format!("/event/events?source={}", identity["managedObject"]["id"].as_str().unwrap());
    assert_eq!(gateway.get(&path).await.expect(200).json()["events"][0]["text"], "of the child");
}
