//! What the console's first page needs: pins, descriptions, retained values, and the lists of devices.

use super::*;

const PINS: &str = "/tidegate/v1/pins";

async fn pinned(gateway: &Gateway) -> Vec<String> {
    let response = gateway.get(PINS).await.expect(200).json();
    let name = |pin: &Value| format!("{}/{}", pin["device"].as_str().unwrap(), pin["value"].as_str().unwrap());
    response["pins"].as_array().unwrap().iter().map(name).collect()
}

async fn assert_bad_pins_are_refused(gateway: &Gateway) {
    let pin = json!({"device": "pump", "value": "flow"});
    for (pins, status, reason) in [
        (json!("pump/flow"), 422, "pins: must be a list"),
        (json!([pin, {"device": "pump"}]), 422, "pins[1].value: is required"),
        (json!([{"device": "pump", "value": "x".repeat(257)}]), 422, "longer than 256"),
        (json!(vec![&pin; 101]), 422, "at most 100"),
        (json!([pin, {"device": "nobody", "value": "flow"}]), 404, "no such device"),
    ] {
        gateway.put(PINS, &json!({"pins": pins})).await.expect_error(status, reason);
    }
    for (command, reason) in [("pin", "has no value"), ("unpin", "not pinned")] {
        let (succeeded, _, stderr) = gateway.run(&["device", command, "pump", "flwo"], "");
        assert!(!succeeded && stderr.contains(reason), "{stderr}");
    }
}

#[tokio::test]
async fn pins_keep_their_order_and_belong_to_their_tenant_and_device() {
    let mut gateway = Gateway::start().await;
    let pump = create_device(&gateway, "Pump", SERIAL, "pump").await;
    create_device(&gateway, "Tank", SERIAL, "tank").await;
    send(&gateway, &pump, "flow", 1, 0).await;
    let pins = [("tank", "level"), ("pump", "speed"), ("tank", "level"), ("pump", "flow")];
    let body = json!({"pins": pins.map(|(device, value)| json!({"device": device, "value": value}))});
    gateway.put(PINS, &body).await.expect(200);
    assert_bad_pins_are_refused(&gateway).await;

    let stranger = gateway.tenant("other").await;
    gateway.put(PINS, &body).user(&stranger, PASSWORD).await.expect_error(404, "no such device");
    let empty = json!({"pins": []});
    assert_eq!(gateway.put(PINS, &empty).user(&stranger, PASSWORD).await.expect(200).json(), empty);
    assert_eq!(pinned(&gateway).await, ["tank/level", "pump/speed", "pump/flow"]);

    for arguments in ["device pin pump flow --position 1", "device unpin pump speed", "device pins"] {
        let (succeeded, stdout, stderr) = gateway.run(&arguments.split(' ').collect::<Vec<_>>(), "");
        assert!(succeeded, "{stderr}");
        assert!(stdout.lines().nth(1).unwrap().split_whitespace().eq(["1", "pump", "flow"]), "{stdout}");
    }
    gateway.kill9();
    gateway.start_process().await;
    assert_eq!(pinned(&gateway).await, ["pump/flow", "tank/level"]);
    gateway.delete(&path("pump")).await.expect(204);
    assert_eq!(pinned(&gateway).await, ["tank/level"]);
}

