//! Alarms: de-duplication, updates, and the counts of open alarms on the device.

use super::*;
use crate::harness::SeededRng;

/// The `c8y_ActiveAlarmsStatus` fragment with the given counts per severity.
fn alarm_counts(counts: &[(&str, u64)]) -> Value {
    let mut open = json!({"critical": 0, "major": 0, "minor": 0, "warning": 0});
    counts.iter().for_each(|(severity, count)| open[severity] = json!(count));
    open
}

// Cumulocity OpenAPI, "Alarm de-duplication".
#[tokio::test]
async fn open_alarm_of_the_same_type_is_deduplicated() {
    let (gateway, device, mut consumer) = set_up_consumer(Gateway::start().await, &["alarms"]).await;
    let mut new = alarm(&device, "hot", "MAJOR");
    (new["count"], new["firstOccurrenceTime"]) = (json!(7), json!("2020-01-01"));
    let first = gateway.post(ALARMS, &new).await.expect(201).json();
    assert_eq!((&first["status"], &first["count"]), (&json!("ACTIVE"), &json!(1)), "the client cannot set the count");
    assert_eq!((first.get("firstOccurrenceTime"), &first["source"]["name"]), (None, &json!("pump")));
    assert_eq!(first["history"]["auditRecords"], json!([]));
    assert!(first["history"]["self"].is_string());
    let created = next_notification(&mut consumer).await;
    assert_notification(&created, "alarms", &device, "CREATE");
    assert_eq!(created.2, first);

    let mut second = alarm(&device, "hot", "MINOR");
    second["time"] = json!("2026-11-02T14:00:00.000+02:00");
    second["text"] = json!("Hotter");
    let repeated = gateway.post(ALARMS, &second).await.expect(201).json();
    assert_eq!((id(&repeated), &repeated["count"], &repeated["time"]), (id(&first), &json!(2), &second["time"]));
    assert_eq!(repeated["firstOccurrenceTime"], TIME);
    assert_eq!(
        (&repeated["severity"], &repeated["text"]),
        (&first["severity"], &first["text"]),
        "a repeat does not change other fields"
    );
    let updated = next_notification(&mut consumer).await;
    assert_notification(&updated, "alarms", &device, "UPDATE");
    assert_eq!(updated.2, repeated);

    let path = format!("{ALARMS}/{}", id(&first));
    gateway.put(&path, &json!({"status": "ACKNOWLEDGED"})).await.expect(200);
    assert_eq!(next_notification(&mut consumer).await.2["status"], "ACKNOWLEDGED");
    let third = gateway.post(ALARMS, &alarm(&device, "hot", "MAJOR")).await.expect(201).json();
    assert_eq!((id(&third), &third["count"], &third["status"]), (id(&first), &json!(3), &json!("ACKNOWLEDGED")));
    assert_eq!(next_notification(&mut consumer).await.2, third);
    for other in [alarm(&device, "cold", "MAJOR"), alarm(&gateway.device("valve").await, "hot", "MAJOR")] {
        assert_ne!(id(&gateway.post(ALARMS, &other).await.expect(201).json()), id(&first));
    }
    gateway.put(&path, &json!({"status": "CLEARED"})).await.expect(200);
    let fresh = gateway.post(ALARMS, &alarm(&device, "hot", "MAJOR")).await.expect(201).json();
    assert_eq!((id(&fresh) == id(&first), &fresh["count"]), (false, &json!(1)), "a cleared alarm is not reopened");
}

// A device that was offline sends the alarms that it buffered.
#[tokio::test]
async fn late_occurrence_does_not_move_the_time_back() {
    let gateway = Gateway::shared().await;
    let device = gateway.device("pump").await;
    for (time, count, first, last) in [
        ("10:00", 1, None, "10:00"),
        ("09:40", 2, Some("09:40"), "10:00"),
        ("09:50", 3, Some("09:40"), "10:00"),
        ("10:20", 4, Some("09:40"), "10:20"),
    ] {
        let at = |time: &str| json!(format!("2026-11-01T{time}:00.000Z"));
        let mut new = alarm(&device, "hot", "MAJOR");
        new["time"] = at(time);
        let created = gateway.post(ALARMS, &new).await.expect(201).json();
        assert_eq!((&created["count"], &created["time"]), (&json!(count), &at(last)), "{time}");
        assert_eq!(created.get("firstOccurrenceTime"), first.map(at).as_ref(), "{time}");
    }
}

