//! The roles of an uplink's user in a central gateway, and of the local user who resumes the uplink.

use super::*;
use crate::devices::inputs::{connect, create_input, publish};
use crate::harness::Mqtt5Client;

/// What the manual recommends for a site's user in a central gateway.
const SMALLEST_ROLE: &str = "ROLE_INVENTORY_CREATE";

/// Connects the device `door`, whose value `open` can be set.
async fn install_door(gateway: &Gateway) -> Mqtt5Client {
    let commands = json!({"open": {"topic": "down/{device}", "on": "ON", "off": "OFF"}});
    let decoder = json!({"plugin": "json", "settings": {"device": "{1}", "commands": commands}});
    create_input(gateway, "doors", &json!({"topic": "up/+", "decoder": decoder})).await;
    let mut door = connect(gateway, "door").await;
    door.subscribe("down/door", 1).await;
    publish(&mut door, "up/door", r#"{"open":false,"t":20}"#).await;
    door
}

#[tokio::test]
async fn smallest_role_carries_everything_and_keeps_sites_apart() {
    let site = Site::start(&["pump"], &["measurements", "events", "alarms", "managedobjects"], PASSWORD).await;
    let (Site { gateway, cloud, output, .. }, pump) = (&site, &site.devices[0]);
    for user in ["north", "south"] {
        cloud.add_user("edge", user, SMALLEST_ROLE).await;
    }
    let mut push = target(cloud, "north", PASSWORD);
    push["user"] = "edge/north".into();
    push["setValues"] = true.into();
    gateway.put(output, &json!({"push": push})).await.expect(200);

    let mut door = install_door(gateway).await;
    gateway.measure(pump, "t", 1).await;
    let local_event = create(gateway, EVENTS, &event(pump, "start", "started")).await;
    update(gateway, EVENTS, &local_event, json!({"text": "running"})).await;
    let local_alarm = create(gateway, ALARMS, &alarm(pump, "hot", "MAJOR")).await;
    update(gateway, ALARMS, &local_alarm, json!({"status": "CLEARED"})).await;
    update(gateway, OBJECTS, pump, json!({"name": "Main pump"})).await;
    site.drain().await;
    let central_pump = site.cloud_id("north:device:pump").await;
    assert_eq!(site.values(&central_pump).await, [1]);
    assert_eq!(pick(&list(cloud, &format!("{EVENTS}?source={central_pump}")).await, &["text"]), json!([["running"]]));
    assert_eq!(pick(&list(cloud, &format!("{ALARMS}?source={central_pump}")).await, &["status"]), json!([["CLEARED"]]));
    assert_eq!(read(cloud, OBJECTS, &central_pump).await["name"], "Main pump");

    // Pausing and resuming an uplink decide whether the central gateway can set values.
    gateway.add_user("edge", "bob", "ROLE_NOTIFICATION_2_ADMIN,ROLE_INVENTORY_READ,ROLE_DEVICE_CONTROL_ADMIN").await;
    let pause = || gateway.put(output, &json!({"paused": true}));
    pause().user("bob", PASSWORD).await.expect_error(403, "ROLE_TIDEGATE_VALUE_SET");
    pause().await.expect(200);
    let central_door = site.cloud_id("north:device:door").await;
    let set_point =
        json!({"deviceId": central_door, "tidegate_SetValue": {"name": "open", "value": true, "timeout": "10m"}});
    let id = create(cloud, OPERATIONS, &set_point).await;
    let resume = || gateway.put(output, &json!({"paused": false}));
    resume().user("bob", PASSWORD).await.expect_error(403, "ROLE_TIDEGATE_VALUE_SET");
    resume().await.expect(200);
    assert_eq!(door.receive().await.payload, b"ON");
    publish(&mut door, "up/door", r#"{"open":true}"#).await;
    site.wait_for_status(&id, "SUCCESSFUL").await;

    // A site file needs the same rights.
    let apply = |paused: bool| {
        let mut uplink = push.clone();
        uplink["subscription"] = "Cloud".into();
        uplink["paused"] = paused.into();
        gateway.put("/tidegate/v1/site", &json!({"outputs": {"uplink": uplink}}))
    };
    apply(true).user("bob", PASSWORD).await.expect_error(403, "ROLE_TIDEGATE_VALUE_SET");
    // A file can resume only an output that a file has paused.
    apply(true).await.expect(200);
    apply(false).user("bob", PASSWORD).await.expect_error(403, "ROLE_TIDEGATE_VALUE_SET");

    // Without the stored ids, the uplink finds its devices again by their external ids.
    for gateway_id in ["other", "north"] {
        push["gatewayId"] = gateway_id.into();
        gateway.put(output, &json!({"push": push, "paused": false})).await.expect(200);
        gateway.measure(pump, "t", 2).await;
        site.drain().await;
    }
    assert_eq!(site.values(&central_pump).await, [1, 2]);
    let status = gateway.get(output).await.expect(200).json();
    assert_eq!((&status["deadLetters"]["count"], status.get("operationsError")), (&json!(0), None), "{status}");

    let object = format!("{OBJECTS}/{central_door}");
    for request in [
        cloud.delete(&object),
        cloud.delete(&format!("/tidegate/v1/devices/id:{central_door}")),
        cloud.delete("/identity/externalIds/c8y_Serial/north:device:door"),
        cloud.delete(&format!("{MEASUREMENTS}?source={central_door}")),
        cloud.get(&object),
        cloud.put(&object, &json!({"owner": "south"})),
        cloud.post(MEASUREMENTS, &measurement(&central_door, "t", 3)),
        cloud.post(ALARMS, &alarm(&central_door, "hot", "MAJOR")),
        cloud.post(OPERATIONS, &set_point),
        cloud.get(&format!("{OPERATIONS}/{id}")),
    ] {
        request.user("south", PASSWORD).await.expect_error(403, "Access is denied");
    }
}
