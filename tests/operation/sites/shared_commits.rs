//! The measurements of sites that can wait share the centre's commits.

use std::time::{Duration, Instant};

use futures_util::future::join_all;

use super::*;
use crate::harness::{MockEndpoint, MockReply, eventually};
use crate::operation::small_machines::{commit_count, expect_no_wait};
use crate::storage::crash::switches::FaultSwitches;

fn batch(id: u64, api: &str, body: &Value, can_wait: bool) -> Value {
    let item = json!({"id": id, "device": "pump", "api": api, "waitedSeconds": 0, "body": body});
    json!({"data": {"output": 2, "items": [item], "canWait": can_wait}})
}

#[tokio::test]
async fn a_held_response_does_not_add_to_the_delay_of_the_next_batch() {
    const DELAY: Duration = Duration::from_millis(500);
    let site = Gateway::with_config("[push]\nallowed_networks = '127.0.0.1'").await;
    let mut endpoint = MockEndpoint::start().await;
    endpoint.set_default(MockReply::After(DELAY));
    let pump = site.device("pump").await;
    let output = json!({"uri": endpoint.url("/"), "batch": {"maxDelayMs": DELAY.as_millis()}});
    site.put("/tidegate/v1/site", &json!({"outputs": {"slow": output}})).await.expect(200);
    site.measure(&pump, "t", 1).await;
    let mut previous = endpoint.next().await.received_at;
    eventually("a batch soon after the response", async || {
        site.measure(&pump, "t", 1).await;
        let earlier = previous;
        previous = endpoint.next().await.received_at;
        (previous - earlier < 2 * DELAY).then_some(())
    })
    .await;
}

#[tokio::test]
async fn only_measurements_that_can_wait_are_deferred() {
    let switches = FaultSwitches::new();
    let centre = switches.gateway().start().await;
    let mut sites = Vec::new();
    for number in 0..10 {
        let site = MockSite::enrol(&centre, &format!("site{number}")).await;
        site.reading(&centre, "pump", "t").await.expect(204);
        sites.push(site);
    }
    let measurement = json!({"type": "t", "t": {"t": {"value": 1}}});
    let started = Instant::now();
    let before = commit_count(&centre).await;
    let send = async |(number, site): (u64, &MockSite)| {
        // Simultaneous requests would share a commit anyway.
        tokio::time::sleep(Duration::from_millis(60 * number)).await;
        site.send(&centre, &batch(0, "measurements", &measurement, true)).await.expect(204);
        assert_eq!(count(&centre, &format!("{}:device:pump", site.name), "measurement").await, 2);
    };
    join_all((0..).zip(&sites).map(send)).await;
    let commits = commit_count(&centre).await - before;
    assert!(commits <= started.elapsed().as_secs() + 4, "{commits} commits in {:?}", started.elapsed());

    let alarm = json!({"type": "smoke", "severity": "MAJOR", "text": "Smoke"});
    let mut id = 0;
    for (api, body, can_wait) in [("alarms", alarm, true), ("measurements", measurement, false)] {
        expect_no_wait(&switches, "a prompt response", async || {
            id += 1;
            sites[0].send(&centre, &batch(id, api, &body, can_wait)).await.expect(204);
        })
        .await;
    }
}
