//! A silent site raises an alarm, and its values go stale.

use std::time::Duration;

use serde_json::{Value, json};

use super::{MockSite, device};
use crate::harness::{Gateway, eventually};
use crate::rules::StoppedClock;
use crate::storage::crash::switches::FaultSwitches;

/// The gateway looks at its clock once a second.
const STEP_INTERVAL: Duration = Duration::from_millis(500);

async fn quality(centre: &Gateway, site: &MockSite) -> Value {
    let pump = device(centre, &format!("{}:device:pump", site.name)).await;
    pump["values"]["flow"].as_object().unwrap().get("quality").cloned().unwrap_or_else(|| "good".into())
}

/// Lets minutes pass, with heartbeats of the `alive` sites, until the only alarm is north's and has this status.
async fn expect_alarm(centre: &Gateway, clock: &mut StoppedClock, alive: &[&MockSite], status: &str) {
    let alarms = eventually(&format!("an alarm that is {status}"), async || {
        for site in alive {
            site.heartbeat(centre).await.expect(204);
        }
        clock.advance(60_000);
        tokio::time::sleep(STEP_INTERVAL).await;
        let alarms = centre.get("/alarm/alarms").await.json()["alarms"].take();
        alarms.as_array()?.iter().any(|alarm| alarm["status"] == status).then_some(alarms)
    })
    .await;
    let texts: Vec<_> = alarms.as_array().unwrap().iter().map(|alarm| &alarm["text"]).collect();
    assert_eq!(texts, ["The site north does not respond"]);
}

async fn silent_site_has_one_alarm(problem_alarms: bool) {
    let mut clock = StoppedClock::at("2027-03-01T12:00:00Z");
    let mut centre = clock.gateway().start().await;
    centre.put("/tidegate/v1/site/settings", &json!({"problemAlarms": problem_alarms})).await.expect(200);
    let north = MockSite::enrol(&centre, "north").await;
    let south = MockSite::enrol(&centre, "south").await;
    MockSite::enrol(&centre, "planned").await;
    for site in [&north, &south] {
        site.reading(&centre, "pump", "flow").await.expect(204);
        site.heartbeat(&centre).await.expect(204);
    }
    expect_alarm(&centre, &mut clock, &[&south], "ACTIVE").await;
    assert_eq!([quality(&centre, &north).await, quality(&centre, &south).await], ["stale", "good"]);
    let (is_well, status, _) = centre.run(&["status"], "");
    assert!(!is_well && status.contains("north since 2027-03-01T12:00:00"), "{status}");

    // The centre's own outage is not held against a site.
    centre.kill9();
    clock.advance(3_600_000);
    centre.start_process().await;
    assert_eq!(north.status(&centre).await["report"]["version"], "1.2.3");
    assert_eq!([quality(&centre, &north).await, quality(&centre, &south).await], ["stale", "good"]);
    south.wait_for_state(&centre, "reconnecting").await;
    expect_alarm(&centre, &mut clock, &[&north, &south], "CLEARED").await;
    assert_eq!(quality(&centre, &north).await, "good");
}

#[tokio::test]
async fn silent_site_has_an_alarm_without_the_setting() {
    silent_site_has_one_alarm(false).await;
}

#[tokio::test]
async fn devices_of_a_silent_site_have_no_alarms() {
    silent_site_has_one_alarm(true).await;
}

#[tokio::test]
async fn a_device_that_its_site_has_lost_has_an_alarm_and_a_deleted_one_has_none() {
    let mut clock = StoppedClock::at("2027-03-01T12:00:00Z");
    let mut centre = clock.gateway().start().await;
    let north = MockSite::enrol(&centre, "north").await;
    let devices = ["old", "sold", "pump"].map(|address| json!({"address": address, "descriptions": {}}));
    north.send(&centre, &json!({"devices": devices})).await.expect(200);
    // The site has never described the meter, so the list of its devices says nothing about it.
    north.reading(&centre, "meter", "flow").await.expect(204);
    // As version 0.5.0 sends it.
    north.send(&centre, &json!({"existing": ["sold", "pump"]})).await.expect(204);
    north.send(&centre, &json!({"inventory": {"existing": [], "removed": ["sold"]}})).await.expect(204);
    centre.restart().await;
    let alarms = eventually("an alarm", async || {
        north.heartbeat(&centre).await.expect(204);
        clock.advance(60_000);
        tokio::time::sleep(STEP_INTERVAL).await;
        let alarms = centre.get("/alarm/alarms").await.json()["alarms"].take();
        alarms.as_array().filter(|alarms| !alarms.is_empty()).cloned()
    })
    .await;
    let sources = Vec::from_iter(alarms.iter().map(|alarm| &alarm["source"]["id"]));
    assert_eq!(sources, [&device(&centre, "north:device:pump").await["objectId"]]);
}