// Sixteen clients raise the same alarm concurrently. The result is one alarm that counts every request.
#[tokio::test]
async fn concurrent_occurrences_are_all_counted() {
    let gateway = Gateway::shared().await;
    let device = gateway.device("pump").await;
    let new = alarm(&device, "hot", "MAJOR");
    let raise = async || gateway.post(ALARMS, &new).await.expect(201);
    futures_util::future::join_all((0..16).map(|_| async { raise().await })).await;
    let list = gateway.get(ALARMS).await.expect(200).json();
    assert_eq!(list["alarms"].as_array().unwrap().len(), 1);
    assert_eq!(list["alarms"][0]["count"], 16);
    let object = gateway.get(&format!("/inventory/managedObjects/{device}")).await.expect(200).json();
    assert_eq!(object["c8y_ActiveAlarmsStatus"], alarm_counts(&[("major", 1)]));
}

// A client that disconnects must not release the lock on the alarm that its request is updating. No occurrence may be
// lost or notified twice.
#[tokio::test]
async fn client_disconnects_do_not_corrupt_the_count() {
    const CLIENTS: usize = 12;
    const REQUESTS: usize = 15;
    let (gateway, device, mut consumer) = set_up_consumer(Gateway::start().await, &["alarms"]).await;
    let body = alarm(&device, "hot", "MAJOR").to_string();
    let request = format!(
        "POST {ALARMS} HTTP/1.1\r\nHost: x\r\nContent-Length: {}\r\n\
         Authorization: Basic ZWRnZS9hZG1pbjpjb3JyZWN0IGhvcnNlIGJhdHRlcnkgc3RhcGxl\r\n\r\n{body}",
        body.len()
    );
    let client = async |client: usize| {
        for request_index in 0..REQUESTS {
            let mut socket = TcpStream::connect(gateway.addr).await.unwrap();
            socket.write_all(request.as_bytes()).await.unwrap();
            tokio::time::sleep(Duration::from_micros(((request_index * CLIENTS + client) * 20) as u64)).await;
        }
    };
    futures_util::future::join_all((0..CLIENTS).map(client)).await;
    let last = gateway.post(ALARMS, &alarm(&device, "hot", "MAJOR")).await.expect(201).json();
    let count = last["count"].as_u64().unwrap();
    assert!(count > 1, "some of the abandoned requests were processed");
    for expected in 1..=count {
        assert_eq!(next_notification(&mut consumer).await.2["count"], expected);
    }
}

#[tokio::test]
async fn device_alarm_counts_are_notified_before_the_alarm() {
    let (gateway, device, mut consumer) = set_up_consumer(Gateway::shared().await, &["managedobjects", "alarms"]).await;
    let object = format!("/inventory/managedObjects/{device}");
    let created = gateway.get(&object).await.expect(200).json();
    let mut expect = async |status: Option<&[(&str, u64)]>, action: &str| {
        if let Some(status) = status.map(alarm_counts) {
            let changed = next_notification(&mut consumer).await;
            assert_notification(&changed, "managedobjects", &device, "UPDATE");
            assert_eq!((&changed.2["c8y_ActiveAlarmsStatus"], &changed.2["name"]), (&status, &json!("pump")));
            let stored = gateway.get(&object).await.expect(200).json();
            assert_eq!((&stored["c8y_ActiveAlarmsStatus"], &stored["lastUpdated"]), (&status, &created["lastUpdated"]));
        }
        if !action.is_empty() {
            assert_notification(&next_notification(&mut consumer).await, "alarms", &device, action);
        }
    };
    let post = async |kind: &str, severity: &str| {
        let created = gateway.post(ALARMS, &alarm(&device, kind, severity)).await.expect(201).json();
        format!("{ALARMS}/{}", id(&created))
    };
    let hot = post("hot", "MAJOR").await;
    expect(Some(&[("major", 1)]), "CREATE").await;
    post("hot", "MAJOR").await;
    expect(None, "UPDATE").await;
    let cold = post("cold", "CRITICAL").await;
    expect(Some(&[("major", 1), ("critical", 1)]), "CREATE").await;
    gateway.put(&hot, &json!({"severity": "WARNING"})).await.expect(200);
    expect(Some(&[("critical", 1), ("warning", 1)]), "UPDATE").await;
    gateway.put(&hot, &json!({"status": "ACKNOWLEDGED"})).await.expect(200);
    expect(None, "UPDATE").await;
    // Cumulocity OpenAPI: "If the update operation doesn't change anything … no notifications will be sent."
    let before = gateway.get(&cold).await.expect(200).json();
    let same = json!({"status": "ACTIVE", "severity": "CRITICAL", "text": "Too hot", "id": before["id"]});
    assert_eq!(gateway.put(&cold, &same).await.expect(200).json(), before);
    gateway.put(&cold, &json!({"status": "CLEARED"})).await.expect(200);
    expect(Some(&[("warning", 1)]), "UPDATE").await;
    gateway.put(&cold, &json!({"status": "ACTIVE"})).await.expect(200);
    expect(Some(&[("critical", 1), ("warning", 1)]), "UPDATE").await;
    // A bulk delete sends no notifications for the alarms.
    gateway.delete(&format!("{ALARMS}?source={device}&severity=CRITICAL")).await.expect(204);
    expect(Some(&[("warning", 1)]), "").await;
    gateway.put(&format!("{ALARMS}?source={device}&resolved=false"), &json!({"status": "CLEARED"})).await.expect(200);
    expect(Some(&[]), "UPDATE").await;
    gateway.put(&object, &json!({"end": true})).await.expect(200);
    expect(None, "").await;
    assert_eq!(next_notification(&mut consumer).await.2["end"], true, "there were no other notifications");
}

