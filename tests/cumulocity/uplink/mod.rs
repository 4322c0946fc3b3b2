//! The Cumulocity uplink (`docs/compatibility/cumulocity/uplink.md`). A second gateway plays the cloud tenant.

mod roles;
mod tenants;

use serde_json::{Value, json};

use crate::harness::{
    Gateway, MqttClient, PASSWORD, USER, alarm, event, eventually, measurement, operation, tenant_subscription,
    value_of,
};

pub(crate) const FAULT: &str = "TIDEGATE_FAULT";
pub(crate) const OPERATIONS: &str = "/devicecontrol/operations";
const OBJECTS: &str = "/inventory/managedObjects";
const MEASUREMENTS: &str = "/measurement/measurements";
const EVENTS: &str = "/event/events";
const ALARMS: &str = "/alarm/alarms";
/// The roles that the documentation asks for.
const ROLES: &str = "ROLE_INVENTORY_READ,ROLE_INVENTORY_ADMIN,ROLE_IDENTITY_READ,ROLE_IDENTITY_ADMIN,\
    ROLE_MEASUREMENT_ADMIN,ROLE_EVENT_ADMIN,ROLE_ALARM_ADMIN,ROLE_DEVICE_CONTROL_READ,ROLE_DEVICE_CONTROL_ADMIN";
/// The cloud refuses bodies that are larger, or more deeply nested.
const CLOUD_LIMITS: &str = "[limits]\nbody_bytes = 4096\njson_depth = 8";
const GATEWAY_CONFIG: &str =
    "[push]\nallowed_networks = '127.0.0.0/8'\nretry_seconds = 1\n[backlog]\nquota_bytes = 268435456";

/// A gateway with an uplink, and its cloud.
pub(crate) struct Site {
    pub(crate) gateway: Gateway,
    pub(crate) cloud: Gateway,
    /// The path of the push consumer.
    pub(crate) output: String,
    /// The local ids of the devices.
    pub(crate) devices: Vec<String>,
}

impl Site {
    /// Creates the devices, each with the id of an unrelated device in the cloud, and then the uplink for `apis`.
    pub(crate) async fn start(names: &[&str], apis: &[&str], password: &str) -> Self {
        let (gateway, cloud) = tokio::join!(Gateway::with_config(GATEWAY_CONFIG), Gateway::with_config(CLOUD_LIMITS));
        let mut devices = Vec::new();
        for name in names {
            devices.push(create_device(&gateway, name, "c8y_Serial").await);
            assert_eq!(devices.last(), Some(&create_device(&cloud, name, "c8y_Serial").await), "the ids must collide");
        }
        cloud.add_user("edge", "box1", ROLES).await;
        let mut subscription = tenant_subscription("Cloud", apis);
        if apis.contains(&"managedobjects") {
            subscription["tidegate"] = json!({"inventoryUpdates": true});
        }
        gateway.subscribe(&subscription).await;
        let consumer =
            json!({"subscription": "Cloud", "subscriber": "uplink", "push": target(&cloud, "box1", password)});
        let id = create(&gateway, "/tidegate/v1/consumers", &consumer).await;
        Self { gateway, cloud, output: format!("/tidegate/v1/consumers/{id}"), devices }
    }

    pub(crate) async fn drain(&self) {
        self.gateway.wait_for_backlog("Cloud", "uplink", 0).await;
    }

    /// The cloud's id for a serial number.
    pub(crate) async fn cloud_id(&self, external_id: &str) -> String {
        let binding = self.cloud.get(&format!("/identity/externalIds/c8y_Serial/{external_id}")).await;
        text(&binding.expect(200).json()["managedObject"]["id"])
    }

    /// Waits until an operation in the cloud has this status, and returns it.
    pub(crate) async fn wait_for_status(&self, id: &str, status: &str) -> Value {
        eventually(&format!("operation {id} is {status} in the cloud"), async || {
            Some(read(&self.cloud, OPERATIONS, id).await).filter(|operation| operation["status"] == status)
        })
        .await
    }

