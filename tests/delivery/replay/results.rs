//! A replay gives the results that a live consumer got, and its plugins are separate from the live ones.

use std::collections::BTreeMap;
use std::fs;

use serde_json::{Value, json};

use super::{
    CONSUMER_REPLAY, levels, start_replay, store_levels, stream, stream_path, subscribe_with_filter, wait_for_state,
};
use crate::delivery::named_subscriptions::{assert_fails, succeed};
use crate::delivery::plain_consumers::{connect, named_device, reply};
use crate::devices::inputs::create_input;
use crate::harness::{Gateway, Mqtt5Login, PASSWORD, SeededRng};
use crate::storage::crash::switches::FaultSwitches;
use crate::storage::history::{HOUR_MS, compact, days_ago, post_all, reading, time_text};

/// Its result depends on every earlier message of the device, and on a key that all devices share.
const FILTER: &str = "import { keys } from 'tidegate';
export default function filter(message, settings, state) {
  state.sum = (state.sum ?? 0) + (message.values.level ?? 1);
  keys.set('count', (keys.get('count') ?? 0) + 1);
  return (state.sum + keys.get('count')) % 3 !== 0;
}";
const TRANSFORM: &str = "export default function transform(message, settings, state) {
  state.number = (state.number ?? 0) + 1;
  return { ...message.body, number: state.number };
}";

/// Leaves out the fields in which a replayed message differs from a live one.
fn content(message: &Value) -> Value {
    let mut fields = message.as_object().unwrap().clone();
    fields.retain(|name, _| !["id", "deliveryCount", "replayed"].contains(&name.as_str()));
    fields.into()
}

#[track_caller]
fn assert_same_results(replayed: &[Value], live: &[Value]) {
    for (index, (replayed, live)) in replayed.iter().zip(live).enumerate() {
        assert_eq!(content(replayed), content(live), "message {index}");
        assert_eq!((&replayed["replayed"], &live["replayed"]), (&json!(true), &Value::Null));
    }
    assert_eq!(replayed.len(), live.len());
}

/// Receives the whole backlog of the consumer `me`, which must have `count` messages.
async fn receive_backlog(gateway: &Gateway, count: usize) -> Vec<Value> {
    gateway.wait_for_backlog("hot", "me", count as u64).await;
    let mut client = connect(gateway, "hot", "&pipeline=true").await;
    let mut messages = Vec::new();
    while messages.len() < count {
        let message = client.next_json().await.unwrap();
        reply(&mut client, "ack", &message).await;
        messages.push(message);
    }
    gateway.wait_for_backlog("hot", "me", 0).await;
    client.close().await;
    messages
}

/// Stores readings and events of four devices in the order of their times, and returns the last time.
async fn store_random_history(gateway: &Gateway, rng: &mut SeededRng) -> i64 {
    let mut devices = Vec::new();
    for name in ["a", "b", "c", "d"] {
        devices.push(named_device(gateway, name).await);
    }
    let mut time_ms = days_ago(5);
    for _ in 0..12 {
        let mut readings = Vec::new();
        for _ in 0..50 {
            time_ms += rng.choose(&[0, 1, 1000, 60_000, 600_000]);
            readings.push(reading(rng.choose::<String>(&devices), "level", time_ms, rng.below(100) as f64));
        }
        post_all(gateway, &readings).await;
        let source = json!({"id": rng.choose::<String>(&devices)});
        let event = json!({"source": source, "type": "door", "text": "open", "time": time_text(time_ms)});
        gateway.post("/event/events", &event).await.expect(201);
    }
    time_ms
}

