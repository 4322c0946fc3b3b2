//! What the centre shows of a site's devices, and the traffic that this takes.

use serde_json::json;

use super::network::Condition;
use super::{SITE_FILE, Site, stored_counts};
use crate::cumulocity::uplink::text;
use crate::harness::{Gateway, eventually};
use crate::rules::{MINUTE_MS, StoppedClock, wait_for_json};

#[tokio::test]
async fn the_centre_gets_what_precedes_the_link_and_what_it_has_lost() {
    let mut central_clock = StoppedClock::at("2027-01-05T12:00:00Z");
    let centre = central_clock.gateway().start().await;
    let mut clock = StoppedClock::at("2027-01-05T12:00:00Z");
    let mut site = Site::install(&centre, "north", clock.gateway()).await;
    clock.advance(1000);
    site.report(json!({"Heat": null, "Count": 1})).await;
    site.connect(&centre, "").await;
    let expected = json!({
        "name": "north: fan",
        "values": {
            "POWER": {"value": false},
            "White": {"value": 0, "unit": "%"},
            "Mode": {"value": "eco", "time": "2027-01-05T12:00:00.000Z"},
            "Heat": {"value": 20, "quality": "unavailable"},
        },
        "descriptions": {"White": {"label": "Light"}},
        "settable": {"POWER": {"kind": "boolean"}, "Beep": {"kind": "button"}},
    });
    let first = site.wait_for(&centre, expected.clone()).await;
    centre.delete(&format!("/inventory/managedObjects/{}", text(&first["objectId"]))).await.expect(204);
    assert_ne!(site.wait_for(&centre, expected).await["objectId"], first["objectId"]);
    assert!(stored_counts(&centre, &site.path).await.is_empty());

    // A state is stale when the site says so, because only the site sees its repetitions.
    site.apply(&format!("{SITE_FILE}[devices.fan.values.Mode]\nmaxAge = '1m'\nlabel = 'Programme'"), "").await;
    site.wait_for(&centre, json!({"descriptions": {"Mode": {"label": "Programme"}}})).await;
    central_clock.advance(5 * MINUTE_MS);
    clock.advance(5 * MINUTE_MS);
    let stale = json!({"values": {"Mode": {"quality": "stale"}}, "descriptions": {"Mode": {"maxAgeSeconds": 60}}});
    site.wait_for(&centre, stale).await;
    site.report(json!({"Mode": "eco", "Heat": 21, "White": 3})).await;
    let good = json!({"Mode": {"quality": null}, "Heat": {"quality": null}, "White": {"value": 3, "unit": "%"}});
    site.wait_for(&centre, json!({"values": good, "descriptions": {"Mode": {"maxAgeSeconds": null}}})).await;

    // The site also says when a regular sensor has died, because a filter can hide its interval from the centre.
    for minutes in [2; 20].into_iter().chain([40]) {
        site.report(json!({"Count": 1})).await;
        central_clock.advance(minutes * MINUTE_MS);
        clock.advance(minutes * MINUTE_MS);
    }
    let dead = json!({"values": {"Count": {"quality": "stale"}}, "descriptions": {"Count": {"maxAgeSeconds": 1800}}});
    site.wait_for(&centre, dead).await;
    site.report(json!({"Count": 1})).await;
    let alive = json!({"values": {"Count": {"quality": null}}, "descriptions": {"Count": {"maxAgeSeconds": null}}});
    site.wait_for(&centre, alive).await;

    // A device that is deleted at the site still delivers its backlog, and can no longer be set.
    site.network.set(Condition::Down);
    site.report(json!({"Count": 2})).await;
    let local = site.gateway.get("/tidegate/v1/devices/fan").await.json();
    site.gateway.delete(&format!("/inventory/managedObjects/{}", text(&local["objectId"]))).await.expect(204);
    site.gateway.restart().await;
    site.network.set(Condition::Up);
    site.wait_for(&centre, json!({"values": {"Count": {"value": 2}}, "settable": null})).await;
    site.put_value(&centre, "POWER", &json!(true), "1m").await.expect_error(422, "no longer has this device");
}

#[tokio::test]
async fn a_device_that_its_site_no_longer_has_is_offline_until_it_returns() {
    let mut centre = Gateway::start().await;
    let mut site = Site::install(&centre, "north", Gateway::builder()).await;
    site.report(json!({"online": true, "White": 1})).await;
    site.connect(&centre, "").await;
    site.wait_for(&centre, json!({"online": true, "settable": {"Beep": {"kind": "button"}}})).await;

    let local = site.gateway.get("/tidegate/v1/devices/fan").await.json();
    site.gateway.delete(&format!("/inventory/managedObjects/{}", text(&local["objectId"]))).await.expect(204);
    let gone = json!({"online": false, "values": {"White": {"value": 1, "quality": "stale"}}, "settable": null});
    site.wait_for(&centre, gone).await;
    site.network.set(Condition::Down);
    centre.restart().await;
    assert_eq!(centre.get(&site.path).await.json()["online"], false);

    site.network.set(Condition::Up);
    site.report(json!({"online": true, "White": 2})).await;
    site.wait_for(&centre, json!({"online": true, "values": {"White": {"value": 2, "quality": null}}})).await;
}