    /// Waits until the gateway has this many operations for a device, and returns them.
    pub(crate) async fn local_operations(&self, device: &str, count: usize) -> Vec<Value> {
        let query = format!("{OPERATIONS}?deviceId={device}");
        let enough = async || Some(list(&self.gateway, &query).await).filter(|found| found.len() >= count);
        let operations = eventually("the operations have come down", enough).await;
        assert_eq!(operations.len(), count, "{operations:?}");
        operations
    }

    async fn edit(&self, gateway_id: &str, paused: bool) {
        let edit = json!({"push": target(&self.cloud, gateway_id, PASSWORD), "paused": paused});
        self.gateway.put(&self.output, &edit).await.expect(200);
    }

    async fn test_output(&self) -> Value {
        self.gateway.call("POST", &format!("{}/test", self.output)).await.expect(200).json()
    }

    async fn children(&self, agent: &str) -> Vec<String> {
        let agent = read(&self.cloud, OBJECTS, &self.cloud_id(agent).await).await;
        let references = agent["childDevices"]["references"].as_array().unwrap();
        references.iter().map(|reference| text(&reference["managedObject"]["id"])).collect()
    }

    /// The values of a device's measurements in the cloud, ascending.
    async fn values(&self, device: &str) -> Vec<u64> {
        let measurements = list(&self.cloud, &format!("{MEASUREMENTS}?source={device}")).await;
        let mut values: Vec<_> = measurements.iter().map(value_of).collect();
        values.sort_unstable();
        values
    }

    /// Starts the gateway so that it kills itself at a fault point.
    async fn start_with_fault(&mut self, point: &str) {
        self.gateway.set_env(FAULT, &format!("kill-at:{point}"));
        self.gateway.start_process().await;
    }

    pub(crate) async fn wait_for_kill(&mut self) {
        let (code, stderr) = self.gateway.wait_for_failure().await;
        assert_eq!(code, None, "{stderr}");
        self.gateway.set_env(FAULT, "");
    }
}

fn target(cloud: &Gateway, gateway_id: &str, password: &str) -> Value {
    json!({
        "uri": format!("http://{}", cloud.addr), "format": "cumulocity", "gatewayId": gateway_id,
        "user": "edge/box1", "password": password, "operationPollSeconds": 1,
    })
}

pub(crate) fn text(value: &Value) -> String {
    value.as_str().unwrap_or_else(|| panic!("{value} is not a string")).to_owned()
}

/// Creates an object and returns its id.
pub(crate) async fn create(gateway: &Gateway, path: &str, body: &Value) -> String {
    text(&gateway.post(path, body).await.expect(201).json()["id"])
}

pub(crate) async fn update(gateway: &Gateway, path: &str, id: &str, patch: Value) {
    gateway.put(&format!("{path}/{id}"), &patch).await.expect(200);
}

async fn read(gateway: &Gateway, path: &str, id: &str) -> Value {
    gateway.get(&format!("{path}/{id}")).await.expect(200).json()
}

/// The objects that match a query, in order of creation.
async fn list(gateway: &Gateway, query: &str) -> Vec<Value> {
    let page = gateway.get(&format!("{query}&pageSize=2000")).await.expect(200).json();
    let mut objects = page.as_object().unwrap().values().find_map(Value::as_array).unwrap().clone();
    objects.sort_by_key(|object| text(&object["id"]).parse::<u64>().unwrap());
    objects
}

/// Creates a device as an input does: it is its own agent.
async fn create_device(gateway: &Gateway, name: &str, id_type: &str) -> String {
    let device = json!({
        "name": name, "type": "plant", "c8y_IsDevice": {}, "com_cumulocity_model_Agent": {},
        "c8y_Hardware": {"model": "P1"}, "externalIds": [{"type": id_type, "externalId": name}],
    });
    create(gateway, OBJECTS, &device).await
}

/// Some fields of each object, for comparisons.
fn pick(objects: &[Value], names: &[&str]) -> Value {
    objects.iter().map(|object| names.iter().map(|name| object[name].clone()).collect::<Value>()).collect()
}