// Compares random alarm operations on one device with a simple model. Set `TIDEGATE_ALARMS_SEED` to repeat a failed
// run.
#[tokio::test]
async fn random_operations_match_a_model() {
    const SEVERITIES: [&str; 4] = ["CRITICAL", "MAJOR", "MINOR", "WARNING"];
    const STATUSES: [&str; 3] = ["ACTIVE", "ACKNOWLEDGED", "CLEARED"];
    struct ModelAlarm {
        id: String,
        kind: usize,
        severity: &'static str,
        status: &'static str,
        count: u64,
    }
    let gateway = Gateway::start().await;
    let device = gateway.device("pump").await;
    let mut dice = SeededRng::new("TIDEGATE_ALARMS_SEED");
    let seed = dice.seed();
    let mut random = |below: usize| usize::try_from(dice.below(below as u64)).unwrap();
    let mut alarms: Vec<ModelAlarm> = Vec::new();
    for step in 0..200 {
        let kind = random(3);
        let severity = SEVERITIES[random(4)];
        let status = STATUSES[random(3)];
        match random(10) {
            0..5 => {
                let created =
                    gateway.post(ALARMS, &alarm(&device, &kind.to_string(), severity)).await.expect(201).json();
                let open = |alarm: &&mut ModelAlarm| alarm.kind == kind && alarm.status != "CLEARED";
                // De-duplication prefers an ACTIVE alarm, then the newest.
                match alarms
                    .iter_mut()
                    .filter(open)
                    .max_by_key(|alarm| (alarm.status == "ACTIVE", alarm.id.parse::<u64>().unwrap()))
                {
                    Some(alarm) => {
                        alarm.count += 1;
                        assert_eq!(id(&created), alarm.id, "seed {seed}, step {step}");
                    }
                    None => alarms.push(ModelAlarm {
                        id: id(&created).to_owned(),
                        kind,
                        severity,
                        status: "ACTIVE",
                        count: 1,
                    }),
                }
            }
            5..8 if !alarms.is_empty() => {
                let chosen = random(alarms.len());
                let chosen = &mut alarms[chosen];
                let patch = json!({"status": status, "severity": severity});
                gateway.put(&format!("{ALARMS}/{}", chosen.id), &patch).await.expect(200);
                (chosen.status, chosen.severity) = (status, severity);
            }
            8 => {
                let path = format!("{ALARMS}?source={device}&type={kind}");
                gateway.put(&path, &json!({"status": status})).await.expect(200);
                alarms.iter_mut().filter(|alarm| alarm.kind == kind).for_each(|alarm| alarm.status = status);
            }
            _ => {
                let path = format!("{ALARMS}?source={device}&type={kind}&severity={severity}");
                gateway.delete(&path).await.expect(204);
                alarms.retain(|alarm| alarm.kind != kind || alarm.severity != severity);
            }
        }
        let mut expected = alarm_counts(&[]);
        for alarm in alarms.iter().filter(|alarm| alarm.status != "CLEARED") {
            let count = &mut expected[alarm.severity.to_lowercase()];
            *count = json!(count.as_u64().unwrap() + 1);
        }
        let object = gateway.get(&format!("/inventory/managedObjects/{device}")).await.expect(200).json();
        let actual = object.get("c8y_ActiveAlarmsStatus").cloned().unwrap_or_else(|| alarm_counts(&[]));
        assert_eq!(actual, expected, "seed {seed}, step {step}");
    }
    let page = gateway.get(&format!("{ALARMS}?pageSize=2000&revert=true")).await.expect(200).json();
    let mut listed: Vec<_> = page["alarms"].as_array().unwrap().iter().collect();
    listed.sort_by_key(|alarm| id(alarm).parse::<u64>().unwrap());
    alarms.sort_by_key(|alarm| alarm.id.parse::<u64>().unwrap());
    assert_eq!(listed.len(), alarms.len(), "seed {seed}");
    for (actual, model) in listed.into_iter().zip(&alarms) {
        let fields = (id(actual), &actual["severity"], &actual["status"], actual["count"].as_u64());
        let expected = (&*model.id, &json!(model.severity), &json!(model.status), Some(model.count));
        assert_eq!(fields, expected, "seed {seed}");
    }
}