#[tokio::test]
async fn a_device_is_online_at_the_centre_again_when_its_silence_has_ended() {
    let centre = Gateway::start().await;
    let mut clock = StoppedClock::at(&jiff::Timestamp::now().to_string());
    let mut site = Site::install(&centre, "north", clock.gateway()).await;
    site.report(json!({"online": true, "White": 1})).await;
    site.connect(&centre, "").await;
    let local = site.gateway.get("/tidegate/v1/devices/fan").await.json();
    let interval = json!({"c8y_RequiredAvailability": {"responseInterval": 1}});
    site.gateway.put(&format!("/inventory/managedObjects/{}", text(&local["objectId"])), &interval).await.expect(200);
    site.report(json!({"White": 2})).await;
    clock.advance(2 * MINUTE_MS);
    site.wait_for(&centre, json!({"online": false})).await;
    clock.advance(1000);
    site.report(json!({"White": 3})).await;
    site.wait_for(&centre, json!({"online": true})).await;
}

#[tokio::test]
async fn a_link_refuses_a_replay() {
    let centre = Gateway::start().await;
    let site = Site::install(&centre, "north", Gateway::builder()).await;
    site.connect(&centre, "").await;
    let (succeeded, _, error) = site.gateway.run(&["output", "replay", "central", "--from", "7d"], "");
    assert!(!succeeded && error.contains("a link to a central gateway cannot take a replay"), "{error}");
}

#[tokio::test]
async fn traffic_is_small_and_one_device_too_many_stops_nothing() {
    let centre = Gateway::start().await;
    let mut site = Site::install(&centre, "north", Gateway::builder()).await;
    site.connect(&centre, "heartbeat = 300").await;
    site.network.set(Condition::Down);
    let fan = site.gateway.get("/tidegate/v1/devices/fan").await.json();
    let measurements = (0..500).map(|count| {
        let time = jiff::Timestamp::from_second(1_700_000_000 + 10 * count).unwrap().to_string();
        json!({"source": {"id": fan["objectId"]}, "type": "t", "time": time, "Count": {"Count": {"value": count}}})
    });
    let collection = json!({"measurements": Vec::from_iter(measurements)}).to_string();
    let media_type = "application/vnd.com.nsn.cumulocity.measurementcollection+json";
    site.gateway.call("POST", "/measurement/measurements").body(media_type, collection).await.expect(201);
    site.network.set(Condition::Up);
    site.wait_for(&centre, json!({"values": {"Count": {"value": 499}}})).await;
    assert!(site.network.traffic().bytes < 500 * 30, "{:?}", site.network.traffic());

    site.connect(&centre, "").await;
    eventually("an idle link carries only heartbeats", async || {
        site.network.set(Condition::Up);
        let has_two = async || Some(site.network.traffic()).filter(|traffic| traffic.requests >= 2);
        (eventually("two requests", has_two).await.bytes < 2 * 600).then_some(())
    })
    .await;

    let set_limit = |devices: u32| centre.put("/tidegate/v1/sites/north/limits", &json!({"maxDevices": devices}));
    set_limit(1).await.expect(200);
    site.fan.0.publish("home/lamp/values", 1, r#"{"Count":7}"#).await;
    site.report(json!({"White": 2})).await;
    site.wait_for(&centre, json!({"values": {"White": {"value": 2}}})).await;
    site.wait_for_output("the central gateway refuses the device 'lamp': The site has reached its limit").await;
    set_limit(2).await.expect(200);
    let lamp = "/tidegate/v1/devices/north:device:lamp";
    wait_for_json(
        &centre,
        lamp,
        "",
        &json!({"values": {"Count": {"value": 7}}, "settable": {"Beep": {"kind": "button"}}}),
    )
    .await;
}

#[tokio::test]
async fn a_site_offers_to_wait_only_without_a_backlog() {
    let centre = Gateway::start().await;
    let mut site = Site::install(&centre, "north", Gateway::builder()).await;
    site.connect(&centre, "").await;
    site.apply(&SITE_FILE.replace("batch = { maxDelayMs = 0 }", ""), "").await;
    site.report(json!({"Count": 0})).await;
    site.wait_until_idle().await;
    site.network.set(Condition::Losing(r#""canWait":true"#));
    site.report(json!({"Count": 1})).await;
    site.network.wait_for_faults(1).await;
    // Only a request that does not offer to wait gets through.
    site.report(json!({"Count": 2})).await;
    eventually("the first reading arrives", async || {
        stored_counts(&centre, &site.path).await.contains(&1).then_some(())
    })
    .await;
}

#[tokio::test]
async fn the_centre_cuts_the_days_of_a_record_where_the_site_does() {
    let centre = Gateway::start().await;
    let site = Site::install(&centre, "north", Gateway::builder()).await;
    site.apply(&super::SITE_FILE.replace("[site]\n", "[site]\ntimeZone = 'Asia/Kolkata'\n"), "").await;
    site.wait_for(&centre, json!({"values": {"Heat": {"value": 20}}})).await;
    let record = "/tidegate/v1/history/record?value=north:device:fan/Heat";
    crate::rules::wait_for_json(&centre, record, "", &json!({"timeZone": "Asia/Kolkata"})).await;
    let own = centre.device("own").await;
    centre.measure(&own, "t", 1).await;
    let mixed = centre.get(&format!("{record}&value=id:{own}/c8y_Reading.R")).await;
    mixed.expect_error(422, "the devices are in Asia/Kolkata and in UTC");
}
