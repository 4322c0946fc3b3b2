//! The centre has the open alarms and the problems of its site.

use serde_json::{Value, json};

use super::disk_image::DiskImage;
use super::network::Condition;
use super::{SITE_FILE, Site, cli, wait_for_equal, wait_for_page};
use crate::cumulocity::uplink::text;
use crate::devices::commands::Fan;
use crate::harness::{Gateway, MockEndpoint, MockReply};
use crate::rules::wait_for_json;

const OPEN_ALARMS: &str = "/alarm/alarms?resolved=false&pageSize=100";

async fn open_alarms(gateway: &Gateway) -> Vec<Value> {
    let mut page = gateway.get(OPEN_ALARMS).await.expect(200).json();
    let mut alarms: Vec<Value> = serde_json::from_value(page["alarms"].take()).unwrap();
    alarms.retain(|alarm| !text(&alarm["type"]).starts_with("tidegate_Problem"));
    alarms.sort_by_key(|alarm| text(&alarm["text"]));
    alarms
}

/// Each alarm is given as `STATUS text`.
async fn wait_for_alarms(gateway: &Gateway, expected: &[&str]) {
    let describe = |alarm: &Value| format!("{} {}", text(&alarm["status"]), text(&alarm["text"]));
    wait_for_equal(expected.join(", "), async || {
        open_alarms(gateway).await.iter().map(describe).collect::<Vec<_>>().join(", ")
    })
    .await;
}

async fn raise(gateway: &Gateway, device: &str, name: &str) {
    let source = gateway.get(&format!("/tidegate/v1/devices/{device}")).await.expect(200).json()["objectId"].take();
    let time = jiff::Timestamp::now().to_string();
    let alarm = json!({"source": {"id": source}, "type": name, "text": name, "severity": "MAJOR", "time": time});
    gateway.post("/alarm/alarms", &alarm).await.expect(201);
}

async fn set_status(gateway: &Gateway, name: &str, status: &str) {
    let alarm = open_alarms(gateway).await.into_iter().find(|alarm| alarm["text"] == name).unwrap();
    gateway.put(&format!("/alarm/alarms/{}", text(&alarm["id"])), &json!({"status": status})).await.expect(200);
}

#[tokio::test]
async fn open_alarms_agree_after_an_expired_queue_and_a_restored_centre() {
    let mut centre = Gateway::start().await;
    let site = Site::install(&centre, "north", Gateway::builder()).await;
    site.apply(&format!("{SITE_FILE}ttlSeconds = 2"), "").await;
    raise(&site.gateway, "fan", "a").await;
    wait_for_alarms(&centre, &["ACTIVE a"]).await;
    let image = DiskImage::take_during_restart(&mut centre).await;

    site.network.set(Condition::Down);
    set_status(&site.gateway, "a", "CLEARED").await;
    raise(&site.gateway, "fan", "b").await;
    raise(&site.gateway, "fan", "c").await;
    set_status(&site.gateway, "c", "CLEARED").await;
    site.wait_until_sent().await;
    site.network.set(Condition::Up);
    for restores in [false, true] {
        if restores {
            image.restore(&mut centre).await;
        }
        wait_for_alarms(&centre, &["ACTIVE b"]).await;
        wait_for_json(&centre, "/alarm/alarms?type=c", "/alarms/0", &json!({"status": "CLEARED"})).await;
        site.wait_until_idle().await;
        let history = centre.get("/alarm/alarms?type=a,b,c").await.json();
        assert_eq!(history["alarms"].as_array().unwrap().len(), 3, "{history}");
    }
}