#[tokio::test]
async fn data_reaches_the_right_device_and_refused_items_become_dead_letters() {
    let apis = ["measurements", "events", "alarms", "managedobjects", "operations"];
    let site = Site::start(&["pump", "a/b c"], &apis, "not the password").await;
    let (Site { gateway, cloud, .. }, pump) = (&site, &site.devices[0]);

    // A wrong password blocks the output, and loses nothing.
    let sent = gateway.measure(pump, "t", 1).await;
    let output = eventually("both directions have failed", async || {
        let output = gateway.get(&site.output).await.expect(200).json();
        (output["lastError"].is_string() && output["operationsError"].is_string()).then_some(output)
    })
    .await;
    assert!(text(&output["lastError"]).contains("401") && text(&output["operationsError"]).contains("401"), "{output}");
    assert!(output["deadLetters"]["count"] == 0 && !output.to_string().contains("not the password"), "{output}");
    assert_eq!(site.test_output().await["delivered"], false);
    site.edit("box1", true).await;
    assert_eq!(site.test_output().await["delivered"], true);
    assert!(site.children("box1").await.is_empty());

    // These messages wait while the output is paused.
    gateway.measure(&site.devices[1], "t", 2).await;
    let mut too_deep = measurement(pump, "t", 3);
    too_deep["nested"] = json!([[[[[[[[[1]]]]]]]]]);
    gateway.post_measurement(&too_deep).await.expect(201);
    gateway.measure(pump, "t", 4).await;
    let mut door = event(pump, "door", "Open");
    door["old"] = json!({});
    let door = create(gateway, EVENTS, &door).await;
    update(gateway, EVENTS, &door, json!({"text": "Closed", "old": null, "new": {"n": 1}})).await;
    let heat = create(gateway, ALARMS, &alarm(pump, "heat", "MINOR")).await;
    create(gateway, ALARMS, &alarm(pump, "heat", "MINOR")).await;
    update(gateway, ALARMS, &heat, json!({"status": "ACKNOWLEDGED", "severity": "MAJOR", "text": "Hotter"})).await;
    let leak = create(gateway, ALARMS, &alarm(pump, "leak", "MINOR")).await;
    update(gateway, OBJECTS, pump, json!({"name": "Pump 1", "c8y_Hardware": null, "c8y_Position": {"lat": 5}})).await;
    create(gateway, OPERATIONS, &operation(pump)).await;
    create(gateway, OBJECTS, &json!({"name": "Hall", "c8y_IsDeviceGroup": {}})).await;
    let (nameless, deleted) = (gateway.device("nameless").await, create_device(gateway, "deleted", "c8y_Serial").await);
    let twin = create_device(gateway, "pump", "imei").await;
    for (device, value) in [(&nameless, 5), (&deleted, 6), (&twin, 7)] {
        gateway.measure(device, "t", value).await;
    }
    gateway.delete(&format!("{OBJECTS}/{deleted}")).await.expect(204);
    site.edit("box1", false).await;
    site.drain().await;

    let (cloud_pump, other) = (site.cloud_id("box1:device:pump").await, site.cloud_id("box1:device:a%2Fb%20c").await);
    assert_eq!((site.values(&cloud_pump).await, site.values(&other).await), (vec![1, 4], vec![2]));
    assert!(site.values(pump).await.is_empty());
    let first = &list(cloud, &format!("{MEASUREMENTS}?source={cloud_pump}")).await[0];
    assert_eq!((&first["time"], &first["tidegate_Uplink"]["gatewayId"]), (&sent["time"], &json!("box1")));
    let device = read(cloud, OBJECTS, &cloud_pump).await;
    let fields = ["name", "type", "owner", "c8y_Position", "c8y_Hardware", "com_cumulocity_model_Agent"];
    assert_eq!(pick(&[device], &fields), json!([["Pump 1", "plant", "box1", {"lat": 5}, null, null]]));
    assert_eq!(read(cloud, OBJECTS, &other).await["c8y_Hardware"]["model"], "P1");
    let events = list(cloud, &format!("{EVENTS}?source={cloud_pump}")).await;
    assert_eq!(pick(&events, &["text", "old", "new"]), json!([["Closed", null, {"n": 1}]]));
    let alarms = async || list(cloud, &format!("{ALARMS}?source={cloud_pump}")).await;
    assert_eq!(
        pick(&alarms().await, &["type", "status", "severity", "text", "count"]),
        json!([["heat", "ACKNOWLEDGED", "MAJOR", "Hotter", 2], ["leak", "ACTIVE", "MINOR", "Too hot", 1]])
    );
    assert!(list(cloud, &format!("{OPERATIONS}?deviceId={cloud_pump}")).await.is_empty());

    // Devices without a usable external id get a generated one. The group is not forwarded.
    let children = site.children("box1").await;
    assert_eq!(children.len(), 5);
    for (child, (name, value)) in children[2..].iter().zip([("nameless", 5), ("deleted", 6), ("pump", 7)]) {
        let ids = cloud.get(&format!("/identity/globalIds/{child}/externalIds")).await.expect(200).json();
        assert!(text(&ids["externalIds"][0]["externalId"]).starts_with("box1:unnamed:"), "{ids}");
        assert_eq!(
            (text(&read(cloud, OBJECTS, child).await["name"]), site.values(child).await),
            (name.into(), vec![value])
        );
    }

    // A change made on the gateway does not reopen an alarm that was cleared in the cloud.
    update(cloud, ALARMS, &text(&alarms().await[1]["id"]), json!({"status": "CLEARED"})).await;
    update(gateway, ALARMS, &leak, json!({"status": "ACKNOWLEDGED"})).await;
    // The cloud refuses the end of the first alarm, so it merges the next one into it.
    update(gateway, ALARMS, &heat, json!({"status": "CLEARED", "log": "x".repeat(5000)})).await;
    let next_heat = create(gateway, ALARMS, &alarm(pump, "heat", "CRITICAL")).await;
    let serial = json!({"type": "c8y_Serial", "externalId": "late"});
    gateway.post(&format!("/identity/globalIds/{nameless}/externalIds"), &serial).await.expect(201);
    gateway.measure(&nameless, "t", 8).await;
    cloud.delete(&format!("{OBJECTS}/{other}")).await.expect(204);
    gateway.measure(&site.devices[1], "t", 9).await;
    site.drain().await;
    assert_eq!(site.values(&site.cloud_id("box1:device:late").await).await, [5, 8]);
    let recreated = site.cloud_id("box1:device:a%2Fb%20c").await;
    assert!(site.values(&recreated).await == [9] && site.children("box1").await.contains(&recreated));

    let letters = gateway.get(&format!("{}/dead-letters", site.output)).await.expect(200).json();
    let [nested, cleared] = &letters["deadLetters"].as_array().unwrap()[..] else { panic!("{letters}") };
    assert!(text(&nested["error"]).contains(MEASUREMENTS) && text(&nested["body"]).contains("nested"), "{nested}");
    assert!(text(&cleared["error"]).contains("413"), "{cleared}");
    // A late retry must not clear the newer alarm.
    let retry = format!("{}/dead-letters/{}/retry", site.output, text(&cleared["messageId"]));
    assert_eq!(gateway.call("POST", &retry).await.expect(200).json()["delivered"], true);
    assert_eq!(pick(&alarms().await, &["status", "severity"]), json!([["ACTIVE", "CRITICAL"], ["CLEARED", "MINOR"]]));

    // With another gateway id, the mappings to the earlier device and its alarms no longer apply.
    site.edit("box2", false).await;
    update(gateway, ALARMS, &next_heat, json!({"status": "CLEARED"})).await;
    site.drain().await;
    let moved = list(cloud, &format!("{ALARMS}?source={}", site.cloud_id("box2:device:pump").await)).await;
    assert_eq!(pick(&moved, &["type", "status"]), json!([["heat", "CLEARED"]]));
    assert_eq!(alarms().await[0]["status"], "ACTIVE");
}