#[tokio::test]
async fn update_changes_only_mutable_fields() {
    let gateway = Gateway::start().await;
    let device = gateway.device("pump").await;
    let created = gateway.post(ALARMS, &alarm(&device, "hot", "MAJOR")).await.expect(201).json();
    let path = format!("{ALARMS}/{}", id(&created));
    let patch = json!({"text": "Cooler", "severity": "MINOR", "status": "ACKNOWLEDGED", "c8y_T": {"T": 1}});
    let changed = gateway.put(&path, &patch).await.expect(200).json();
    for (name, value) in patch.as_object().unwrap() {
        assert_eq!(&changed[name], value);
    }
    assert_eq!(gateway.get(&path).await.expect(200).json(), changed);
    for fixed in ["type", "time", "count", "firstOccurrenceTime", "creationTime", "lastUpdated"] {
        gateway
            .put(&path, &json!({fixed: created["time"]}))
            .await
            .expect_error(422, &format!("{fixed}: cannot be changed"));
    }
    for name in ["status", "severity"] {
        gateway.put(&path, &json!({name: 1})).await.expect_error(422, name);
    }
    // c8y_api 3.7.3 sends the source with every change.
    let ignored = json!({"id": "1", "self": "x", "source": {"id": "1"}, "history": created["history"]});
    for same in [ignored, json!({"status": null, "severity": null, "text": null, "type": null, "time": null})] {
        assert_eq!(gateway.put(&path, &same).await.expect(200).json(), changed, "{same}");
    }
    assert_eq!(gateway.get(&path).await.expect(200).json(), changed);
    let changed = gateway.put(&path, &json!({"text": 5, "c8y_T": null})).await.expect(200).json();
    assert_eq!((&changed["text"], changed.get("c8y_T")), (&json!("5"), None));
    for unknown in ["1", "abc"] {
        let refused = gateway.put(&format!("{ALARMS}/{unknown}"), &patch).await;
        assert_eq!(refused.json()["error"], "alarm/Not Found");
        refused.expect_error(404, "Finding alarm from database failed");
    }
    gateway.delete(&path).await.expect_error(405, "GET, PUT");
    for no_filter in ["", "?revert=true", "?withSourceAssets=false"] {
        let call = gateway.put(&format!("{ALARMS}{no_filter}"), &json!({"status": "CLEARED"}));
        call.await.expect_error(422, "At least one query parameter");
    }
    gateway.put(&format!("{ALARMS}?source={device}"), &json!({"text": "x"})).await.expect_error(422, "status");
    for method in ["PUT", "DELETE"] {
        for (query, name) in
            [(format!("sorce={device}"), "sorce"), (format!("source={device}&type="), "type: must not be")]
        {
            let call = gateway.call(method, &format!("{ALARMS}?{query}")).json(&json!({"status": "CLEARED"}));
            call.await.expect_error(422, name);
        }
    }
    assert_eq!(gateway.get(&path).await.expect(200).json(), changed);
    // c8y_api sends whole alarms in a bulk update. Only the status is applied.
    let whole = json!({"status": "CLEARED", "text": "x", "severity": "CRITICAL", "source": {"id": "1"}});
    gateway.put(&format!("{ALARMS}?source={device}&status=acknowledged"), &whole).await.expect(200);
    let cleared = gateway.get(&path).await.expect(200).json();
    assert_eq!((&cleared["status"], &cleared["text"]), (&json!("CLEARED"), &changed["text"]));
}

