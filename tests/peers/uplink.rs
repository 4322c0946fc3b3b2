//! The Cumulocity uplink through a long outage and two crashes.

use std::collections::HashMap;
use std::time::Duration;

use serde_json::json;

use crate::cumulocity::uplink::{FAULT, OPERATIONS, Site, create, text, update};
use crate::harness::{PASSWORD, event, eventually, measurement, operation};

const MESSAGES: u64 = 100_000;
/// Each round is a bulk request of measurements, followed by one event.
const ROUND: u64 = 1000;
const DEVICES: [&str; 7] = ["d0", "d1", "d2", "d3", "d4", "d5", "d6"];

/// The device of the message with this number.
fn device_of(number: u64) -> usize {
    usize::try_from(number).unwrap() % DEVICES.len()
}

async fn produce(site: &Site, first: u64) {
    let device = |number| &*site.devices[device_of(number)];
    let last = first + ROUND - 1;
    let measurements: Vec<_> = (first..last).map(|number| measurement(device(number), "t", number)).collect();
    let bulk = site.gateway.call("POST", "/measurement/measurements").json(&json!({"measurements": measurements}));
    bulk.header("X-Cumulocity-Processing-Mode", "TRANSIENT").await.expect(201);
    create(&site.gateway, "/event/events", &event(device(last), "round", &last.to_string())).await;
}

#[tokio::test]
#[ignore = "takes about a minute"]
async fn backlog_of_an_outage_reaches_the_right_devices_in_order_across_two_kills() {
    let mut site = Site::start(&DEVICES, &["measurements", "events"], PASSWORD).await;
    produce(&site, 0).await;
    site.drain().await;
    let mut cloud_devices = Vec::new();
    for name in DEVICES {
        cloud_devices.push(site.cloud_id(&format!("box1:device:{name}")).await);
    }

    site.cloud.stop().await;
    for round in 1..=MESSAGES / ROUND {
        produce(&site, round * ROUND).await;
        if round == MESSAGES / ROUND / 2 {
            site.gateway.kill9();
            // The second kill comes when the cloud has a request's data, but the position is not yet stored.
            site.gateway.set_env(FAULT, "kill-at:uplink-sent:61");
            site.gateway.start_process().await;
        }
    }
    site.gateway.wait_for_backlog("Cloud", "uplink", MESSAGES).await;
    site.cloud.start_process().await;
    let restart = create(&site.cloud, OPERATIONS, &operation(&cloud_devices[3])).await;
    site.wait_for_kill().await;
    site.gateway.start_process().await;
    let local = text(&site.local_operations(&site.devices[3], 1).await[0]["id"]);
    for status in ["EXECUTING", "SUCCESSFUL"] {
        update(&site.gateway, OPERATIONS, &local, json!({"status": status})).await;
        site.wait_for_status(&restart, status).await;
    }
    // In steps, so that each fits the timeout on a slow machine.
    for remaining in [MESSAGES / 2, MESSAGES / 4, 0] {
        eventually("the backlog shrinks", async || {
            let topic = site.gateway.get("/tidegate/v1/topics/persistent/Cloud").await.expect(200).json();
            tokio::time::sleep(Duration::from_millis(200)).await;
            topic["consumers"][0]["messages"].as_u64().filter(|messages| *messages <= remaining)
        })
        .await;
    }
    site.local_operations(&site.devices[3], 1).await;
    assert_eq!(site.gateway.get(&site.output).await.expect(200).json()["deadLetters"]["count"], 0);

    // The cloud assigns ids in order of arrival.
    site.cloud.stop().await;
    let stored = sqlx::query_as::<_, (i64, i64, String, bool)>(
        "SELECT source, CAST(ifnull(json ->> '$.c8y_Reading.R.value', json ->> '$.text') AS INTEGER),
           json ->> '$.tidegate_Uplink.messageId', is_event
         FROM (SELECT id, source, '{' || body || '}' AS json, false AS is_event FROM measurement
               UNION ALL SELECT id, source, '{' || body || '}', true FROM event) ORDER BY id",
    );
    let stored = stored.fetch_all(&mut site.cloud.database().await).await.unwrap();
    let mut next: Vec<u64> = (0..).take(DEVICES.len()).collect();
    let (mut numbers, mut repeats) = (HashMap::new(), 0);
    for (source, number, message_id, is_event) in stored {
        let number = number.cast_unsigned();
        let device = device_of(number);
        assert_eq!(source.to_string(), cloud_devices[device], "the device of message {number}");
        if let Some(original) = numbers.insert(message_id, number) {
            // No event was in flight at either kill.
            assert!(original == number && !is_event, "message {number} has the marker of message {original}");
            repeats += 1;
        } else {
            assert_eq!(number, next[device], "the next message of device {device}");
            next[device] += DEVICES.len() as u64;
        }
    }
    assert_eq!(numbers.len() as u64, ROUND + MESSAGES);
    // About a third of the backlog was sent before the kill, and only the last second of it may be repeated.
    assert!(repeats < MESSAGES / 5, "{repeats} repeats");
}