#[tokio::test]
async fn operations_come_down_once_and_their_status_goes_up_across_kills() {
    let mut site = Site::start(&["pump", "valve"], &["measurements"], PASSWORD).await;
    let (pump, valve) = (site.devices[0].clone(), site.devices[1].clone());

    // The gateway is killed between the creation of a device and its link to the agent.
    site.edit("box1", true).await;
    site.gateway.measure(&pump, "t", 1).await;
    site.gateway.measure(&valve, "t", 2).await;
    site.gateway.stop().await;
    site.start_with_fault("uplink-device-found").await;
    let _ = site.gateway.put(&site.output, &json!({"paused": false})).send().await;
    site.wait_for_kill().await;
    site.start_with_fault("uplink-operation-created").await;
    site.drain().await;
    let (cloud_pump, cloud_valve) = (site.cloud_id("box1:device:pump").await, site.cloud_id("box1:device:valve").await);
    assert_eq!(site.children("box1").await, [&*cloud_pump, &*cloud_valve]);

    let restart = create(&site.cloud, OPERATIONS, &operation(&cloud_pump)).await;
    site.wait_for_kill().await;
    site.start_with_fault("uplink-operation-reported").await;
    let mut device = MqttClient::connect(site.gateway.listener_addr("mqtt"), "pump", USER, PASSWORD).await.unwrap();
    device.subscribe("s/ds", 1).await;
    device.publish("s/us", 1, "500").await;
    assert_eq!(device.message().await.payload, b"510,pump");
    device.try_publish("s/us", "501,c8y_Restart").await;
    site.wait_for_kill().await;
    site.wait_for_status(&restart, "EXECUTING").await;
    site.gateway.start_process().await;
    let (Site { gateway, cloud, .. }, local) = (&site, site.local_operations(&pump, 1).await);
    update(gateway, OPERATIONS, &text(&local[0]["id"]), json!({"status": "SUCCESSFUL", "uptime": {"s": 1}})).await;
    assert_eq!(site.wait_for_status(&restart, "SUCCESSFUL").await["uptime"]["s"], 1);
    // An operation that is listed as pending again gets its result, not a second execution.
    update(cloud, OPERATIONS, &restart, json!({"status": "PENDING"})).await;

    let (agent, stranger) = (site.cloud_id("box1").await, cloud.device("stranger").await);
    let link = json!({"managedObject": {"id": stranger}});
    cloud.post(&format!("{OBJECTS}/{agent}/childDevices"), &link).await.expect(201);
    let mut refused = Vec::new();
    for (device, reason) in [(&agent, "gateway itself"), (&stranger, "does not have this device")] {
        refused.push((create(cloud, OPERATIONS, &operation(device)).await, reason));
    }
    // More than one page, and one more than a device may have.
    let mut queued = Vec::new();
    for _ in 0..101 {
        queued.push(create(cloud, OPERATIONS, &operation(&cloud_valve)).await);
    }
    refused.push((queued.pop().unwrap(), "100 unfinished operations"));
    for (id, reason) in refused {
        let failed = site.wait_for_status(&id, "FAILED").await;
        assert!(text(&failed["failureReason"]).contains(reason), "{failed}");
    }
    site.wait_for_status(&restart, "SUCCESSFUL").await;
    site.local_operations(&pump, 1).await;

    // The device fails one operation with results that the cloud refuses, and a user cancels another.
    let local = site.local_operations(&valve, 100).await;
    let failure = json!({"status": "FAILED", "failureReason": "Stuck", "log": "x".repeat(5000)});
    update(gateway, OPERATIONS, &text(&local[0]["id"]), failure).await;
    update(cloud, OPERATIONS, &queued[1], json!({"status": "FAILED", "failureReason": "Cancelled"})).await;
    assert_eq!(site.wait_for_status(&queued[0], "FAILED").await["failureReason"], "Stuck");
    eventually("the cancellation has come down", async || {
        (read(gateway, OPERATIONS, &text(&local[1]["id"])).await["status"] == "FAILED").then_some(())
    })
    .await;
    gateway.delete(&format!("{OPERATIONS}?deviceId={valve}")).await.expect(204);
    assert!(text(&site.wait_for_status(&queued[2], "FAILED").await["failureReason"]).contains("deleted"));
    assert_eq!(read(cloud, OPERATIONS, &queued[1]).await["failureReason"], "Cancelled");

    gateway.delete(&site.output).await.expect(204);
    site.gateway.stop().await;
    let count = sqlx::query_scalar::<_, i64>("SELECT count(*) FROM uplink_mapping");
    assert_eq!(count.fetch_one(&mut site.gateway.database().await).await.unwrap(), 0);
}