#[tokio::test]
async fn upsert_updates_the_open_alarm_or_creates_one() {
    let (gateway, device, mut consumer) = set_up_consumer(Gateway::start().await, &["alarms"]).await;
    let upsert = async |query: &str, status: u16, fields: Value| {
        let mut alarm = fields;
        (alarm["source"], alarm["type"]) = (json!({"id": device}), json!("hot"));
        let response = gateway.post(&format!("{ALARMS}/upsert{query}"), &alarm).await.expect(status);
        (response.header("location").map(str::to_owned), response.json())
    };
    let (location, raised) = upsert("", 201, json!({})).await;
    let first = &raised["alarm"];
    assert_eq!((location.as_deref(), &raised["previousState"]), (first["self"].as_str(), &Value::Null));
    assert_eq!((&first["severity"], &first["status"], &first["text"]), (&json!("MAJOR"), &json!("ACTIVE"), &json!("")));
    assert_eq!((&first["time"], &first["count"]), (&first["creationTime"], &json!(1)));
    assert_notification(&next_notification(&mut consumer).await, "alarms", &device, "CREATE");

    let fields = json!({"text": "Hotter", "severity": "CRITICAL", "time": "2020-01-01", "c8y_T": {"T": 1}});
    let (location, changed) = upsert("", 200, fields).await;
    let second = &changed["alarm"];
    assert_eq!((location, &changed["previousState"], id(second)), (None, first, id(first)));
    assert_eq!(
        (&second["text"], &second["severity"], &second["c8y_T"]["T"]),
        (&json!("Hotter"), &json!("CRITICAL"), &json!(1))
    );
    assert_eq!((&second["time"], &second["count"]), (&first["time"], &json!(1)));
    assert_eq!(next_notification(&mut consumer).await.2, *second);
    let (_, same) = upsert("?incrementCount=false", 200, json!({"text": null, "severity": null})).await;
    assert_eq!((&same["alarm"], &same["previousState"]), (second, second));
    assert_eq!(upsert("?incrementCount=true", 200, json!({})).await.1["alarm"]["count"], 2);
    assert_eq!(
        next_notification(&mut consumer).await.2["count"],
        2,
        "an upsert that changes nothing sends no notification"
    );
    upsert("", 200, json!({"status": "CLEARED"})).await;
    assert_ne!(id(&upsert("", 201, json!({})).await.1["alarm"]), id(first));

    let path = format!("{ALARMS}/upsert");
    let other = json!({"source": {"id": device}, "type": "cold"});
    let transient = gateway.post(&path, &other).header(MODE, "TRANSIENT").await.expect(201);
    assert_eq!(transient.header("location"), transient.json()["alarm"]["self"].as_str(), "as for every other object");
    gateway.post(&path, &json!({"text": "x"})).await.expect_error(422, "source,type");
    gateway.post(&path, &json!({"source": {"id": "1"}, "type": "t"})).await.expect_error(404, "source.id");
    gateway.get(&path).await.expect_error(405, "POST");
}

