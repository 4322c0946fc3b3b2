//! The built-in processor `window`.

use super::*;

/// The start of a minute, in Unix seconds.
const START: i64 = 1_797_750_000;
/// A grace period that outlasts every test.
const HOUR: u32 = 3_600;

fn window(settings: &Value) -> Value {
    json!({"transforms": [{"plugin": "window", "settings": settings}]})
}

/// A measurement whose time is `second` seconds after [`START`].
fn reading_at(device: &str, kind: &str, second: i64, value: u64) -> Value {
    let mut reading = measurement(device, kind, value);
    reading["time"] = json!(jiff::Timestamp::from_second(START + second).unwrap().to_string());
    reading
}

/// The start of an aggregate's window in seconds after [`START`], and its mean, minimum, maximum and count.
fn summary(aggregate: &Value) -> (i64, [f64; 4]) {
    let time: jiff::Timestamp = aggregate["time"].as_str().unwrap().parse().unwrap();
    let field = |name| aggregate["c8y_Reading"]["R"][name].as_f64().unwrap_or_else(|| panic!("{name}: {aggregate}"));
    (time.as_second() - START, ["value", "min", "max", "count"].map(field))
}

async fn receive_summary(consumer: &mut Consumer) -> (i64, [f64; 4]) {
    summary(&consumer.receive().await.json())
}

#[tokio::test]
async fn a_later_message_closes_a_window_and_late_ones_are_counted() {
    let gateway = Gateway::start().await;
    let (pump, valve) = (gateway.device("pump").await, gateway.device("valve").await);
    let with_late = |late: &str| window(&json!({"seconds": 60, "graceSeconds": HOUR, "late": late}));
    let (drop_path, mut dropping) = subscribe(&gateway, "Drop", with_late("drop")).await;
    let (pass_path, mut passing) = subscribe(&gateway, "Pass", with_late("pass")).await;
    let first_minute = [(&pump, "t", 10, 20), (&valve, "t", 0, 500), (&pump, "u", 5, 900), (&pump, "t", 0, 11)];
    post_all(&gateway, first_minute.map(|(device, kind, second, value)| reading_at(device, kind, second, value))).await;
    post_all(&gateway, [reading_at(&pump, "t", 59, 32), reading_at(&pump, "t", 30, 23)]).await;
    wait_for_held(&gateway, "Drop", 0).await;
    assert_eq!(dropping.drain().await, []);

    // Each source and type has its own window.
    post_all(&gateway, [reading_at(&pump, "t", 60, 40), reading_at(&pump, "u", 61, 1)]).await;
    for consumer in [&mut dropping, &mut passing] {
        let frame = consumer.receive().await;
        let aggregate = frame.json();
        assert_eq!(summary(&aggregate), (0, [21.5, 11.0, 32.0, 4.0]));
        assert_eq!(frame.description, format!("/edge/measurements/{pump}"));
        let fields = [&aggregate["source"]["id"], &aggregate["type"], &aggregate["c8y_Reading"]["R"]["unit"]];
        assert_eq!(fields, [&*pump, "t", "C"]);
        assert_eq!(receive_summary(consumer).await, (0, [900.0, 900.0, 900.0, 1.0]));
    }

    let later = [(45, 1000), (70, 50), (600, 1)].map(|(second, value)| reading_at(&pump, "t", second, value));
    post_all(&gateway, later).await;
    let late = passing.receive().await.json();
    assert_eq!((value_of(&late), late["c8y_Reading"]["R"].get("count")), (1000, None), "{late}");
    for (subscription, consumer) in [(drop_path, &mut dropping), (pass_path, &mut passing)] {
        assert_eq!(receive_summary(consumer).await, (60, [45.0, 40.0, 50.0, 2.0]));
        assert_eq!(usage(&gateway, &subscription).await["late"], 1);
    }
    let invalid = subscription_with("Invalid", window(&json!({"seconds": 0})));
    gateway.post("/notification2/subscriptions", &invalid).await.expect_error(422, "seconds");
}

#[tokio::test]
async fn open_windows_and_their_timers_survive_a_kill() {
    let mut gateway = Gateway::start().await;
    let pump = gateway.device("pump").await;
    let (_, minutes) = subscribe(&gateway, "Minutes", window(&json!({"seconds": 60, "graceSeconds": HOUR}))).await;
    let (path, seconds) = subscribe(&gateway, "Seconds", window(&json!({"seconds": 1, "graceSeconds": 2}))).await;
    tokio::join!(minutes.close(), seconds.close());
    post_all(&gateway, [1, 3].map(|value| reading_at(&pump, "t", 0, value))).await;
    for topic in ["Minutes", "Seconds"] {
        wait_for_held(&gateway, topic, 0).await;
    }
    gateway.kill9();
    gateway.start_process().await;
    // No further message arrives, so only the timer can close this window.
    let mut seconds = gateway.reconnect("Seconds", "reader").await;
    assert_eq!(receive_summary(&mut seconds).await, (0, [2.0, 1.0, 3.0, 2.0]));

    // By default, a late reading gets an aggregate of its own.
    post_all(&gateway, [reading_at(&pump, "t", 0, 8)]).await;
    assert_eq!(receive_summary(&mut seconds).await, (0, [8.0, 8.0, 8.0, 1.0]));
    assert_eq!(usage(&gateway, &path).await["late"], 1);

    // This kill may come before the acknowledged message is processed.
    post_all(&gateway, [reading_at(&pump, "t", 60, 0)]).await;
    gateway.kill9();
    gateway.start_process().await;
    let mut minutes = gateway.reconnect("Minutes", "reader").await;
    assert_eq!(receive_summary(&mut minutes).await, (0, [4.0, 1.0, 8.0, 3.0]));
    wait_for_held(&gateway, "Minutes", 0).await;
    assert_eq!(minutes.drain().await, []);
}

// If each batch or release waited for the commit delay, this would take minutes.
#[tokio::test]
async fn a_commit_delay_does_not_slow_down_windows() {
    const READINGS: u64 = 3_000;
    let gateway = Gateway::with_config("[store]\nmax_commit_delay_ms = 5000").await;
    let pump = gateway.device("pump").await;
    let (_, mut consumer) = subscribe(&gateway, "Means", window(&json!({"seconds": 60, "graceSeconds": HOUR}))).await;
    crate::harness::with_timeout("all readings are aggregated", async {
        for _ in 0..READINGS / 100 {
            post_all(&gateway, (0..100).map(|_| reading_at(&pump, "t", 0, 2))).await;
        }
        post_all(&gateway, [reading_at(&pump, "t", 60, 0)]).await;
        assert_eq!(receive_summary(&mut consumer).await, (0, [2.0, 2.0, 2.0, READINGS as f64]));
    })
    .await;
}
