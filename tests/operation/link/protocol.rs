//! Each end against another that misbehaves, or is of an earlier version.

use std::io::Write as _;

use flate2::Compression;
use flate2::write::GzEncoder;
use serde_json::{Value, json};

use super::{OUTPUTS, SITE_CONFIG, stored_counts};
use crate::cumulocity::uplink::text;
use crate::harness::{Gateway, MockEndpoint, MockReply};

const LINK: &str = "/tidegate/v1/link";
const STAMP: &str = "tidegate-link";

fn item(id: u64, api: &str, body: &Value) -> Value {
    json!({"id": id, "device": "fan", "api": api, "waitedSeconds": 0, "body": body})
}

fn data(items: &[Value]) -> Value {
    json!({"data": {"output": 1, "items": items}})
}

fn counts(ids: &[u64]) -> Value {
    let body = |id| json!({"type": "t", "time": "2027-01-05T12:00:00Z", "Count": {"Count": {"value": id}}});
    data(&Vec::from_iter(ids.iter().map(|id| item(*id, "measurements", &body(id)))))
}

#[tokio::test]
async fn the_centre_refuses_outdated_invalid_and_oversized_requests() {
    let centre = Gateway::start().await;
    let enrolled = centre.post("/tidegate/v1/sites", &json!({"name": "north"})).await.expect(201).json();
    let request = || centre.call("POST", LINK).user("north", &text(&enrolled["key"]));
    let first = request().json(&counts(&[9])).await.expect(412);
    let stored = request().header(STAMP, first.header(STAMP).unwrap()).json(&counts(&[1, 2])).await.expect(204);
    let send = |body: &Value| request().header(STAMP, stored.header(STAMP).unwrap()).json(body);
    // A repetition with further messages, a dead letter, and a request that the link has held up.
    send(&counts(&[1, 2, 3])).await.expect(204);
    send(&counts(&[3, 5])).await.expect(204);
    send(&counts(&[4])).await.expect(204);
    request().header(STAMP, first.header(STAMP).unwrap()).json(&counts(&[9])).await.expect(412);

    let poll = |open: usize, seconds: u32| json!({"poll": {"session": 1, "open": vec![1; open], "heartbeatSeconds": seconds, "wait": true}});
    for (body, status, reason) in [
        (json!({"future": {}}), 400, "upgrade the central gateway"),
        (counts(&[6; 1001]), 422, "items: may have at most 1000"),
        (poll(257, 1), 422, "open: may have at most 256"),
        (poll(0, 301), 422, "must be from 1 to 300"),
        (data(&[item(7, "managedobjects", &json!({"owner": "x"}))]), 422, "must be measurements"),
        (data(&[item(7, "states", &json!({"time": "noon", "values": {}}))]), 422, "need a `time`"),
    ] {
        send(&body).await.expect_error(status, reason);
    }
    let mut encoder = GzEncoder::new(Vec::new(), Compression::fast());
    encoder.write_all(&vec![b' '; 2 << 20]).unwrap();
    let inflated = request().header("content-encoding", "gzip").body("application/json", encoder.finish().unwrap());
    inflated.await.expect_error(413, "limits.body_bytes");
    assert_eq!(stored_counts(&centre, "/tidegate/v1/devices/north:device:fan").await, [1, 2, 3, 4, 5]);

    let no_step = json!({"name": "x", "type": "number", "step": 0, "atMostOnce": false, "confirmation": "report"});
    let devices = json!({"devices": [
        {"address": "good", "descriptions": {}},
        {"address": "wordy", "descriptions": {"x": {"diagnostic": false, "label": "x".repeat(20_000)}}},
        {"address": "stepless", "descriptions": {}, "settable": [{"value": no_step, "hasDriver": false}]},
    ]});
    let refusals = json!({
        "wordy": "Its labels and choices may have 16896 bytes. Shorten them.",
        "stepless": "The settable value \"x\" needs a step above 0.",
    });
    assert_eq!(send(&devices).await.expect(200).json(), refusals);

    let superseded = tokio::select! {
        response = send(&poll(0, 300)).into_future() => response,
        response = send(&poll(0, 300)).into_future() => response,
    };
    superseded.expect_error(409, "Another output uses this site's key");
}