#[tokio::test]
async fn replay_gives_what_a_live_consumer_got_sealed_unsealed_and_through_kills() {
    let mut rng = SeededRng::with_default("REPLAY_SEED", 1);
    let mut gateway = Gateway::start().await;
    fs::write(gateway.path("some.js"), FILTER).unwrap();
    fs::write(gateway.path("count.js"), TRANSFORM).unwrap();
    succeed(&gateway, "subscription create hot --apis measurements,events --filter some.js --transform count.js");
    connect(&gateway, "hot", "").await.close().await;
    store_random_history(&gateway, &mut rng).await;

    let (unsealed, status) = stream(&gateway, "from=7d").await;
    assert_eq!([&status["state"], &status["total"], &status["read"]], [&json!("finished"), &json!(612), &json!(612)]);
    let live = receive_backlog(&gateway, unsealed.len()).await;
    assert!((300..500).contains(&live.len()), "{}", live.len());
    assert_same_results(&unsealed, &live);
    assert_eq!(compact(&gateway).await["sealed"], 600);
    assert_same_results(&stream(&gateway, "from=7d").await.0, &live);

    let live_state = succeed(&gateway, "plugin state hot");
    gateway.consumer("hot", "other").await.close().await;
    start_replay(&gateway, CONSUMER_REPLAY).await;
    // A message that is delivered again must have the id and the content that it had before.
    let mut received = BTreeMap::new();
    let mut record = |message: &Value| {
        let id: u64 = message["id"].as_str().unwrap().parse().unwrap();
        assert_eq!(content(received.entry(id).or_insert_with(|| message.clone())), content(message));
        received.len()
    };
    for point in ["replay-evaluated", "replay-committed", "replay-evaluated", "replay-committed"] {
        gateway.kill9();
        gateway.set_env("TIDEGATE_FAULT", &format!("kill-at:{point}:{}", 2 + rng.below(2)));
        gateway.start_process().await;
        let mut client = connect(&gateway, "hot", "&pipeline=true").await;
        while let Ok(message) = client.next_json().await {
            record(&message);
            client.try_send(&json!({"ack": message["id"]}).to_string()).await;
        }
        assert_eq!(gateway.wait_for_failure().await.0, None, "{point} was not reached");
        gateway.set_env("TIDEGATE_FAULT", "");
        gateway.start_process().await;
    }
    let mut client = connect(&gateway, "hot", "&pipeline=true").await;
    let mut count = 0;
    while count < live.len() {
        let message = client.next_json().await.unwrap();
        count = record(&message);
        reply(&mut client, "ack", &message).await;
    }
    assert_eq!(wait_for_state(&gateway, CONSUMER_REPLAY, "finished").await["sent"], live.len());
    assert_same_results(&Vec::from_iter(received.into_values()), &live);
    gateway.wait_for_backlog("hot", "other", 0).await;
    assert_eq!(succeed(&gateway, "plugin state hot"), live_state);
}

