//! Two boxes with one key.

use serde_json::json;

use super::disk_image::DiskImage;
use super::{SITE_CONFIG, Site};
use crate::devices::commands::{Fan, expect_result};
use crate::harness::Gateway;
use crate::rules::wait_for_json;

const NORTH: &str = "/tidegate/v1/sites/north";

#[tokio::test]
async fn only_safe_commands_reach_a_box_and_its_clone_and_none_is_confirmed() {
    let centre = Gateway::start().await;
    let mut site = Site::install(&centre, "north", Gateway::builder()).await;
    site.connect(&centre, "").await;
    let image = DiskImage::take_during_restart(&mut site.gateway).await;
    site.fan = Fan::connect(&site.gateway).await;
    site.fan.0.subscribe("cmnd/fan/+", 1).await;
    let mut clone = Gateway::with_config(SITE_CONFIG).await;
    image.restore(&mut clone).await;
    let mut cloned_fan = Fan::connect(&clone).await;
    cloned_fan.0.subscribe("cmnd/fan/+", 1).await;
    wait_for_json(&centre, NORTH, "", &json!({"isKeyShared": true})).await;

    let refusal = expect_result(&centre, &site.set(&centre, "POWER", json!(true), "1m").await, "failed").await;
    assert!(refusal["reason"].as_str().unwrap().contains("several gateways use the site's key"), "{refusal}");
    let dim = json!([{"set": "north:device:fan/White", "to": 5}]);
    let rule = json!({"values": {"heat": "north:device:fan/Heat"}, "when": "heat > 10", "then": dim, "safe": "then"});
    centre.put("/tidegate/v1/rules/dim", &rule).await.expect(201);
    site.report(json!({"Heat": 30})).await;
    for fan in [&mut site.fan, &mut cloned_fan] {
        assert_eq!(fan.receive().await, "White 5");
        fan.0.publish("home/fan/values", 1, r#"{"White":5}"#).await;
    }
    let commands = format!("{}/commands", site.path);
    let command = wait_for_json(&centre, &commands, "/commands/0", &json!({"state": "unknown"})).await;
    assert!(command["reason"].as_str().unwrap().contains("none can confirm"), "{command}");
    centre.delete("/tidegate/v1/rules/dim").await.expect(204);

    clone.kill9();
    wait_for_json(&centre, NORTH, "", &json!({"isKeyShared": false})).await;
    let beep = site.set(&centre, "Beep", json!(true), "1m").await;
    expect_result(&centre, &beep, "sent").await;
}
