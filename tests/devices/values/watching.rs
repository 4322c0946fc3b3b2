//! The values of devices in the live stream, and `tidegate device watch`.

use super::*;
use crate::delivery::live_stream::LiveStream;
use crate::harness::{ChildProcess, own_admin};

const LIVE: &str = "/tidegate/v1/live";

#[tokio::test]
async fn every_report_is_shown_however_it_arrives() {
    let gateway = Gateway::shared().await;
    let id = create_device(&gateway, "Knob", SERIAL, "knob").await;
    create_input(&gateway, "z", &json_input("z/+")).await;
    let mut all = LiveStream::open(&gateway, own_admin(), "values=true").await;
    let mut one = LiveStream::open(&gateway, own_admin(), "values=true&device=knob").await;

    publish(&mut connect(&gateway, "d:pump").await, "s/us", "200,flow,flow,21.5,l").await;
    send(&gateway, &id, "battery", 90, 0).await;
    let mut bridge = connect(&gateway, "bridge").await;
    for _ in 0..2 {
        publish(&mut bridge, "z/knob", r#"{"action":"single"}"#).await;
    }
    assert_eq!(all.next().await["values"]["flow"]["value"], 21.5);
    for stream in [&mut all, &mut one] {
        let values = json!({"battery": {"value": 90, "unit": "u", "time": time(0)}});
        assert_eq!(stream.next().await, json!({"type": "values", "id": "knob", "objectId": id, "values": values}));
        for _ in 0..2 {
            assert_eq!(stream.next().await["values"]["action"]["value"], "single");
        }
    }

    let burst: Vec<_> = (0..1000).map(|value| reading(&id, "count", value, 1)).collect();
    gateway.post(MEASUREMENTS, &json!({"measurements": burst})).await.expect(201);
    let shown = one.sample_of(1000).await;
    assert!(shown.len() < 1000);
    assert_eq!(shown.last().unwrap()["values"]["count"]["value"], 999);
    gateway.delete(&path("knob")).await.expect(204);
    one.wait_for_end().await;
}

#[tokio::test]
async fn watching_needs_both_roles_or_ownership_and_stays_in_the_tenant() {
    let gateway = Gateway::start().await;
    let pump = create_device(&gateway, "Pump", SERIAL, "pump").await;
    for (user, role) in [("viewer", "ROLE_INVENTORY_READ"), ("reader", "ROLE_MEASUREMENT_READ")] {
        gateway.add_user("edge", user, role).await;
        for query in ["values=true", "values=true&device=pump"] {
            gateway.get(&format!("{LIVE}?{query}")).user(user, PASSWORD).await.expect_error(403, "denied");
        }
    }
    gateway.get(&format!("{LIVE}?device=pump")).await.expect_error(422, "needs values=true");
    gateway.get(&format!("{LIVE}?values=true&device=x")).await.expect_error(404, "no such device");

    let stranger = gateway.tenant("other").await;
    let mut foreign = LiveStream::open(&gateway, &stranger, "values=true").await;
    let object = format!("/inventory/managedObjects/{pump}");
    gateway.put(&object, &json!({"owner": "viewer"})).await.expect(200);
    let mut owned = LiveStream::open(&gateway, "viewer", "values=true&device=pump").await;
    send(&gateway, &pump, "flow", 1, 0).await;
    assert_eq!(owned.next().await["id"], "pump");
    gateway.put(&object, &json!({"owner": "reader"})).await.expect(200);
    owned.wait_for_end().await;

    let created = gateway.post("/inventory/managedObjects", &json!({"c8y_IsDevice": {}})).user(&stranger, PASSWORD);
    let id = created.await.expect(201).json()["id"].take();
    let measurement = reading(id.as_str().unwrap(), "flow", 2, 0);
    gateway.post(MEASUREMENTS, &measurement).user(&stranger, PASSWORD).await.expect(201);
    assert_eq!(foreign.next().await["objectId"], id);
}

#[tokio::test]
async fn command_prints_a_line_for_each_value() {
    let gateway = Gateway::start().await;
    create_input(&gateway, "z", &json_input("z/+")).await;
    let command = gateway.cli_command(&["device", "watch", "--count", "2"], "");
    let mut watch = ChildProcess::spawn_command(command, &[], &gateway.path("."), "watch");
    eventually("the command is connected", async || watch.stderr().contains("waiting").then_some(())).await;
    publish(&mut connect(&gateway, "bridge").await, "z/knob", r#"{"t":21.5,"action":"one\ntwo"}"#).await;
    assert!(watch.wait().await.success(), "{}", watch.stderr());
    let printed = watch.stdout();
    let lines: Vec<_> = printed.lines().collect();
    assert_eq!(lines.len(), 2, "{printed}");
    assert!(lines[0].ends_with("Z  knob/t  21.5") && lines[1].contains("knob/action  one"), "{printed}");

    let (succeeded, _, stderr) = gateway.run(&["device", "watch", "nobody"], "");
    assert!(!succeeded && stderr.contains("no such device"), "{stderr}");
}