#[tokio::test]
async fn the_centre_reports_only_the_problems_that_their_site_does_not() {
    let mut clock = StoppedClock::at("2027-03-01T12:00:00Z");
    let centre = clock.gateway().start().await;
    let reporting = MockSite::enrol(&centre, "north").await;
    let quiet = MockSite::enrol(&centre, "south").await;
    for site in [&reporting, &quiet] {
        site.reading(&centre, "pump", "flow").await.expect(204);
        site.data(&centre, "pump", "states", &[json!({"time": "2027-03-01T12:00:00Z", "values": {"online": false}})])
            .await
            .expect(204);
    }
    let raise_at = async |site: &MockSite, centre: &Gateway, status: &str| {
        let alarm = json!({"type": "tidegate_Problem", "text": "At the site", "severity": "MAJOR", "status": status});
        site.data(centre, "pump", "alarms", &[alarm]).await.expect(204);
    };
    let open_texts = async |centre: &Gateway| {
        let alarms = centre.get("/alarm/alarms?resolved=false").await.json();
        let mut texts =
            Vec::from_iter(alarms["alarms"].as_array().unwrap().iter().map(|alarm| alarm["text"].to_string()));
        texts.sort();
        texts.join(" ")
    };
    raise_at(&reporting, &centre, "ACTIVE").await;
    let texts = eventually("the centre's alarm", async || {
        for site in [&reporting, &quiet] {
            site.heartbeat(&centre).await.expect(204);
        }
        clock.advance(60_000);
        tokio::time::sleep(STEP_INTERVAL).await;
        Some(open_texts(&centre).await).filter(|texts| texts.contains("Offline"))
    })
    .await;
    assert_eq!(texts, r#""At the site" "Offline""#);

    // A late alarm of the site takes the place of the centre's.
    raise_at(&quiet, &centre, "ACTIVE").await;
    assert_eq!(open_texts(&centre).await, r#""At the site" "At the site""#);
}

#[tokio::test]
async fn other_alarms_of_a_site_do_not_hide_what_only_the_centre_notices() {
    let mut clock = StoppedClock::at("2027-03-01T12:00:00Z");
    let centre = clock.gateway().start().await;
    let north = MockSite::enrol(&centre, "north").await;
    north.reading(&centre, "pump", "flow").await.expect(204);
    let settings = json!({"devices": {"north:device:pump": {"values": {"flow": {"maxAge": "20s"}}}}});
    centre.put("/tidegate/v1/site", &settings).await.expect(200);
    let alarms = ["tidegate_Problem_input zigbee", "tidegate_Problems"]
        .map(|kind| json!({"type": kind, "text": "At the site", "severity": "MAJOR"}));
    north.data(&centre, "gateway", "alarms", &alarms).await.expect(204);
    eventually("the centre's alarm", async || {
        north.heartbeat(&centre).await.expect(204);
        clock.advance(60_000);
        tokio::time::sleep(STEP_INTERVAL).await;
        centre.get("/alarm/alarms?resolved=false").await.text().contains("No recent reading of flow").then_some(())
    })
    .await;
}

#[tokio::test]
async fn heartbeats_write_nothing() {
    let mut clock = StoppedClock::at("2027-03-01T12:00:00Z");
    let switches = FaultSwitches::new();
    let centre = switches.attach(clock.gateway()).start().await;
    let north = MockSite::enrol(&centre, "north").await;
    north.heartbeat(&centre).await.expect(204);
    let mut database = centre.database().await;
    eventually("the first save", async || {
        clock.advance(1000);
        north.heartbeat(&centre).await.expect(204);
        sqlx::query("SELECT 1 FROM site WHERE instr(snapshot, '1.2.3')").fetch_optional(&mut database).await.unwrap()
    })
    .await;
    let version = || sqlx::query_scalar::<_, i64>("PRAGMA data_version");
    let before = version().fetch_one(&mut database).await.unwrap();
    for backlog in 0..5 {
        north.report(&centre, &json!({"backlogMessages": backlog})).await.expect(204);
        clock.advance(60_000);
    }
    switches.wait_for_full_run("site-snapshots-checked").await;
    assert_eq!(version().fetch_one(&mut database).await.unwrap(), before);
}
