//! Three sites from one file, each with a device of the same name, and a centre whose clock is wrong.

use std::ops::Range;

use serde_json::json;

use super::network::Condition;
use super::{Site, cli, stored_counts, wait_for_equal};
use crate::cumulocity::uplink::text;
use crate::devices::commands::expect_result;
use crate::harness::{Gateway, eventually};
use crate::rules::{StoppedClock, wait_for_json};

const ALARMS: &str = "/alarm/alarms?status=ACTIVE";

/// Each site counts from its own thousand.
async fn report_counts(sites: &mut [Site], counts: Range<u64>) {
    for (index, site) in (0..).zip(sites) {
        for count in counts.clone() {
            site.publish(json!({"Count": 1000 * index + count})).await;
        }
    }
}

#[tokio::test]
async fn three_sites_lose_no_reading_switch_nothing_late_and_are_missed_when_dead() {
    let mut clock = StoppedClock::at("2026-12-05T12:00:00Z");
    let mut centre = clock.gateway().start().await;
    let mut sites = Vec::new();
    for name in ["north", "south", "east"] {
        let mut site = Site::install(&centre, name, Gateway::builder()).await;
        site.connect(&centre, "").await;
        site.expect_no_command(&centre).await;
        sites.push(site);
    }

    // North loses the responses to what the centre has stored, south is cut off, and east crashes before a response.
    // The faults begin with the first readings, because a site sends none while an earlier request lacks its response.
    sites[0].network.set(Condition::Delaying("\"Count\""));
    sites[1].network.set(Condition::Down);
    sites[2].network.set(Condition::Delaying("\"Count\""));
    report_counts(&mut sites, 0..10).await;
    let faults = [(&sites[0], Condition::Losing("204 No Content")), (&sites[2], Condition::Delaying("204 No Content"))];
    for (site, fault) in faults {
        site.network.wait_for_faults(1).await;
        site.network.set(fault);
        eventually("the centre stores a batch", async || stored_counts(&centre, &site.path).await.pop()).await;
    }
    centre.kill9();
    report_counts(&mut sites, 10..20).await;
    sites[2].gateway.kill9();
    sites[2].gateway.start_process().await;
    centre.start_process().await;

    // Without its link, a site's rule still acts, and a setpoint fails at its deadline.
    let south = &mut sites[1];
    south.publish(json!({"POWER": "ON", "Heat": 95})).await;
    assert_eq!(south.fan.receive().await, "POWER OFF");
    south.publish(json!({"POWER": "OFF"})).await;
    let earlier = south.set(&centre, "POWER", json!(true), "10m").await;
    let missed = south.set(&centre, "White", json!(13), "1s").await;
    let failure = expect_result(&centre, &missed, "failed").await;
    assert!(text(&failure["reason"]).starts_with("timed out: the site has not fetched it"), "{failure}");
    assert_eq!(centre.get(&earlier).await.json()["state"], "pending", "each command has its own deadline");
    centre.delete(&earlier).await.expect(200);
    expect_result(&centre, &earlier, "cancelled").await;

    sites.iter().for_each(|site| site.network.set(Condition::Up));
    for (index, site) in (0..).zip(&sites) {
        let expected = Vec::from_iter(1000 * index..1000 * index + 20);
        site.wait_for(&centre, json!({"values": {"Count": {"value": expected[19]}}})).await;
        wait_for_equal(expected, async || stored_counts(&centre, &site.path).await).await;
    }
    wait_for_json(&centre, ALARMS, "/alarms/0", &json!({"text": "south is too hot", "count": 1})).await;
    let alarm = format!("/alarm/alarms/{}", text(&sites[1].gateway.get(ALARMS).await.json()["alarms"][0]["id"]));
    for change in [json!({"status": "ACKNOWLEDGED"}), json!({"severity": "CRITICAL"})] {
        sites[1].gateway.put(&alarm, &change).await.expect(200);
    }
    wait_for_json(&centre, ALARMS, "/alarms/0", &json!({"severity": "CRITICAL", "count": 2})).await;
    sites[1].report(json!({"Heat": 20})).await;
    wait_for_json(&centre, "/alarm/alarms?status=CLEARED", "/alarms/0", &json!({"text": "south is too hot"})).await;

    let north = &mut sites[0];
    let obey = async {
        assert_eq!(north.fan.receive().await, "White 40");
        north.publish(json!({"White": 40})).await;
    };
    let (printed, ()) = tokio::join!(cli(&centre, &["device", "set", "north:device:fan", "White", "40"]), obey);
    assert!(printed.contains("confirmed"), "{printed}");
    sites[1].expect_no_command(&centre).await;

    sites[2].gateway.kill9();
    let alarms = eventually("the dead site's alarm", async || {
        // Less than the silence that a site is allowed.
        clock.advance(7_000);
        for alive in &mut sites[..2] {
            alive.expect_no_command(&centre).await;
        }
        let alarms = centre.get(ALARMS).await.text();
        alarms.contains("tidegate_Problem_site east").then_some(alarms)
    })
    .await;
    assert!(!alarms.contains("north") && !alarms.contains("south"), "{alarms}");
    sites[2].wait_for(&centre, json!({"values": {"Count": {"value": 2019, "quality": "stale"}}})).await;
}
