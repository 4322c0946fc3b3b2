//! One site cannot use up the centre for the others.

use serde_json::{Value, json};

use super::{MockSite, SITES, count, device};
use crate::harness::{Gateway, eventually};
use crate::rules::StoppedClock;

const NOW: &str = "2027-03-01T12:00:00Z";
const SMALL_STORE: &str = "[store]\nmax_bytes = 4194304\n";

#[tokio::test]
async fn limits_of_devices_and_values_stop_only_what_is_new() {
    let mut centre = Gateway::start().await;
    let north = MockSite::enrol(&centre, "north").await;
    let south = MockSite::enrol(&centre, "south").await;
    centre.put(&north.path("/limits"), &json!({"maxDevices": 2, "maxValues": 3})).await.expect(200);
    let state = |name: &str, text: &str| [json!({"time": "2026-01-01T00:00:00Z", "values": {name: text}})];
    north.reading(&centre, "a", "flow").await.expect(204);
    north.reading(&centre, "b", "flow").await.expect(204);
    north.data(&centre, "b", "states", &state("mode", "eco")).await.expect(204);
    north.data(&centre, "b", "states", &state("mode", &"x".repeat(1024))).await.expect_error(422, "1024 bytes");
    for has_restarted in [false, true] {
        if has_restarted {
            centre.restart().await;
        }
        north.reading(&centre, "c", "flow").await.expect_error(422, "tidegate site update north --max-devices");
        north.reading(&centre, "a", "heat").await.expect_error(422, "limit of values (3)");
        north.data(&centre, "a", "states", &state("mode", "eco")).await.expect_error(422, "limit of values (3)");
        // A refill is refused too, so that the site keeps it as a dead letter.
        for (device, name, limit) in [("c", "flow", "limit of devices"), ("a", "heat", "limit of values")] {
            let body = json!({"type": "t", name: {name: {"value": 1}}});
            let item = json!({
                "id": 1_000_000, "device": device, "api": "measurements", "waitedSeconds": 0, "isReplayed": true,
                "body": body,
            });
            north.send(&centre, &json!({"data": {"output": 1, "items": [item]}})).await.expect_error(422, limit);
        }
        north.reading(&centre, "a", "flow").await.expect(204);
        south.reading(&centre, "c", "heat").await.expect(204);
    }
    assert!(centre.get("/tidegate/v1/status").await.text().contains("The site north has reached a limit"));

    let deleted = device(&centre, "north:device:b").await;
    centre.delete(&format!("/inventory/managedObjects/{}", deleted["objectId"].as_str().unwrap())).await.expect(204);
    north.reading(&centre, "c", "flow").await.expect(204);
    let raised = centre.put(&north.path("/limits"), &json!({"maxDevices": 3})).await.expect(200).json();
    assert_eq!((&raised["refusal"], &raised["limits"]["maxValues"]), (&Value::Null, &json!(3)));
    north.reading(&centre, "b", "flow").await.expect(204);
}

#[tokio::test]
async fn the_devices_of_a_site_are_reserved_for_it() {
    let mut centre = Gateway::with_config("[limits]\nobjects_per_tenant = 10").await;
    let own = json!({"name": "own"});
    let create_own = async |centre: &Gateway| centre.post("/inventory/managedObjects", &own).await;
    for _ in 0..6 {
        create_own(&centre).await.expect(201);
    }
    let too_large = json!({"name": "north", "limits": {"maxDevices": 5, "maxValues": 9}});
    centre.post(SITES, &too_large).await.expect_error(422, "only 4 are neither used nor reserved");
    let north = MockSite::enrol_with(&centre, "north", json!({"maxDevices": 3, "maxValues": 9})).await;
    create_own(&centre).await.expect(201);
    north.reading(&centre, "a", "flow").await.expect(204);
    centre.restart().await;
    create_own(&centre).await.expect_error(422, "2 are reserved for further devices of its sites");
    centre.put(&north.path("/limits"), &json!({"maxDevices": 4})).await.expect_error(422, "only 0 are neither");
    for name in ["b", "c"] {
        north.reading(&centre, name, "flow").await.expect(204);
    }

    let deleted = device(&centre, "north:device:b").await;
    centre.delete(&format!("/inventory/managedObjects/{}", deleted["objectId"].as_str().unwrap())).await.expect(204);
    create_own(&centre).await.expect_error(422, "1 are reserved");
    centre.put(&north.path("/limits"), &json!({"maxDevices": 2})).await.expect(200);
    create_own(&centre).await.expect(201);

    // The site adopts its devices again, so they need no free objects.
    centre.delete(&north.path("")).await.expect(204);
    let north = MockSite::enrol_with(&centre, "north", json!({"maxDevices": 2, "maxValues": 9})).await;
    north.reading(&centre, "a", "flow").await.expect(204);
}

#[tokio::test]
async fn number_of_sites_is_limited() {
    let mut centre = Gateway::start().await;
    centre.stop().await;
    let sql = r#"WITH RECURSIVE n(i) AS (VALUES (1) UNION ALL SELECT i + 1 FROM n WHERE i < 999)
        INSERT INTO site(id, name, key_hash, limits)
        SELECT 1000000000 + i, 's' || i, x'00', '{"maxDevices":1,"maxValues":1,"diskWeight":1}' FROM n"#;
    sqlx::query(sql).execute(&mut centre.database().await).await.unwrap();
    centre.start_process().await;
    MockSite::enrol(&centre, "last").await;
    centre.post(SITES, &json!({"name": "more"})).await.expect_error(422, "can have 1000 sites");
}

