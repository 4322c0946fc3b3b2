//! Points that would overwrite each other in InfluxDB. `peers/influxdb.rs` has the tests with a real one.

use super::*;
use crate::harness::{event, tenant_subscription};

/// Reads requests until there are `count` lines, and returns them without the device's tag.
async fn take_lines(endpoint: &mut MockEndpoint, device: &str, count: usize) -> Vec<String> {
    let mut lines = Vec::new();
    while lines.len() < count {
        let text = endpoint.next().await.text().replace(&format!(",device={device}"), "");
        lines.extend(text.lines().map(str::to_owned));
    }
    lines
}

#[tokio::test]
async fn points_with_the_same_time_stay_apart_across_restarts() {
    let mut gateway = Gateway::with_config(&settings("")).await;
    let device = gateway.device("pump").await;
    gateway.subscribe(&tenant_subscription("Sub1", &["events"])).await;
    let mut endpoint = MockEndpoint::start().await;
    let push = json!({"uri": endpoint.url("/write?db=a&precision=s"), "format": "influx", "batch": {"maxDelayMs": 0}});
    let path = create_output(&gateway, "influx", push).await;
    let line = |tag: &str, text: &str| format!("events,type=door{tag} text=\"{text}\" 1793534400");

    let first = gateway.post("/event/events", &event(&device, "door", "a")).await.expect(201).json();
    assert_eq!(take_lines(&mut endpoint, &device, 1).await, [line("", "a")]);
    gateway.wait_for_backlog("Sub1", "influx", 0).await;
    gateway.restart().await;

    // The gateway is killed before it learns that the second event has arrived.
    endpoint.script([MockReply::NoReply]);
    gateway.post("/event/events", &event(&device, "door", "b")).await.expect(201);
    assert_eq!(take_lines(&mut endpoint, &device, 1).await, [line(",tidegate_part=2", "b")]);
    gateway.kill9();
    gateway.start_process().await;
    gateway.post("/event/events", &event(&device, "door", "c")).await.expect(201);
    gateway.put(&format!("/event/events/{}", first["id"].as_str().unwrap()), &json!({"text": "d"})).await.expect(200);
    let expected = [line(",tidegate_part=2", "b"), line(",tidegate_part=3", "c"), line("", "d")];
    assert_eq!(take_lines(&mut endpoint, &device, 3).await, expected);

    gateway.delete(&path).await.expect(204);
    gateway.stop().await;
    let count = sqlx::query_scalar::<_, i64>("SELECT count(*) FROM influx_point");
    assert_eq!(count.fetch_one(&mut gateway.database().await).await.unwrap(), 0);
}

#[tokio::test]
async fn precision_is_sent_in_a_spelling_that_the_path_knows() {
    let (gateway, device) = start_gateway("").await;
    let mut endpoint = MockEndpoint::start().await;
    for (path, sent, timestamp) in [
        ("/write?precision=us&db=a", "/write?precision=ns&db=a", "1772366400000000000"),
        ("/api/v3/write_lp?precision=millisecond", "/api/v3/write_lp?precision=millisecond", "1772366400000"),
    ] {
        let push = json!({"uri": endpoint.url(path), "format": "influx", "batch": {"maxDelayMs": 0}});
        let output = create_output(&gateway, "influx", push).await;
        assert_eq!(describe(&gateway, &output).await["push"]["uri"], endpoint.url(path));
        measure(&gateway, &device, 1..=1).await;
        let pushed = endpoint.next().await;
        assert_eq!((&*pushed.path, pushed.text().split_whitespace().last()), (sent, Some(timestamp)));
        gateway.delete(&output).await.expect(204);
    }
}
