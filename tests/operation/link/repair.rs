//! After an outage, a restore or a replacement, the centre has the site's values and history.

use std::ops::Range;

use serde_json::json;

use super::disk_image::DiskImage;
use super::network::Condition;
use super::{OUTPUTS, SITE_FILE, Site, cli, stored_counts, wait_for_equal};
use crate::cumulocity::uplink::text;
use crate::delivery::losses::losses;
use crate::devices::commands::Fan;
use crate::harness::{Gateway, eventually};
use crate::rules::{MINUTE_MS, StoppedClock, put_rule, wait_for_json, wait_for_rule};
use crate::storage::history::select_number;

const FAN: &str = "/tidegate/v1/devices/fan";

impl Site {
    async fn report_counts(&mut self, counts: Range<u64>) {
        for count in counts {
            self.report(json!({"Count": count})).await;
        }
    }

    async fn wait_for_counts(&self, centre: &Gateway, expected: impl IntoIterator<Item = u64>) {
        wait_for_equal(Vec::from_iter(expected), async || stored_counts(centre, &self.path).await).await;
    }

    /// Waits until the link's queue is empty. While the link is down, the messages have expired then.
    pub(super) async fn wait_until_sent(&self) {
        self.gateway.wait_for_backlog("output.central", "central", 0).await;
    }

    /// Also waits until the centre has all that has to come from history.
    pub(super) async fn wait_until_idle(&self) {
        self.wait_until_sent().await;
        let unfinished = "SELECT (SELECT count(*) FROM history_gap) + (SELECT count(*) FROM replay)";
        eventually("no refill runs", async || (select_number(&self.gateway, unfinished).await == 0).then_some(()))
            .await;
    }
}

#[tokio::test]
async fn expired_readings_are_replayed_within_the_links_start_and_filters() {
    let centre = Gateway::start().await;
    let mut site = Site::install(&centre, "north", Gateway::builder()).await;
    site.report_counts(0..2).await;
    let filter = r#"filters = [{ plugin = "threshold", settings = { value = "Count", below = 100 } }]"#;
    site.apply(&format!("{SITE_FILE}ttlSeconds = 2\n{filter}"), "").await;
    site.report_counts(2..4).await;
    site.wait_for(&centre, json!({"values": {"Count": {"value": 3}}})).await;

    site.network.set(Condition::Down);
    site.report_counts(500..502).await;
    site.report_counts(4..12).await;
    site.wait_until_sent().await;
    site.gateway.restart().await;
    site.network.set(Condition::Up);
    site.wait_for(&centre, json!({"values": {"Count": {"value": 11}}})).await;
    site.wait_for_counts(&centre, 2..12).await;
    site.wait_until_idle().await;
    site.wait_for_counts(&centre, 2..12).await;
    assert_eq!(losses(&site.gateway).await, json!([]));
}

#[tokio::test]
async fn a_full_queue_is_refilled_although_replays_use_up_their_limit() {
    let centre = Gateway::start().await;
    let mut site = Site::install(&centre, "north", Gateway::builder()).await;
    site.apply(&format!("{SITE_FILE}quotaBytes = 4096"), "").await;
    site.report_counts(0..1).await;
    site.wait_for(&centre, json!({"values": {"Count": {"value": 0}}})).await;
    cli(&site.gateway, &["subscription", "create", "all"]).await;
    for name in ["a", "b", "c", "d"] {
        site.gateway.consumer("all", name).await.close().await;
        cli(&site.gateway, &["consumer", "replay", name, "--from", "1d", "--no-wait"]).await;
    }

    site.network.set(Condition::Down);
    site.report_counts(1..60).await;
    wait_for_json(&site.gateway, OUTPUTS, "/consumers/0/catchingUp", &json!({})).await;
    site.network.set(Condition::Up);
    site.wait_for_counts(&centre, 0..60).await;
    assert_eq!(losses(&site.gateway).await, json!([]));
}

#[tokio::test]
async fn restores_of_either_end_leave_no_gap_no_duplicate_and_no_deleted_reading() {
    let mut centre = Gateway::start().await;
    let mut site = Site::install(&centre, "north", Gateway::builder()).await;
    let enrolled_centre = DiskImage::take_during_restart(&mut centre).await;
    site.connect(&centre, "").await;
    site.report_counts(0..3).await;
    site.wait_for_counts(&centre, 0..3).await;
    let earlier_centre = DiskImage::take_during_restart(&mut centre).await;
    site.report_counts(3..6).await;
    site.wait_for_counts(&centre, 0..6).await;
    site.wait_until_idle().await;

    for image in [earlier_centre, enrolled_centre] {
        image.restore(&mut centre).await;
        site.wait_for(&centre, json!({"values": {"Count": {"value": 5}}})).await;
        site.wait_for_counts(&centre, 0..6).await;
        site.wait_until_idle().await;
    }

    // The site's image has a backlog, which the centre then gets, and partly deletes.
    site.network.set(Condition::Down);
    site.report_counts(6..9).await;
    let earlier_site = DiskImage::take_during_restart(&mut site.gateway).await;
    site.fan = Fan::connect(&site.gateway).await;
    site.network.set(Condition::Up);
    site.report_counts(9..10).await;
    site.wait_for_counts(&centre, 0..10).await;
    let page = centre.get("/measurement/measurements?pageSize=100").await.json();
    let seventh = page["measurements"].as_array().unwrap().iter().find(|it| it["Count"]["Count"]["value"] == 7);
    centre.delete(&format!("/measurement/measurements/{}", text(&seventh.unwrap()["id"]))).await.expect(204);
    earlier_site.restore(&mut site.gateway).await;
    site.wait_for(&centre, json!({"values": {"Count": {"value": 8}}})).await;
    site.fan = Fan::connect(&site.gateway).await;
    site.report_counts(10..11).await;
    site.wait_for_counts(&centre, (0..11).filter(|count| *count != 7)).await;
}