#[tokio::test]
async fn messages_of_a_restored_site_arrive_although_their_ids_and_times_are_known() {
    let centre = Gateway::start().await;
    let enrolled = centre.post("/tidegate/v1/sites", &json!({"name": "north"})).await.expect(201).json();
    let request = || centre.call("POST", LINK).user("north", &text(&enrolled["key"]));
    let greeting = request().json(&json!({"results": []})).await.expect(412);
    let send = |items: &[Value]| request().header(STAMP, greeting.header(STAMP).unwrap()).json(&data(items));
    let time = "2027-01-05T12:00:00Z";
    let alarm = |status| json!({"type": "window", "time": time, "text": "Open", "severity": "MAJOR", "status": status});
    let count = |value| json!({"type": "t", "time": time, "Count": {"Count": {"value": value}}});
    let before =
        [item(1, "alarms", &alarm("ACTIVE")), item(2, "measurements", &count(1)), item(3, "measurements", &count(2))];
    send(&before).await.expect(204);

    // The backup had only the first message.
    let after = [before[0].clone(), item(2, "alarms", &alarm("CLEARED")), item(3, "measurements", &count(3))];
    for _ in 0..2 {
        send(&after).await.expect(204);
    }
    assert_eq!(stored_counts(&centre, "/tidegate/v1/devices/north:device:fan").await, [1, 2, 3]);
    let alarms = centre.get("/alarm/alarms").await.expect(200).json();
    assert_eq!(Vec::from_iter(alarms["alarms"].as_array().unwrap().iter().map(|alarm| &alarm["status"])), ["CLEARED"]);

    // A repetition differs if the site has got a unit meanwhile.
    let mut with_unit = count(3);
    with_unit["Count"]["Count"]["unit"] = "m".into();
    let mut repetition = data(&[item(3, "measurements", &with_unit)]);
    repetition["data"]["checkpoint"] = json!({"message": 3, "record": 0, "time": 0});
    request().header(STAMP, greeting.header(STAMP).unwrap()).json(&repetition).await.expect(204);
    assert_eq!(stored_counts(&centre, "/tidegate/v1/devices/north:device:fan").await, [1, 2, 3]);
}

#[tokio::test]
async fn a_site_explains_bad_settings_and_an_endpoint_that_takes_no_sites() {
    let site = Gateway::with_config(SITE_CONFIG).await;
    let endpoint = MockEndpoint::start().await;
    let push = json!({"uri": endpoint.url(""), "format": "tidegate", "user": "north", "password": "the-key"});
    let output = json!({"subscriber": "central", "push": push});
    for (field, value, reason) in [
        ("password", json!(null), "is required for the format tidegate"),
        ("gatewayId", json!("north"), "is for the format cumulocity only"),
        ("gzip", json!(false), "is not available for the format tidegate"),
        ("heartbeatSeconds", json!(301), "300"),
    ] {
        let mut invalid = output.clone();
        invalid["push"][field] = value;
        site.post(OUTPUTS, &invalid).await.expect_error(422, reason);
    }
    let with_topic = json!({"subscription": "all", "subscriber": "central", "push": push});
    site.post(OUTPUTS, &with_topic).await.expect_error(422, "needs an output with its own queue");

    let created = site.post(OUTPUTS, &output).await.expect(201).json();
    // An earlier version of Tidegate, and the login page of a network.
    for status in [404, 200] {
        endpoint.set_default(MockReply::Status(status));
        let tested = site.call("POST", &format!("{OUTPUTS}/{}/test", text(&created["id"]))).await.text();
        assert!(tested.contains("check the URI, or upgrade the central gateway"), "{tested}");
    }
    // Version 1 of the link has a stamp, but no greeting.
    endpoint.set_default(MockReply::Header(412, STAMP, "1.0"));
    let tested = site.call("POST", &format!("{OUTPUTS}/{}/test", text(&created["id"]))).await.text();
    assert!(tested.contains("older than 0.5.0; upgrade it"), "{tested}");
}