#[tokio::test]
async fn an_acknowledgement_travels_and_a_new_emergency_does_not_inherit_it() {
    let centre = Gateway::start().await;
    let mut site = Site::install(&centre, "north", Gateway::builder()).await;
    site.connect(&centre, "").await;
    let image = DiskImage::take_during_restart(&mut site.gateway).await;
    site.fan = Fan::connect(&site.gateway).await;
    site.report(json!({"Heat": 95})).await;
    wait_for_alarms(&centre, &["ACTIVE north is too hot"]).await;
    assert!(cli(&centre, &["site", "show", "north"]).await.contains("north is too hot"));
    wait_for_json(&centre, "/tidegate/v1/sites", "/sites/0", &json!({"openAlarms": 1})).await;
    set_status(&centre, "north is too hot", "ACKNOWLEDGED").await;
    wait_for_alarms(&site.gateway, &["ACKNOWLEDGED north is too hot"]).await;

    // The room is warm again before the restored box has reached the centre.
    site.network.set(Condition::Down);
    image.restore(&mut site.gateway).await;
    site.fan = Fan::connect(&site.gateway).await;
    site.report(json!({"Heat": 96})).await;
    site.network.set(Condition::Up);
    wait_for_alarms(&centre, &["ACTIVE north is too hot"]).await;
    wait_for_alarms(&site.gateway, &["ACTIVE north is too hot"]).await;
    image.restore(&mut site.gateway).await;
    wait_for_alarms(&centre, &[]).await;

    // A site that takes no commands takes no acknowledgement.
    site.connect(&centre, "set_values = false").await;
    raise(&site.gateway, "fan", "a").await;
    wait_for_alarms(&centre, &["ACTIVE a"]).await;
    set_status(&centre, "a", "ACKNOWLEDGED").await;
    site.gateway.restart().await;
    raise(&site.gateway, "fan", "b").await;
    wait_for_alarms(&centre, &["ACKNOWLEDGED a", "ACTIVE b"]).await;
    wait_for_alarms(&site.gateway, &["ACTIVE a", "ACTIVE b"]).await;
}

#[tokio::test]
async fn an_alarm_that_is_cleared_or_deleted_at_the_centre_returns_while_its_condition_holds() {
    const TEXT: &str = "north is too hot";
    let centre = Gateway::start().await;
    let mut site = Site::install(&centre, "north", Gateway::builder()).await;
    site.connect(&centre, "").await;
    site.report(json!({"Heat": 95})).await;
    let wait_until_open = async |expected: bool| {
        let is_open = async || open_alarms(&centre).await.iter().any(|alarm| alarm["text"] == TEXT).to_string();
        wait_for_equal(expected.to_string(), is_open).await;
    };
    wait_until_open(true).await;
    // The site clears its own alarm, and its rule raises a new one.
    set_status(&centre, TEXT, "CLEARED").await;
    wait_until_open(true).await;
    let delete_and_wait = async || {
        centre.delete("/alarm/alarms?dateFrom=1970-01-01").await.expect(204);
        wait_until_open(true).await;
    };
    delete_and_wait().await;

    // This site keeps its alarm. After the first round, it has nothing new to send.
    site.connect(&centre, "set_values = false").await;
    for _ in 0..2 {
        set_status(&centre, TEXT, "CLEARED").await;
        wait_until_open(true).await;
    }
    delete_and_wait().await;
    site.report(json!({"Heat": 20})).await;
    wait_until_open(false).await;
}