#[tokio::test]
async fn the_current_value_precedes_the_backlog_and_survives_a_corrected_clock() {
    let centre = Gateway::start().await;
    let tomorrow = jiff::Timestamp::now() + jiff::SignedDuration::from_hours(24);
    let mut clock = StoppedClock::at(&tomorrow.to_string());
    let mut site = Site::install(&centre, "north", clock.gateway()).await;
    site.connect(&centre, "").await;
    clock.advance(1000);
    site.report(json!({"Heat": -19})).await;
    site.wait_for(&centre, json!({"values": {"Heat": {"value": -19}}})).await;
    // The site's readings are now older than the time that the centre has given to the last one.
    clock.advance(-(24 * 60 + 1) * MINUTE_MS);
    site.report(json!({"Heat": 0})).await;
    site.wait_for(&centre, json!({"values": {"Heat": {"value": 0}}})).await;

    site.network.set(Condition::Down);
    for count in 0..3 {
        clock.advance(1000);
        site.report(json!({"Count": count})).await;
    }
    site.wait_for_output("failing").await;
    site.network.set(Condition::Losing(r#"{"data":"#));
    site.wait_for(&centre, json!({"values": {"Count": {"value": 2}}})).await;
    site.network.set(Condition::Up);
    site.wait_for_counts(&centre, 0..3).await;
    site.wait_for(&centre, json!({"values": {"Count": {"value": 2}, "Heat": {"value": 0}}})).await;
}

#[tokio::test]
async fn the_centre_keeps_one_history_when_a_device_is_replaced() {
    let centre = Gateway::start().await;
    let mut site = Site::install(&centre, "north", Gateway::builder()).await;
    site.connect(&centre, "").await;
    // The total must not meet a midnight.
    let hours_ahead = 12 - jiff::Timestamp::now().as_second() / 3600 % 24;
    let zone = json!({"timeZone": format!("Etc/GMT{:+}", -hours_ahead)});
    centre.put("/tidegate/v1/site/settings", &zone).await.expect(200);
    let values = json!({"used": {"value": "north:device:fan/Count", "increase": "day"}});
    put_rule(&centre, "today", &json!({"values": values, "when": "used > 9", "then": [{"event": "much"}]}))
        .await
        .expect(201);
    site.report_counts(0..2).await;
    site.fan.0.publish("home/spare/values", 1, r#"{"Count":50}"#).await;
    let spare = "/tidegate/v1/devices/north:device:spare";
    wait_for_json(&centre, spare, "/values/Count", &json!({"value": 50})).await;
    cli(&site.gateway, &["device", "replace", "fan", "spare"]).await;
    site.fan.0.publish("home/spare/values", 1, r#"{"Count":2}"#).await;
    wait_for_json(&site.gateway, FAN, "/values/Count", &json!({"value": 2})).await;
    site.wait_for(&centre, json!({"values": {"Count": {"value": 2}}})).await;
    site.wait_for_counts(&centre, 0..3).await;
    wait_for_json(&centre, spare, "", &json!({"settable": null})).await;
    // The counts are 0, 1 and 2, but the step to the new hardware's first one is no consumption.
    let path = "/tidegate/v1/history?value=north:device:fan/Count&step=100y&aggregate=increase";
    wait_for_json(&centre, path, "/rows/0", &json!({"north:device:fan/Count": 1})).await;
    wait_for_rule(&centre, "today", "/instances/0/values", &json!({"used": 1})).await;
}

#[tokio::test]
async fn a_first_state_is_stored_once_although_it_also_travels_as_a_current_value() {
    let centre = Gateway::start().await;
    let mut site = Site::install(&centre, "north", Gateway::builder()).await;
    site.apply(&SITE_FILE.replace("maxDelayMs = 0", "maxDelayMs = 3000"), "").await;
    site.wait_for(&centre, json!({"descriptions": {"White": {"label": "Light"}}})).await;
    site.wait_until_idle().await;
    site.fan.0.publish("home/hall/values", 1, r#"{"door":"open"}"#).await;
    let hall = "/tidegate/v1/devices/north:device:hall";
    wait_for_json(&centre, hall, "", &json!({"values": {"door": {"value": "open"}}, "settable": {"Beep": {}}})).await;
    site.wait_until_idle().await;
    let history = centre.get("/tidegate/v1/history?format=csv&value=north:device:hall/door").await.expect(200).text();
    assert_eq!(history.matches("open").count(), 1, "{history}");
}
