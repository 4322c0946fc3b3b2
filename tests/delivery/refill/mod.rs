//! A receiver gets from history what its full queue could not keep. See `docs/reference/queues.md`.

mod model;

use std::collections::BTreeSet;
use std::fs;
use std::ops::Range;
use std::sync::atomic::{AtomicBool, Ordering};

use jiff::Timestamp;
use serde_json::{Value, json};

use super::losses::{losses, wait_for_losses};
use super::named_subscriptions::succeed;
use super::plain_consumers::{connect, named_device, reply};
use crate::harness::{Consumer, Gateway, MockEndpoint, MockReply, Mqtt5Login, PASSWORD, USER, alarm, eventually};
use crate::rules::{MINUTE_MS, StoppedClock, wait_for_json};
use crate::storage::history::{DAY_MS, MEASUREMENTS, post_all, reading, select_number};

const QUEUE: &str = "/tidegate/v1/topics/persistent/hot";
const PUSH_SETTINGS: &str = "[push]\nallowed_networks = '127.0.0.1'\nretry_seconds = 1\n";

/// Creates the subscription `hot`, whose queue has space for about ten readings.
async fn subscribe(gateway: &Gateway, options: &str) {
    succeed(gateway, format!("subscription create hot {options}").trim_end());
    gateway.put(QUEUE, &json!({"quotaBytes": 3_000, "gapMessages": true})).await.expect(200);
}

/// Posts these levels in one request. They are a millisecond apart, and older than those of any later call.
async fn post_levels(gateway: &Gateway, device: &str, levels: Range<u32>) {
    let start_ms = Timestamp::now().as_millisecond() - 10_000;
    let to_reading = |level: u32| reading(device, "level", start_ms + i64::from(level), level.into());
    post_all(gateway, &Vec::from_iter(levels.map(to_reading))).await;
}

async fn receive(client: &mut Consumer) -> Value {
    let message = client.next_json().await.unwrap();
    reply(client, "ack", &message).await;
    message
}

fn level(message: &Value) -> u32 {
    message["values"]["level"].as_f64().unwrap_or_else(|| panic!("no level in {message}")) as u32
}

async fn expect_levels(client: &mut Consumer, levels: impl IntoIterator<Item = u32>) {
    for expected in levels {
        assert_eq!(level(&receive(client).await), expected);
    }
}

/// Waits until no receiver gets its messages from history.
async fn wait_until_live(gateway: &Gateway) {
    let gaps = "SELECT count(*) FROM history_gap WHERE kind = 'queue'";
    eventually("the refills have ended", async || (select_number(gateway, gaps).await == 0).then_some(())).await;
}

/// Checks that nothing else is in flight to the consumer, and that new readings reach it from the queue.
async fn expect_nothing_more(gateway: &Gateway, client: &mut Consumer, device: &str) {
    wait_until_live(gateway).await;
    post_levels(gateway, device, 9_000..9_001).await;
    let message = receive(client).await;
    assert_eq!((level(&message), &message["replayed"]), (9_000, &Value::Null), "{message}");
}

#[tokio::test]
async fn an_absent_consumer_gets_everything_in_order_and_costs_the_other_one_nothing() {
    let mut gateway = Gateway::start().await;
    let pump = named_device(&gateway, "pump").await;
    subscribe(&gateway, "--apis measurements,alarms").await;
    connect(&gateway, "hot", "").await.close().await;
    let mut other = gateway.consumer("hot", "other").await;
    for start in (0..100).step_by(4) {
        post_levels(&gateway, &pump, start..start + 4).await;
        for expected in start..start + 4 {
            let frame = other.receive().await;
            assert_eq!(frame.json()["level"]["level"]["value"], f64::from(expected));
            assert!(!frame.headers.contains(&"replayed:true".to_owned()), "{expected}");
        }
        gateway.wait_for_backlog("hot", "other", 0).await;
    }
    other.close().await;
    succeed(&gateway, "consumer delete other --queue hot");
    gateway.post("/alarm/alarms", &alarm(&pump, "fire", "MAJOR")).await.expect(201);
    gateway.restart().await;

    let me = gateway.get(QUEUE).await.expect(200).json()["consumers"][0].take();
    let queued = me["messages"].as_u64().unwrap() - 1;
    assert!(queued < 12 && me["catchingUp"]["messages"] == 100 - queued, "{me}");
    let status = gateway.wait_for_status("replays", "behind").await;
    assert!(status.contains(&format!("{} messages from 20", 100 - queued)) && !status.contains('`'), "{status}");

    let mut client = connect(&gateway, "hot", "").await;
    expect_levels(&mut client, 0..queued as u32).await;
    assert_eq!(receive(&mut client).await["api"], "alarms", "an alarm does not wait for the refill");
    expect_levels(&mut client, queued as u32..100).await;
    expect_nothing_more(&gateway, &mut client, &pump).await;
    succeed(&gateway, "status");
}