#[tokio::test]
async fn alarms_pass_the_limit_of_devices_and_a_backlog_that_is_held_up() {
    let centre = Gateway::start().await;
    let mut site = Site::install(&centre, "north", Gateway::builder()).await;
    site.connect(&centre, "").await;
    centre.put("/tidegate/v1/sites/north/limits", &json!({"maxDevices": 1})).await.expect(200);
    site.fan.0.publish("home/freezer/values", 1, r#"{"Count":7}"#).await;
    site.wait_for_output("refuses the device 'freezer'").await;
    raise(&site.gateway, "freezer", "a").await;
    wait_for_alarms(&centre, &["ACTIVE a"]).await;

    site.network.set(Condition::Losing(r#"{"data":"#));
    site.report(json!({"Count": 1})).await;
    site.network.wait_for_faults(1).await;
    raise(&site.gateway, "fan", "b").await;
    wait_for_alarms(&centre, &["ACTIVE a", "ACTIVE b"]).await;
    set_status(&site.gateway, "b", "CLEARED").await;
    wait_for_alarms(&centre, &["ACTIVE a"]).await;
    site.network.set(Condition::Up);
    site.wait_until_idle().await;
    let history = centre.get("/alarm/alarms?type=b").await.json();
    let freezer = site.gateway.get("/tidegate/v1/devices/freezer").await.json();
    site.gateway.delete(&format!("/inventory/managedObjects/{}", text(&freezer["objectId"]))).await.expect(204);
    wait_for_alarms(&centre, &[]).await;
    assert!(matches!(&history["alarms"].as_array().unwrap()[..], [alarm] if alarm["count"] == 1), "{history}");
}

#[tokio::test]
async fn the_centre_learns_whether_a_device_was_deleted_or_lost() {
    let centre = Gateway::start().await;
    let mut site = Site::install(&centre, "north", Gateway::builder()).await;
    site.connect(&centre, "").await;
    let wait_for_states = async |expected: &str| {
        let sql =
            "SELECT ifnull(group_concat(address || ':' || CASE body WHEN '' THEN 'deleted' WHEN 'lost' THEN 'lost'
                                              ELSE 'described' END, ' ' ORDER BY address), '')
                   FROM site_device WHERE address IN ('freezer', 'fridge')";
        wait_for_equal(expected.to_owned(), async || {
            sqlx::query_scalar::<_, String>(sql).fetch_one(&mut centre.database().await).await.unwrap()
        })
        .await;
    };
    let image = DiskImage::take_during_restart(&mut site.gateway).await;
    site.fan = Fan::connect(&site.gateway).await;
    for device in ["freezer", "fridge"] {
        site.fan.0.publish(&format!("home/{device}/values"), 1, r#"{"Count":7}"#).await;
    }
    wait_for_states("freezer:described fridge:described").await;
    site.wait_until_idle().await;

    site.network.set(Condition::Down);
    site.gateway.delete("/tidegate/v1/devices/freezer").await.expect(204);
    site.gateway.restart().await;
    site.network.set(Condition::Up);
    wait_for_states("freezer:deleted fridge:described").await;
    image.restore(&mut site.gateway).await;
    wait_for_states("freezer:deleted fridge:lost").await;
}

#[tokio::test]
async fn series_do_not_displace_equipment_and_can_stay_at_the_site() {
    let centre = Gateway::start().await;
    let mut site = Site::install(&centre, "north", Gateway::builder()).await;
    site.connect(&centre, "").await;
    let set_limit = |devices: u32| centre.put("/tidegate/v1/sites/north/limits", &json!({"maxDevices": devices}));
    set_limit(10).await.expect(200);
    let write = |gateway: &Gateway, name: &str| {
        let points: Vec<_> = (0..12).map(|host| format!("{name},host=h{host} load=1")).collect();
        gateway.call("POST", "/influx/write?db=telegraf").body("text/plain", points.join("\n"))
    };
    site.gateway.call("POST", "/influx/query?q=CREATE+DATABASE+telegraf").await.expect(200);
    write(&site.gateway, "cpu").await.expect(204);
    site.fan.0.publish("home/freezer/values", 1, r#"{"Count":7}"#).await;
    wait_for_json(&centre, "/tidegate/v1/devices/north:device:freezer", "/values/Count", &json!({"value": 7})).await;
    assert!(centre.get("/tidegate/v1/devices?pageSize=100").await.text().contains("cpu"));

    set_limit(100).await.expect(200);
    site.apply(&format!("{SITE_FILE}series = false"), "").await;
    write(&site.gateway, "disk").await.expect(204);
    site.report(json!({"Count": 1})).await;
    site.wait_until_idle().await;
    assert!(!centre.get("/tidegate/v1/devices?pageSize=100").await.text().contains("disk,"));
}

#[tokio::test]
async fn the_centre_gets_causes_only_from_a_site_that_chooses_to_send_them() {
    let centre = Gateway::start().await;
    let mut site = Site::install(&centre, "north", Gateway::builder()).await;
    let endpoint = MockEndpoint::start().await;
    endpoint.set_default(MockReply::Status(401));
    let hook = format!("[outputs.hook]\nuri = '{}'", endpoint.url("/"));
    site.apply(&format!("{SITE_FILE}{hook}"), "").await;
    site.report(json!({"Count": 1})).await;
    assert!(!wait_for_page(&centre, "output hook").await.contains("answered 401"));
    site.apply(&format!("{SITE_FILE}statusDetails = true\n{hook}"), "").await;
    wait_for_page(&centre, "answered 401").await;
}