#[tokio::test]
async fn devices_are_sorted_by_area_and_can_be_hidden() {
    let gateway = Gateway::shared().await;
    let run = |command: &str| {
        let (succeeded, stdout, stderr) = gateway.run(&command.split(' ').collect::<Vec<_>>(), "");
        assert!(succeeded, "{stderr}");
        stdout
    };
    for name in ["Zigbee", "plug10", "Plug2", "Éclairage", "door", "stove", "boiler"] {
        create_device(&gateway, name, SERIAL, name).await;
    }
    let rules = create_device(&gateway, "tidegate-rules", SERIAL, "tidegate-rules").await;
    let site = json!({"devices": {"stove": {"area": "Étage"}, "boiler": {"area": "hall", "hidden": true}}});
    gateway.put("/tidegate/v1/site", &site).await.expect(200);
    assert!(run("device update Zigbee --hidden").contains("hidden:  yes"));
    assert_eq!(get_device(&gateway, "Zigbee").await["hidden"], true);

    let sorted = ["stove", "boiler", "door", "Éclairage", "Plug2", "plug10", "tidegate-rules", "Zigbee"];
    assert_eq!(listed_ids(&gateway, "byArea=true&pageSize=9").await, json!(sorted));
    assert_eq!(listed_ids(&gateway, "byArea=true&pageSize=3&currentPage=2").await, json!(sorted[3..6]));
    assert_eq!(listed_ids(&gateway, "pageSize=2").await, json!(["Plug2", "Zigbee"]));
    let column = |table: String, index: usize| -> Vec<String> {
        table.lines().skip(1).map(|line| line.split_whitespace().nth(index).unwrap().to_owned()).collect()
    };
    assert_eq!(column(run("device list --by-area --limit 3"), 0), sorted[..3]);
    assert_eq!(column(run("device list --by-area --values"), 0), sorted);

    let visible = async || listed_ids(&gateway, "byArea=true&visible=true&pageSize=9").await;
    assert_eq!(visible().await, json!(["stove", "door", "Éclairage", "Plug2", "plug10"]));
    run("device update boiler --unset hidden");
    send(&gateway, &rules, "total", 1, 0).await;
    assert_eq!(visible().await, json!(sorted[..7]));
}

#[tokio::test]
async fn retained_state_is_current_until_the_device_reports() {
    let mut gateway = Gateway::start().await;
    let mut client = connect(&gateway, "soil").await;
    let announcement = json!({
        "name": "Soil moisture", "stat_t": "soil/moisture", "avty_t": "soil/status", "unit_of_meas": "%",
        "sug_dsp_prc": 1, "dev": {"ids": "soil", "name": "soil", "mf": "Acme", "mdl": "S1"},
    });
    let announcement = announcement.to_string();
    let config = "homeassistant/sensor/soil/moisture/config";
    for (topic, payload) in [(config, announcement.as_str()), ("soil/moisture", "41.5"), ("soil/status", "offline")] {
        assert!(client.retain(topic, payload).await < 0x80);
    }
    create_input(&gateway, "home", &json!({"discovery": "homeassistant"})).await;
    create_device(&gateway, "Pump", SERIAL, "pump").await;
    let has_states = async || {
        let device = gateway.get(&path("soil")).await.json();
        (device["values"].as_object()?.len() == 2).then_some(device)
    };
    let device = eventually("the states are read", has_states).await;
    assert_eq!([&device["manufacturer"], &device["model"]], ["Acme", "S1"]);
    let description = json!({"label": "Soil moisture", "unit": "%", "decimals": 1, "diagnostic": false});
    assert_eq!(device["descriptions"]["moisture"], description);
    assert_eq!(device["values"]["moisture"]["value"], 41.5);
    assert_eq!(device["values"]["moisture"]["retained"], true);
    assert_eq!(device["lastSeen"], Value::Null);
    assert_eq!(listed_ids(&gateway, "offline=true").await, json!(["soil"]));
    assert_eq!(gateway.get(MEASUREMENTS).await.expect(200).json()["measurements"], json!([]));
    let changes = gateway.get(&format!("{DEVICES}/soil/changes?value=online")).await.expect(200).json();
    assert_eq!(changes["changes"], json!([]));

    publish(&mut client, "soil/moisture", "38.5").await;
    publish(&mut client, "soil/status", "online").await;
    gateway.restart().await;
    let reported = json!({"moisture": 38.5, "online": true});
    eventually("the reports win", async || (numbers(&gateway, "soil").await == reported).then_some(())).await;
    assert_eq!(listed_ids(&gateway, "offline=true").await, json!([]));
}