/// About 50 KB of measurements or events that do not compress well.
fn bulky(time: &str, round: u64) -> Vec<Value> {
    let object = |index: u64| {
        let noise = |n: u64| format!("{:x}", (round << 20 | index << 10 | n).wrapping_mul(0x9e37_79b9_7f4a_7c15));
        json!({"type": "t", "time": time, "text": (0..30).map(noise).collect::<String>(), "v": {"v": {"value": index}}})
    };
    (0..90).map(object).collect()
}

/// Sends until the site's share is full, and returns the number of objects that were accepted.
async fn fill(centre: &Gateway, site: &MockSite, api: &str, time: &str) -> u64 {
    let mut accepted = 0;
    for round in 0..100 {
        let batch = bulky(time, round);
        let response = site.data(centre, "pump", api, &batch).await;
        if response.status != 204 {
            response.expect_error(429, "filled its share");
            return accepted;
        }
        accepted += batch.len() as u64;
    }
    panic!("the site has sent more than the store holds");
}

async fn wait_until_accepted(centre: &Gateway, clock: &mut StoppedClock, site: &MockSite) {
    eventually("free space", async || {
        clock.advance(10_000);
        (site.reading(centre, "pump", "v").await.status == 204).then_some(())
    })
    .await;
}

#[tokio::test]
async fn full_share_makes_only_its_site_wait() {
    let mut clock = StoppedClock::at(NOW);
    let mut centre = clock.gateway().config(SMALL_STORE).start().await;
    let north = MockSite::enrol(&centre, "north").await;
    let south = MockSite::enrol(&centre, "south").await;
    let used_before = centre.metric("tidegate_store_used_bytes").await;
    let accepted = fill(&centre, &north, "measurements", NOW).await;
    let share = north.status(&centre).await["maxBytes"].as_f64().unwrap();
    let used = centre.metric("tidegate_store_used_bytes").await - used_before;
    assert!((0.6..1.1).contains(&(used / share)), "{used} of {share}");
    assert_eq!(device(&centre, "north:device:pump").await["values"]["v"]["quality"], "stale");
    south.reading(&centre, "pump", "v").await.expect(204);

    // A crash loses the estimate, so the centre has to measure.
    centre.kill9();
    centre.start_process().await;
    north.heartbeat(&centre).await.expect(204);
    eventually("the measurement", async || {
        let status = north.status(&centre).await;
        (status["isFilling"] == true && status["storedBytes"].as_f64()? > 0.95 * share).then_some(())
    })
    .await;
    assert!(centre.get("/tidegate/v1/status").await.text().contains("The site north is filling its share"));
    let accepted = accepted + fill(&centre, &north, "measurements", NOW).await;
    centre.put(&north.path("/limits"), &json!({"diskWeight": 2})).await.expect(200);
    north.reading(&centre, "pump", "v").await.expect(204);
    assert_eq!(count(&centre, "north:device:pump", "measurement").await, accepted + 1);
    assert_eq!(device(&centre, "north:device:pump").await["values"]["v"]["quality"], Value::Null);

    fill(&centre, &north, "events", NOW).await;
    centre.delete("/event/events?dateFrom=1970-01-01").await.expect(204);
    wait_until_accepted(&centre, &mut clock, &north).await;
}

#[tokio::test]
async fn with_delete_oldest_a_site_replaces_only_its_own_history() {
    let mut clock = StoppedClock::at(NOW);
    let centre =
        clock.gateway().config(&format!("{SMALL_STORE}[retention]\nwhen_full = 'delete-oldest'")).start().await;
    let north = MockSite::enrol(&centre, "north").await;
    let south = MockSite::enrol(&centre, "south").await;
    south.data(&centre, "pump", "events", &bulky("2027-02-01T00:00:00Z", 0)).await.expect(204);
    let accepted = fill(&centre, &north, "events", NOW).await;
    wait_until_accepted(&centre, &mut clock, &north).await;
    let kept = count(&centre, "north:device:pump", "event").await;
    assert!((accepted / 2..accepted).contains(&kept), "{kept} of {accepted}");
    assert_eq!(north.status(&centre).await["isFilling"], false);
    assert_eq!(count(&centre, "south:device:pump", "event").await, 90);
}

#[tokio::test]
async fn by_default_a_site_gives_up_only_its_history_beyond_60_days() {
    let mut clock = StoppedClock::at(NOW);
    let centre = clock.gateway().default_retention().config(SMALL_STORE).start().await;
    let north = MockSite::enrol(&centre, "north").await;
    let south = MockSite::enrol(&centre, "south").await;
    let sources = [(&south, "old", "2026-01-01"), (&north, "old", "2026-06-01"), (&north, "new", "2027-02-01")];
    for (site, device, date) in sources {
        site.data(&centre, device, "measurements", &bulky(&format!("{date}T00:00:00Z"), 0)).await.expect(204);
    }
    assert!(centre.run(&["compact"], "").0);
    let events = fill(&centre, &north, "events", NOW).await;
    clock.advance(10_000);
    eventually("the deletion", async || (count(&centre, "north:device:old", "measurement").await == 0).then_some(()))
        .await;
    assert_eq!(count(&centre, "north:device:pump", "event").await, events);
    for address in ["north:device:new", "south:device:old"] {
        assert_eq!(count(&centre, address, "measurement").await, 90);
    }
}