#[tokio::test]
async fn a_kill_at_any_step_loses_nothing_and_keeps_the_ids() {
    let mut gateway = Gateway::start().await;
    let pump = named_device(&gateway, "pump").await;
    subscribe(&gateway, "").await;
    let restart_with = async |gateway: &mut Gateway, fault: &str| {
        gateway.set_env("TIDEGATE_FAULT", fault);
        gateway.start_process().await;
    };
    gateway.stop().await;
    restart_with(&mut gateway, "kill-at:trim-staged:1").await;
    let readings = Vec::from_iter((0..60).map(|level| reading(&pump, "level", DAY_MS * 20_000 + level, level as f64)));
    // The response may be lost, but the readings are committed before the queue is trimmed.
    let _ = gateway.producer().post(&json!({"measurements": readings}), "PERSISTENT").await;
    gateway.wait_for_failure().await;

    let mut received = Vec::new();
    for fault in ["kill-at:replay-evaluated:2", "kill-at:replay-committed:2", ""] {
        restart_with(&mut gateway, fault).await;
        let token = gateway.token("hot", "me").await;
        if fault.ends_with("evaluated:2") {
            wait_for_json(&gateway, QUEUE, "/figures", &json!({"awaitsFirstConsumer": true})).await;
            let is_trimmed = async || (select_number(&gateway, "SELECT count(*) FROM msg").await < 60).then_some(());
            eventually("the queue is trimmed", is_trimmed).await;
        }
        let mut client = gateway.consumer_with_token(&token).await.unwrap();
        while received.last().is_none_or(|(level, _)| *level != 59)
            && let Some(frame) = client.try_next().await
        {
            received.push((frame.json()["level"]["level"]["value"].as_f64().unwrap() as u32, frame.message_id()));
            client.try_ack(&frame).await;
        }
        if !fault.is_empty() {
            gateway.wait_for_failure().await;
        }
    }
    received.sort_unstable();
    received.dedup();
    assert_eq!(Vec::from_iter(received.iter().map(|(level, _)| *level)), Vec::from_iter(0..60), "{received:?}");
    assert!(received.is_sorted_by_key(|(_, id)| *id), "{received:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_consumer_catches_up_with_concurrent_senders_that_never_pause() {
    let gateway = Gateway::start().await;
    subscribe(&gateway, "").await;
    let devices =
        [named_device(&gateway, "a").await, named_device(&gateway, "b").await, named_device(&gateway, "c").await];
    for device in &devices {
        post_levels(&gateway, device, 0..100).await;
    }
    gateway.put(QUEUE, &json!({"quotaBytes": 1 << 20})).await.expect(200);
    let is_live = AtomicBool::new(false);
    let send = async |device: &str| {
        let mut count = 100;
        while !is_live.load(Ordering::Relaxed) {
            post_levels(&gateway, device, count..count + 1).await;
            count += 1;
        }
        count
    };
    let mut client = connect(&gateway, "hot", "&pipeline=true").await;
    let mut counts = [0; 3];
    let mut receive_next = async |counts: &mut [u32; 3]| {
        let message = receive(&mut client).await;
        let count = &mut counts[devices.iter().position(|device| message["source"] == **device).unwrap()];
        assert_eq!(level(&message), *count, "{message}");
        *count += 1;
        level(&message) >= 100 && message["replayed"].is_null()
    };
    let receive_until_live = async {
        while !receive_next(&mut counts).await {}
        is_live.store(true, Ordering::Relaxed);
    };
    let (a, b, c, ()) = tokio::join!(send(&devices[0]), send(&devices[1]), send(&devices[2]), receive_until_live);
    while counts != [a, b, c] {
        receive_next(&mut counts).await;
    }
    expect_nothing_more(&gateway, &mut client, &devices[0]).await;
}

#[tokio::test]
async fn stateful_plugins_warm_up_on_the_history_before_the_gap() {
    let gateway = Gateway::start().await;
    let pump = named_device(&gateway, "pump").await;
    let script = "export default (message, settings, state) => (state.count = (state.count ?? 0) + 1) % 7 == 0";
    fs::write(gateway.path("seventh.js"), script).unwrap();
    subscribe(&gateway, "--filter seventh.js").await;
    let mut client = connect(&gateway, "hot", "").await;
    post_levels(&gateway, &pump, 1..11).await;
    expect_levels(&mut client, [7]).await;
    client.close().await;
    post_levels(&gateway, &pump, 11..211).await;
    let status = gateway.wait_for_status("replays", "behind").await;
    assert!(status.contains("their results may differ"), "{status}");
    let mut client = connect(&gateway, "hot", "").await;
    expect_levels(&mut client, (14..=210).step_by(7)).await;
    wait_until_live(&gateway).await;
    assert_eq!(losses(&gateway).await, json!([]));
}

/// Gives the subscription `hot` a new version of its filter.
fn change_filter(gateway: &Gateway, script: &str) {
    fs::write(gateway.path("check.js"), script).unwrap();
    succeed(gateway, "subscription update hot --filter check.js");
}

/// Receives these levels in any order, each once.
async fn expect_unordered(client: &mut Consumer, levels: Range<u32>) {
    let mut received = Vec::new();
    for _ in levels.clone() {
        received.push(level(&receive(client).await));
    }
    received.sort_unstable();
    assert_eq!(received, Vec::from_iter(levels));
}

#[tokio::test]
async fn held_messages_that_do_not_fit_wait_in_history_and_displace_no_alarm() {
    for on_fault in ["set-aside", "hold"] {
        let mut gateway = Gateway::start().await;
        let (pump, valve) = (named_device(&gateway, "pump").await, named_device(&gateway, "valve").await);
        subscribe(&gateway, &format!("--apis measurements,alarms --on-fault {on_fault}")).await;
        let failing = "export default ({ values }) => { if ('level' in values) throw 'no'; return true }";
        fs::write(gateway.path("check.js"), failing).unwrap();
        succeed(
            &gateway,
            r#"subscription update hot --filter threshold={"value":"level","above":-1} --filter check.js"#,
        );
        gateway.post("/alarm/alarms", &alarm(&valve, "fire", "MAJOR")).await.expect(201);
        post_levels(&gateway, &pump, 0..60).await;
        let has_shrunk = async || (select_number(&gateway, "SELECT count(*) FROM msg").await < 12).then_some(());
        eventually("the queue keeps its quota", has_shrunk).await;
        gateway.restart().await;
        wait_for_json(&gateway, QUEUE, "/figures", &json!({"heldMessages": 60})).await;

        let mut client = connect(&gateway, "hot", "").await;
        assert_eq!(receive(&mut client).await["api"], "alarms");
        // It takes the position of the filter that the messages have passed, and they must not skip it.
        change_filter(&gateway, "export default ({ values }) => values.level >= 5");
        expect_unordered(&mut client, 5..60).await;
        expect_nothing_more(&gateway, &mut client, &pump).await;
        assert_eq!(losses(&gateway).await, json!([]));
    }
}

#[tokio::test]
async fn a_message_on_which_a_plugin_fails_only_in_the_refill_is_set_aside() {
    let gateway = Gateway::start().await;
    let pump = named_device(&gateway, "pump").await;
    subscribe(&gateway, "").await;
    connect(&gateway, "hot", "").await.close().await;
    post_levels(&gateway, &pump, 0..60).await;
    gateway.wait_for_status("replays", "behind").await;
    change_filter(&gateway, "export default ({ values }) => { if (values.level >= 30) throw 'no'; return true }");
    let mut client = connect(&gateway, "hot", "").await;
    expect_levels(&mut client, 0..30).await;
    wait_until_live(&gateway).await;
    wait_for_json(&gateway, QUEUE, "/figures", &json!({"heldMessages": 30})).await;
    change_filter(&gateway, "export default () => true");
    expect_unordered(&mut client, 30..60).await;
    expect_nothing_more(&gateway, &mut client, &pump).await;
    assert_eq!(losses(&gateway).await, json!([]));
}

#[tokio::test]
async fn a_burst_for_many_forgotten_subscriptions_fits_into_a_small_store() {
    let gateway = Gateway::with_config("[store]\nmax_bytes = 8388608\n").await;
    let pump = named_device(&gateway, "pump").await;
    let forgotten = (0..100).map(|number| (format!("s{number}"), json!({"apis": ["measurements"]})));
    let site = json!({"subscriptions": serde_json::Map::from_iter(forgotten)});
    gateway.put("/tidegate/v1/site", &site).await.expect(200);
    succeed(&gateway, "subscription create hot");
    let mut client = connect(&gateway, "hot", "&pipeline=true").await;
    post_levels(&gateway, &pump, 0..400).await;
    expect_levels(&mut client, 0..400).await;
    expect_levels(&mut connect(&gateway, "s7", "&pipeline=true").await, 0..400).await;
    assert_eq!(losses(&gateway).await, json!([]));
}

#[tokio::test]
async fn a_text_that_history_does_not_record_stays_in_the_queue() {
    let gateway = Gateway::start().await;
    subscribe(&gateway, "").await;
    gateway.put(QUEUE, &json!({"quotaBytes": 8_000})).await.expect(200);
    succeed(&gateway, r#"input create doors --topic doors --decoder json --settings {"device":"a"}"#);
    connect(&gateway, "hot", "").await.close().await;
    let mut door = Mqtt5Login::new("door").user(USER, PASSWORD).connect(gateway.listener_addr("mqtt")).await;
    for count in 0..45 {
        let payload = json!({"level": count, "open": count % 2 == 0, "badge": format!("card-x{count}")});
        door.publish("doors", 1, payload.to_string()).await;
    }
    gateway.wait_for_status("replays", "behind").await;
    let mut client = connect(&gateway, "hot", "").await;
    let mut badges = BTreeSet::new();
    while badges.len() < 45 {
        if let Some(badge) = receive(&mut client).await["values"]["badge"].as_str() {
            assert!(badges.insert(badge.to_owned()), "{badge}");
        }
    }
}

#[tokio::test]
async fn windows_that_timers_have_closed_are_refilled_once() {
    let mut clock = StoppedClock::at("2027-01-05T12:00:10Z");
    let gateway = clock.gateway().start().await;
    let pump = named_device(&gateway, "pump").await;
    subscribe(&gateway, r#"--transform window={"seconds":60}"#).await;
    gateway.put(QUEUE, &json!({"quotaBytes": 1_200})).await.expect(200);
    connect(&gateway, "hot", "").await.close().await;
    let start_ms = "2027-01-05T12:00:10Z".parse::<Timestamp>().unwrap().as_millisecond();
    for minute in 0..6 {
        let time_ms = start_ms + 2 * minute * MINUTE_MS;
        let levels = [-1, 1].map(|step| reading(&pump, "level", time_ms + step, (10 * minute + 10 + step) as f64));
        post_all(&gateway, &levels).await;
        wait_for_json(&gateway, QUEUE, "/figures", &json!({"heldMessages": 0})).await;
        clock.advance(2 * MINUTE_MS);
        // The timer sleeps in real time, and a request makes the pipeline look at the clock.
        gateway.post("/alarm/alarms", &alarm(&pump, "tick", "MINOR")).await.expect(201);
        eventually("the window has closed", async || {
            let me = gateway.get(QUEUE).await.expect(200).json()["consumers"][0].take();
            let total = me["messages"].as_i64().unwrap() + me["catchingUp"]["messages"].as_i64().unwrap_or(0);
            (total == minute + 1).then_some(())
        })
        .await;
    }
    gateway.wait_for_status("replays", "behind").await;
    let mut client = connect(&gateway, "hot", "").await;
    expect_levels(&mut client, (10..=60).step_by(10)).await;
    wait_until_live(&gateway).await;
    assert_eq!(losses(&gateway).await, json!([]));
}

#[tokio::test]
async fn what_history_no_longer_has_is_counted_and_the_consumer_continues() {
    let gateway = Gateway::start().await;
    let (pump, valve) = (named_device(&gateway, "pump").await, named_device(&gateway, "valve").await);
    subscribe(&gateway, "--apis measurements").await;
    connect(&gateway, "hot", "").await.close().await;
    post_levels(&gateway, &pump, 0..30).await;
    wait_for_json(&gateway, QUEUE, "/consumers/0/catchingUp", &json!({})).await;
    post_levels(&gateway, &valve, 100..107).await;
    gateway.delete(&format!("{MEASUREMENTS}?source={valve}")).await.expect(204);
    let mut client = connect(&gateway, "hot", "").await;
    let mut messages = Vec::new();
    for _ in 0..31 {
        messages.push(receive(&mut client).await);
    }
    let (gaps, readings): (Vec<_>, Vec<_>) = messages.into_iter().partition(|message| message["api"] == "gap");
    assert_eq!(Vec::from_iter(readings.iter().map(level)), Vec::from_iter(0..30));
    assert_eq!(gaps[0]["body"]["missed"], 7);
    wait_for_losses(&gateway, json!([["me", "not-in-history", 7]])).await;
}

#[tokio::test]
async fn an_import_displaces_nothing_and_one_without_outputs_is_not_refilled() {
    let gateway = Gateway::start().await;
    let pump = named_device(&gateway, "pump").await;
    subscribe(&gateway, "").await;
    post_levels(&gateway, &pump, 1_000..1_003).await;
    let import = |levels: Range<i64>, options: &str| {
        let start_ms = Timestamp::now().as_millisecond() / DAY_MS * DAY_MS - DAY_MS;
        let rows: String = levels.map(|level| format!("{},{level}\n", start_ms + level)).collect();
        fs::write(gateway.path("old.csv"), format!("time,pump/level\n{rows}")).unwrap();
        succeed(&gateway, &format!("import csv old.csv{options}"));
    };
    import(0..200, "");
    import(200..300, " --skip-outputs");
    import(300..400, "");
    let mut client = connect(&gateway, "hot", "&pipeline=true").await;
    expect_levels(&mut client, (1_000..1_003).chain(0..200).chain(300..400)).await;
    expect_nothing_more(&gateway, &mut client, &pump).await;
}

#[tokio::test]
async fn states_are_refilled_alone_and_with_their_measurements() {
    let gateway = Gateway::with_config(PUSH_SETTINGS).await;
    let mut endpoint = MockEndpoint::start().await;
    let output = format!("output create db --uri {} --format values --quota-bytes 3000 --disabled", endpoint.url("/"));
    succeed(&gateway, &format!("{output} --include-states true"));
    succeed(
        &gateway,
        r#"input create doors --topic doors/+ --decoder json --settings {"device":"{1}","time":"/time"}"#,
    );
    // Only the ids of the records can tell these messages apart.
    let time = json!(Timestamp::now().to_string());
    let mut door = Mqtt5Login::new("door").user(USER, PASSWORD).connect(gateway.listener_addr("mqtt")).await;
    let payload = |count: i64| match count % 3 {
        0 => json!({"open": count % 2 == 0}),
        _ => json!({"open": count % 2 == 0, "level": count}),
    };
    for count in 0..30 {
        let mut payload = payload(count);
        payload["time"] = time.clone();
        door.publish("doors/hall", 1, payload.to_string()).await;
    }
    gateway.wait_for_status("replays", "behind").await;
    assert!(succeed(&gateway, "output show db").contains("waitingMessages: 30"));
    succeed(&gateway, "output enable db");
    let values = Vec::from_iter(endpoint.take(30).await.iter().map(|pushed| pushed.json()["values"].take()));
    assert_eq!(values, Vec::from_iter((0..30).map(payload)));
    wait_until_live(&gateway).await;
    assert_eq!(losses(&gateway).await, json!([]));
}

#[tokio::test]
async fn a_burst_gives_each_change_of_a_state_once_and_in_its_place() {
    let gateway = Gateway::start().await;
    subscribe(&gateway, "").await;
    succeed(&gateway, r#"input create doors --topic doors --decoder json --settings {"device":"a","time":"/t"}"#);
    connect(&gateway, "hot", "").await.close().await;
    let time = Timestamp::now().to_string();
    let mut door = Mqtt5Login::new("door").user(USER, PASSWORD).connect(gateway.listener_addr("mqtt")).await;
    let mut expected = Vec::new();
    for count in 0..100 {
        let is_open = count / 10 % 2 == 0;
        door.publish("doors", 0, json!({"t": time, "open": is_open, "level": count}).to_string()).await;
        expected.push(json!({"level": count}));
        if count % 10 == 0 {
            expected.push(json!({"open": is_open}));
        }
    }
    gateway.wait_for_status("replays", "behind").await;
    let mut client = connect(&gateway, "hot", "").await;
    for expected in expected {
        assert_eq!(receive(&mut client).await["values"], expected);
    }
    wait_until_live(&gateway).await;
    assert_eq!(losses(&gateway).await, json!([]));
}

#[tokio::test]
async fn a_phone_gets_the_present_state_instead_of_old_readings() {
    let gateway = Gateway::with_config(PUSH_SETTINGS).await;
    let mut endpoint = MockEndpoint::start().await;
    let (pump, valve) = (named_device(&gateway, "pump").await, named_device(&gateway, "valve").await);
    let uri = endpoint.url("/");
    fs::write(gateway.path("text.js"), "export default ({ body, values }) => ({ ...body, text: `${values.level}` })")
        .unwrap();
    succeed(
        &gateway,
        &format!("output create phone --uri {uri} --body {{text}} --transform text.js --quota-bytes 1000 --disabled"),
    );
    post_levels(&gateway, &pump, 0..40).await;
    post_levels(&gateway, &valve, 100..110).await;
    let output = gateway.get("/tidegate/v1/consumers").await.expect(200).json()["consumers"][0].take();
    let queue = format!("/tidegate/v1/topics/persistent/{}", output["subscription"].as_str().unwrap());
    // A queue is trimmed after each commit, so the first gap may lack the valve's readings.
    let in_gap = eventually("the readings of both devices are in the gap", async || {
        let phone = gateway.get(&queue).await.expect(200).json()["consumers"][0].take();
        let (queued, in_gap) = (phone["messages"].as_u64()?, phone["catchingUp"]["messages"].as_u64()?);
        (queued < 10 && queued + in_gap == 50).then_some(in_gap as usize)
    })
    .await;
    succeed(&gateway, "output enable phone");
    let texts = Vec::from_iter(endpoint.take(50 - in_gap + 2).await.iter().map(|pushed| pushed.text()));
    assert_eq!(texts[50 - in_gap..], ["39", "109"], "{texts:?}");
    wait_for_losses(&gateway, json!([["phone", "superseded", in_gap - 2]])).await;
}

#[tokio::test]
async fn an_open_alarm_reaches_the_phone_although_its_message_has_expired() {
    let mut clock = StoppedClock::at("2027-01-05T12:00:00Z");
    let mut gateway = clock.gateway().config(PUSH_SETTINGS).start().await;
    let mut endpoint = MockEndpoint::start().await;
    let freezer = named_device(&gateway, "freezer").await;
    let raise = async |gateway: &Gateway, kind: &str| {
        gateway.post("/alarm/alarms", &alarm(&freezer, kind, "MAJOR")).await.expect(201).json()["id"].take()
    };
    let uri = endpoint.url("/");
    succeed(&gateway, &format!("output create phone --uri {uri} --apis alarms --body {{type}} --ttl-seconds 3600"));
    raise(&gateway, "known").await;
    assert_eq!(endpoint.next().await.text(), "known");
    gateway.wait_for_backlog("output.phone", "phone", 0).await;
    succeed(&gateway, "output disable phone");
    clock.advance(10 * MINUTE_MS);
    raise(&gateway, "warm").await;
    let ended = format!("/alarm/alarms/{}", raise(&gateway, "ended").await.as_str().unwrap());
    gateway.put(&ended, &json!({"status": "CLEARED"})).await.expect(200);
    clock.advance(2 * DAY_MS);
    wait_for_losses(&gateway, json!([["phone", "expired", 3]])).await;
    gateway.restart().await;
    succeed(&gateway, "output enable phone");
    assert_eq!(endpoint.next().await.text(), "warm");
    raise(&gateway, "marker").await;
    assert_eq!(endpoint.next().await.text(), "marker");
}

#[tokio::test]
async fn alarms_are_dropped_only_when_they_alone_fill_the_queue_and_the_open_ones_still_arrive() {
    let gateway = Gateway::start().await;
    let pump = named_device(&gateway, "pump").await;
    subscribe(&gateway, "--apis measurements,alarms").await;
    gateway.put(QUEUE, &json!({"quotaBytes": 3_000, "gapMessages": false})).await.expect(200);
    connect(&gateway, "hot", "").await.close().await;
    post_levels(&gateway, &pump, 0..8).await;
    for number in 0..20 {
        gateway.post("/alarm/alarms", &alarm(&pump, &format!("a{number}"), "MAJOR")).await.expect(201);
        if number == 3 {
            assert_eq!(losses(&gateway).await, json!([]));
        }
    }
    assert_eq!(losses(&gateway).await[0][1], "evicted");
    let mut client = connect(&gateway, "hot", "").await;
    let mut alarms = BTreeSet::new();
    let mut levels = Vec::new();
    while alarms.len() < 20 || levels.len() < 8 {
        let message = receive(&mut client).await;
        if message["api"] == "alarms" {
            alarms.insert(message["body"]["type"].to_string());
        } else {
            levels.push(level(&message));
        }
    }
    assert_eq!(levels, Vec::from_iter(0..8));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn dead_letters_that_did_not_fit_follow_a_successful_retry() {
    let mut gateway = Gateway::with_config(&format!("{PUSH_SETTINGS}dead_letters = 3")).await;
    let mut endpoint = MockEndpoint::start().await;
    let is_accepted = |message: Value| message["alarm"].is_null() && level(&message).is_multiple_of(2);
    endpoint.respond_with(move |pushed| MockReply::Status(if is_accepted(pushed.json()) { 204 } else { 422 }));
    let pump = named_device(&gateway, "pump").await;
    let uri = endpoint.url("/");
    succeed(&gateway, &format!("output create db --uri {uri} --format values --apis measurements,alarms"));
    // It is the oldest dead letter, but history could not give it back.
    gateway.post("/alarm/alarms", &alarm(&pump, "fire", "MAJOR")).await.expect(201);
    for levels in [0..11, 11..21] {
        post_levels(&gateway, &pump, levels).await;
        gateway.wait_for_backlog("output.db", "db", 0).await;
        gateway.restart().await;
    }
    let status = gateway.wait_for_status("endpoints", "rejected").await;
    assert!(status.contains("3 dead letters") && status.contains("8 older that did not fit"), "{status}");
    assert_eq!(losses(&gateway).await, json!([]));

    endpoint.drain();
    endpoint.set_default(MockReply::Status(204));
    succeed(&gateway, "output retry db");
    assert_eq!(endpoint.next().await.json()["alarm"]["type"], "fire");
    let mut levels = Vec::from_iter(endpoint.take(10).await.iter().map(|pushed| level(&pushed.json())));
    levels.sort_unstable();
    assert_eq!(levels, Vec::from_iter((1..21).step_by(2)));
    post_levels(&gateway, &pump, 100..101).await;
    assert_eq!(level(&endpoint.next().await.json()), 100);
    succeed(&gateway, "status");
}