// Cumulocity sends a notification for each alarm that a bulk update changes.
#[tokio::test]
async fn bulk_update_notifies_each_changed_alarm() {
    let (gateway, device, mut consumer) = set_up_consumer(Gateway::start().await, &["alarms"]).await;
    let mut created = Vec::new();
    for kind in ["a", "b", "c"] {
        created.push(gateway.post(ALARMS, &alarm(&device, kind, "MAJOR")).await.expect(201).json());
        assert_notification(&next_notification(&mut consumer).await, "alarms", &device, "CREATE");
    }
    let patch = json!({"status": "CLEARED"});
    gateway.put(&format!("{ALARMS}/{}", id(&created[1])), &patch).await.expect(200);
    assert_notification(&next_notification(&mut consumer).await, "alarms", &device, "UPDATE");
    gateway.put(&format!("{ALARMS}?source={device}"), &patch).await.expect(200);
    let mut changed = Vec::new();
    for _ in 0..2 {
        let update = next_notification(&mut consumer).await;
        assert_notification(&update, "alarms", &device, "UPDATE");
        assert_eq!(update.2["status"], "CLEARED");
        changed.push(id(&update.2).to_owned());
    }
    changed.sort_unstable();
    assert_eq!(changed, [id(&created[0]), id(&created[2])]);
    assert_eq!(consumer.drain().await, [], "the alarm that was already cleared is not notified again");
}

// Uses more alarms than one commit updates, spread over several devices.
#[tokio::test]
async fn bulk_clear_and_delete_span_several_commits() {
    let gateway = Gateway::shared().await;
    let devices = [gateway.device("pump").await, gateway.device("valve").await, gateway.device("fan").await];
    let alarms_of = |device: &str| (0..60).map(|n| alarm(device, &format!("t{n}"), "MINOR")).collect::<Vec<_>>();
    let many: Vec<_> = devices.iter().flat_map(|device| alarms_of(device)).collect();
    gateway.post(ALARMS, &json!({"alarms": many})).await.expect(201);
    let count = async |query: &str| gateway.get(&format!("{ALARMS}/count?{query}")).await.expect(200).text();
    assert_eq!(count("status=ACTIVE").await, "180");
    let status = async |device: &str| {
        let object = gateway.get(&format!("/inventory/managedObjects/{device}")).await.expect(200).json();
        object["c8y_ActiveAlarmsStatus"].clone()
    };
    assert_eq!(status(&devices[0]).await, alarm_counts(&[("minor", 60)]));
    let clear = json!({"status": "CLEARED"});
    gateway.put(&format!("{ALARMS}?source={}", devices[0]), &clear).await.expect(200);
    assert_eq!((count("resolved=true").await, status(&devices[0]).await), ("60".to_owned(), alarm_counts(&[])));
    gateway.put(&format!("{ALARMS}?severity=MINOR,MAJOR&resolved=false"), &clear).await.expect(200);
    assert_eq!(count("status=CLEARED").await, "180");
    assert_eq!((status(&devices[1]).await, status(&devices[2]).await), (alarm_counts(&[]), alarm_counts(&[])));
    gateway.delete(&format!("{ALARMS}?type=t1,t2&dateFrom=2026-01-01")).await.expect(204);
    assert_eq!(count("").await, "174");
    gateway.delete(&format!("{ALARMS}?dateFrom=1970-01-01")).await.expect(204);
    assert_eq!(count("").await, "0");
}

#[tokio::test]
async fn oversized_alarm_batch_returns_413() {
    let gateway = Gateway::with_config("[limits]\nfan_out_bytes = 100000").await;
    let device = gateway.device("pump").await;
    let mut large = alarm(&device, "t", "MAJOR");
    large["note"] = json!("x".repeat(40_000));
    let small = alarm(&device, "t", "MAJOR");
    gateway.post(ALARMS, &json!({"alarms": [large, small]})).await.expect(201);
    gateway.post(ALARMS, &json!({"alarms": [small, small, small]})).await.expect_error(413, "100000 bytes");
    let list = gateway.get(ALARMS).await.expect(200).json();
    assert_eq!(list["alarms"][0]["count"], 2, "the rejected batch changed nothing");
}

#[tokio::test]
async fn bulk_update_rejects_a_time_filter_in_the_body() {
    let gateway = Gateway::start().await;
    let device = gateway.device("pump").await;
    let time = "2026-01-02T00:00:00Z";
    let alarm = json!({"source": {"id": device}, "type": "hot", "text": "Hot", "severity": "MAJOR", "time": time});
    gateway.post("/alarm/alarms", &alarm).await.expect(201);
    let path = format!("/alarm/alarms?source={device}");
    let change = json!({"status": "CLEARED", "createdTo": "2026-01-01T00:00:00Z"});
    gateway.put(&path, &change).await.expect_error(422, "createdTo");
    assert_eq!(gateway.get(&path).await.expect(200).json()["alarms"][0]["status"], "ACTIVE");
}