#[tokio::test]
async fn windows_follow_the_times_of_the_readings() {
    let mut rng = SeededRng::with_default("REPLAY_SEED", 1);
    let gateway = Gateway::shared().await;
    succeed(&gateway, r#"subscription create hot --transform window={"seconds":600,"graceSeconds":3000}"#);
    connect(&gateway, "hot", "").await.close().await;
    let end_ms = store_random_history(&gateway, &mut rng).await + 1;
    // Live, only a later reading closes a device's last window in time.
    let devices = gateway.get("/tidegate/v1/devices").await.expect(200).json();
    let to_reading = |device: &Value| reading(device["objectId"].as_str().unwrap(), "level", end_ms + 2 * HOUR_MS, 0.0);
    post_all(&gateway, &Vec::from_iter(devices["devices"].as_array().unwrap().iter().map(to_reading))).await;

    let (mut replayed, _) = stream(&gateway, &format!("from=7d&to={}", time_text(end_ms))).await;
    let mut live = receive_backlog(&gateway, replayed.len()).await;
    for messages in [&mut replayed, &mut live] {
        messages.sort_by_key(|message| message["device"].to_string());
    }
    assert_same_results(&replayed, &live);
    let count = |message: &Value| message["body"]["level"]["level"]["count"].as_u64().unwrap();
    assert_eq!(replayed.iter().map(count).sum::<u64>(), 600);
}

#[tokio::test]
async fn a_period_gives_only_whole_windows() {
    let gateway = Gateway::shared().await;
    store_levels(&gateway, &named_device(&gateway, "pump").await, 45).await;
    succeed(&gateway, r#"subscription create hot --transform window={"seconds":10}"#);
    let [from, to] = [5_000, 25_000].map(|offset_ms| time_text(days_ago(3) + offset_ms));
    let (messages, status) = stream(&gateway, &format!("from={from}&to={to}")).await;
    assert_eq!(levels(&messages), [14.5, 24.5]);
    assert_eq!(status["read"], 20);
}

#[tokio::test]
async fn the_rest_of_a_stopped_replay_includes_the_windows_that_were_open() {
    let gateway = Gateway::shared().await;
    store_levels(&gateway, &named_device(&gateway, "pump").await, 29).await;
    subscribe_with_filter(
        &gateway,
        "(message) => { if (message.values.level === 25) throw new Error('no'); return true; }",
    );
    succeed(&gateway, r#"subscription update hot --on-fault hold --transform window={"seconds":10}"#);
    let (messages, status) = stream(&gateway, "from=7d").await;
    assert_eq!(levels(&messages), [5.0, 14.5]);
    let (_, restart) = status["error"].as_str().unwrap().split_once("replay the rest from ").unwrap();
    succeed(&gateway, "subscription update hot --reset filters");
    let (messages, _) = stream(&gateway, &format!("from={}", restart.trim_end_matches('.'))).await;
    assert_eq!(levels(&messages), [24.5]);
}

#[tokio::test]
async fn large_results_make_the_batches_smaller() {
    let gateway = Gateway::builder().long_plugin_calls().start().await;
    store_levels(&gateway, &named_device(&gateway, "pump").await, 200).await;
    fs::write(gateway.path("large.js"), "() => 'x'.repeat(200_000)").unwrap();
    succeed(&gateway, "subscription create hot --transform large.js");
    let text = gateway.get(&stream_path("from=7d")).await.expect(200).text();
    let last_line = text.lines().next_back().unwrap();
    assert!(last_line.contains(r#""state":"finished""#) && last_line.contains(r#""sent":200"#), "{last_line}");
}

#[tokio::test]
async fn keys_expire_by_the_times_of_the_readings() {
    let gateway = Gateway::shared().await;
    store_levels(&gateway, &named_device(&gateway, "pump").await, 25).await;
    let script = "import { keys } from 'tidegate';
    export default function filter() {
      if (keys.has('recent')) return false;
      keys.set('recent', true, { ttlSeconds: 10 });
      return true;
    }";
    subscribe_with_filter(&gateway, script);
    assert_eq!(levels(&stream(&gateway, "from=7d").await.0), [1.0, 11.0, 21.0]);
}

#[tokio::test]
async fn states_are_replayed_only_for_a_subscription_that_has_chosen_them() {
    let gateway = Gateway::start().await;
    let decoder = json!({"plugin": "json", "settings": {"device": "door", "time": "/time"}});
    create_input(&gateway, "door", &json!({"topic": "door", "decoder": decoder})).await;
    succeed(&gateway, "subscription create hot --include-states true");
    connect(&gateway, "hot", "").await.close().await;
    let mut sensor = Mqtt5Login::new("sensor").connect(gateway.listener_addr("mqtt")).await;
    for (second, values) in
        [(1, r#""mode":"eco","open":true"#), (2, r#""battery":80"#), (3, r#""open":false,"battery":79"#)]
    {
        let time = time_text(days_ago(1) + 1000 * second);
        sensor.publish("door", 1, format!(r#"{{"time":"{time}",{values}}}"#)).await;
    }
    let live = receive_backlog(&gateway, 4).await;
    assert_same_results(&stream(&gateway, "from=7d").await.0, &live);
    succeed(&gateway, "subscription update hot --include-states false");
    let (messages, _) = stream(&gateway, "from=7d").await;
    assert_eq!(Vec::from_iter(messages.iter().map(|message| &message["api"])), ["measurements"; 2]);
}

#[cfg(debug_assertions)]
#[tokio::test]
async fn replayed_states_have_the_times_of_a_slow_clock_as_live_ones_do() {
    let mut clock = crate::rules::StoppedClock::at("2027-07-01T12:00:00Z");
    let gateway = clock.gateway().start().await;
    let decoder = json!({"plugin": "json", "settings": {"device": "door", "time": "/time"}});
    create_input(&gateway, "door", &json!({"topic": "door", "decoder": decoder})).await;
    succeed(&gateway, "subscription create hot --include-states true");
    connect(&gateway, "hot", "").await.close().await;
    let mut sensor = Mqtt5Login::new("sensor").connect(gateway.listener_addr("mqtt")).await;
    for second in [10, 20, 30] {
        let reading = json!({"time": format!("2027-07-01T11:50:{second}Z"), "open": second == 20});
        sensor.publish("door", 1, reading.to_string()).await;
        gateway.wait_for_backlog("hot", "me", second / 10).await;
        clock.advance(10_000);
    }
    let live = receive_backlog(&gateway, 3).await;
    assert_eq!(live[2]["time"], "2027-07-01T11:50:30.000Z");
    assert_same_results(&stream(&gateway, "from=7d").await.0, &live);
}

#[tokio::test]
async fn a_fault_stops_the_replay_only_under_hold_and_quarantines_nothing() {
    let gateway = Gateway::start().await;
    let pump = named_device(&gateway, "pump").await;
    store_levels(&gateway, &pump, 300).await;
    subscribe_with_filter(
        &gateway,
        "(message) => { if (message.values.level > 3) throw new Error('too\\nhigh'); return true; }",
    );
    let (messages, status) = stream(&gateway, "from=7d").await;
    assert_eq!((messages.len(), &status["state"], &status["ignoredFaults"]), (3, &json!("finished"), &json!(297)));

    succeed(&gateway, "subscription update hot --on-fault hold");
    let (messages, status) = stream(&gateway, "from=7d").await;
    assert_eq!((levels(&messages), &status["state"]), (vec![1.0, 2.0, 3.0], &json!("failed")));
    let cause = format!("failed for the device pump at {}", time_text(days_ago(3) + 4000));
    // A line break in the error must not start a line.
    for reason in [cause.as_str(), r"too\nhigh", "after 3 messages"] {
        assert_fails(&gateway, "listen --subscription hot --from -7d", reason);
    }
    // A mere reader of the queue learns how to go on, but not what the plugin has said.
    gateway.add_user("edge", "ann", "ROLE_TIDEGATE_NOTIFICATION_READ,ROLE_MEASUREMENT_READ,ROLE_EVENT_READ").await;
    let shown = gateway.get(&stream_path("from=7d")).user("ann", PASSWORD).await.expect(200).text();
    assert!(shown.contains("see the reason. Correct the plugin, and replay the rest from 2"), "{shown}");
    assert!(!shown.contains("high"), "{shown}");

    succeed(&gateway, "subscription update hot --on-fault drop");
    let (messages, status) = stream(&gateway, "from=7d").await;
    assert_eq!((messages.len(), &status["state"], &status["ignoredFaults"]), (3, &json!("finished"), &json!(297)));
    let mut client = connect(&gateway, "hot", "").await;
    store_levels(&gateway, &pump, 1).await;
    assert_eq!(levels(&[client.next_json().await.unwrap()]), [1.0]);
    succeed(&gateway, "status");
}

#[tokio::test]
async fn listen_prints_a_period_and_exits() {
    let gateway = Gateway::shared().await;
    store_levels(&gateway, &named_device(&gateway, "valve").await, 9).await;
    let pump = named_device(&gateway, "pump").await;
    store_levels(&gateway, &pump, 5).await;
    succeed(&gateway, r#"subscription create hot --device pump --filter threshold={"value":"level","above":2}"#);
    let (succeeded, printed, notes) =
        gateway.run(&["listen", "--subscription", "hot", "--from", "-7d", "--to", "now"], "");
    assert!(succeeded && printed.lines().count() == 3, "{printed}{notes}");
    assert!(printed.lines().all(|line| line.contains(&format!("/measurements/{pump} CREATE {{"))), "{printed}");
    for note in ["history has 5 records", "Transient, deleted and expired data", "5 records read, 3 messages sent"] {
        assert!(notes.contains(note), "{notes}");
    }
    let (_, printed, _) =
        gateway.run(&["listen", "--subscription", "hot", "--from", "7d", "--json", "--count", "1"], "");
    assert_eq!(levels(&[serde_json::from_str(&printed).unwrap()]), [3.0]);
    assert!(!succeed(&gateway, "consumer list").contains("hot"));
}

#[tokio::test]
async fn a_replay_discards_the_step_during_which_a_script_and_its_table_change() {
    let switches = FaultSwitches::new();
    let gateway = switches.gateway().start().await;
    store_levels(&gateway, &gateway.device("tank").await, 3).await;
    let site = "[plugins.mixed]\nfile = 'mixed.js'\nworld = 'filter'\n[tables.pair]\nfile = 'pair.csv'\n\
                [subscriptions.hot]\napis = ['measurements']\nfilters = [{ plugin = 'mixed' }]";
    fs::write(gateway.path("site.toml"), site).unwrap();
    // The filter passes only the readings that meet the table of another file.
    let apply = |number: u32| {
        let script =
            format!("import {{ lookup }} from 'tidegate'; export default () => lookup('pair', 'a').file !== {number};");
        fs::write(gateway.path("mixed.js"), script).unwrap();
        fs::write(gateway.path("pair.csv"), format!("id,file\na,{number}\n")).unwrap();
        succeed(&gateway, "apply site.toml");
    };
    apply(1);
    switches.hold("replay-step");
    let change = async {
        switches.reached("replay-step").await;
        apply(2);
        switches.release("replay-step");
    };
    let ((messages, status), ()) = tokio::join!(stream(&gateway, "from=7d"), change);
    assert!(messages.is_empty(), "{messages:?}");
    assert!(status.to_string().contains("the plugins were changed"), "{status}");
}
