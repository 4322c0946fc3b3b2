//! Measurement series, as charts query them: values over a time range, and the series that a device supports.

use serde_json::{Value, json};

use crate::harness::{ADMIN_AUTH_HEADER, Gateway, eventually, measurement};

const PATH: &str = "/measurement/measurements";
const SERIES: &str = "/measurement/measurements/series";

/// Posts measurements of a device, each with its time and its fragments.
async fn post_measurements(gateway: &Gateway, device: &str, all: &[(&str, Value)]) {
    let one = |(time, fragments): &(&str, Value)| {
        let mut one = fragments.clone();
        (one["source"], one["type"], one["time"]) = (json!({"id": device}), json!("t"), json!(time));
        one
    };
    let all: Vec<_> = all.iter().map(one).collect();
    gateway.post(PATH, &json!({"measurements": all})).await.expect(201);
}

async fn get_chart(gateway: &Gateway, query: &str) -> Value {
    gateway.get(&format!("{SERIES}?{query}")).await.expect(200).json()
}

fn times(chart: &Value) -> Vec<&str> {
    chart["values"].as_object().unwrap().keys().map(String::as_str).collect()
}

#[tokio::test]
async fn charts_show_values_by_time_and_series() {
    let gateway = Gateway::shared().await;
    let (pump, valve) = (gateway.device("pump").await, gateway.device("valve").await);
    let temperature = |value: f64| json!({"c8y_T": {"T": {"value": value, "unit": "C"}}});
    let both = json!({"c8y_T": {"T": {"value": 22.5, "unit": "C"}}, "c8y.H": {"H": {"value": 50, "unit": "%"}, "x": {"value": null}}});
    let all = [
        ("2026-03-01T10:00:00Z", temperature(21.5)),
        ("2026-03-01T11:01:00+01:00", both),
        ("2026-03-01T10:02:00Z", json!({"c8y.H": {"H": {"value": 55}}})),
        ("2026-03-01T11:00:00Z", temperature(30.0)),
    ];
    post_measurements(&gateway, &pump, &all).await;
    post_measurements(&gateway, &valve, &[("2026-03-01T10:00:00Z", temperature(99.0))]).await;

    let hour = format!("source={pump}&dateFrom=2026-03-01T10:00:00Z&dateTo=2026-03-01T11:00:00Z");
    let plain = get_chart(&gateway, &format!("{hour}&series=c8y_T.T&series=c8y.H.H&series=no.thing")).await;
    let expected = json!({
        "values": {
            "2026-03-01T10:00:00.000Z": [{"min": 21.5, "max": 21.5}, null],
            "2026-03-01T10:01:00.000Z": [{"min": 22.5, "max": 22.5}, {"min": 50, "max": 50}],
            "2026-03-01T10:02:00.000Z": [null, {"min": 55, "max": 55}],
        },
        "series": [{"type": "c8y_T", "name": "T", "unit": "C"}, {"type": "c8y.H", "name": "H", "unit": ""}],
        "truncated": false,
    });
    assert_eq!(plain, expected);
    let oldest = get_chart(&gateway, &format!("{hour}&series=c8y.H.H&revert=false")).await;
    assert_eq!(oldest["series"][0]["unit"], "%", "the unit is that of the oldest value");
    assert_eq!(
        times(&oldest),
        ["2026-03-01T10:01:00.000Z", "2026-03-01T10:02:00.000Z"],
        "values are always sorted oldest first"
    );

    for (query, values) in [
        ("series=c8y_T.T&aggregationType=hourly", json!([{"min": 21.5, "max": 22.5}])),
        ("series=c8y_T.T&aggregationInterval=1h&aggregationType=BOGUS", json!([{"min": 21.5, "max": 22.5}])),
        (
            "aggregationInterval=1d&aggregationFunction=AVG&aggregationFunction=count&aggregationFunction=sum",
            json!([{"avg": 52.5, "count": 2, "sum": 105}, {"avg": 22, "count": 2, "sum": 44}]),
        ),
        (
            "series=c8y_T.T&aggregationInterval=2h&aggregationFunction=stdDevPop&aggregationFunction=stdDevSamp",
            json!([{"stdDevPop": 0.5, "stdDevSamp": 0.5_f64.sqrt()}]),
        ),
    ] {
        let chart = get_chart(&gateway, &format!("{hour}&{query}")).await;
        let actual: Vec<_> = chart["values"].as_object().unwrap().values().collect();
        assert_eq!(actual, [&values], "{query}");
    }
    // The values are from a Sunday. Multi-day intervals are aligned to a Saturday.
    for (interval, start) in [("1d", "2026-03-01"), ("1w", "2026-03-01"), ("7d", "2026-02-28"), ("1M", "2026-03-01")] {
        let chart = get_chart(&gateway, &format!("{hour}&aggregationInterval={interval}")).await;
        assert_eq!(times(&chart), [format!("{start}T00:00:00.000Z")], "{interval}");
    }
    let counted = get_chart(
        &gateway,
        &format!("{hour}&aggregationInterval=1m&aggregationFunction=count&aggregationFunction=max"),
    )
    .await;
    assert_eq!(counted["values"]["2026-03-01T10:00:00.000Z"], json!([{"count": 0}, {"count": 1, "max": 21.5}]));

    let nothing = json!({"values": {}, "series": [], "truncated": false});
    let range = "dateFrom=2026-03-01&dateTo=2026-03-02";
    for query in [
        format!("source={pump}&{range}&series=c8y_T.U"),
        format!("source=1&{range}"),
        format!("source=&{range}"),
        format!("source=pump&{range}"),
        format!("source={pump}&dateFrom=2026-03-02&dateTo=2026-03-03"),
    ] {
        assert_eq!(get_chart(&gateway, &query).await, nothing, "{query}");
    }
}

#[tokio::test]
async fn invalid_series_queries_fail_as_on_the_platform() {
    let gateway = Gateway::shared().await;
    let device = gateway.device("pump").await;
    let range = format!("source={device}&dateFrom=2026-03-01&dateTo=2026-03-02");
    for (query, status, error, field) in [
        ("dateFrom=2026-03-01&dateTo=2026-03-02".to_owned(), 400, "measurement/Bad Request", "source: "),
        (format!("{range}&aggregationInterval=1H&aggregationType=x"), 422, "measurements/Invalid Data", "as 15m"),
    ] {
        let refused = gateway.get(&format!("{SERIES}?{query}")).await;
        assert_eq!(refused.json()["error"], error, "{query}");
        refused.expect_error(status, field);
    }
}

// More values than one response holds.
#[tokio::test]
async fn series_is_truncated_to_the_newest_5000_times() {
    const COUNT: usize = 5003;
    let gateway = Gateway::shared().await;
    let device = gateway.device("pump").await;
    let time =
        |second: usize| format!("2026-03-01T{:02}:{:02}:{:02}.000Z", second / 3600, second / 60 % 60, second % 60);
    let all: Vec<_> = (0..COUNT)
        .map(|second| {
            let mut one = measurement(&device, "t", second as u64);
            one["time"] = json!(time(second));
            one
        })
        .collect();
    gateway.post(PATH, &json!({"measurements": all})).await.expect(201);
    let range = format!("source={device}&dateFrom=2026-03-01&dateTo=2026-03-02");
    for query in ["", "&aggregationInterval=1s"] {
        let chart = get_chart(&gateway, &format!("{range}{query}")).await;
        let times = times(&chart);
        assert_eq!((times.len(), &chart["truncated"]), (5000, &json!(true)));
        assert_eq!((times[0], times[4999]), (&*time(COUNT - 5000), &*time(COUNT - 1)));
    }
    let halved = get_chart(&gateway, &format!("{range}&aggregationInterval=2s")).await;
    assert_eq!((times(&halved).len(), &halved["truncated"]), (COUNT.div_ceil(2), &json!(false)));
    let day = get_chart(&gateway, &format!("{range}&aggregationInterval=1d&aggregationFunction=count")).await;
    assert_eq!(day["values"], json!({"2026-03-01T00:00:00.000Z": [{"count": COUNT}]}));
}

async fn get_supported(gateway: &Gateway, device: &str) -> (Value, Value) {
    let path = format!("/inventory/managedObjects/{device}");
    let series = gateway.get(&format!("{path}/supportedSeries")).await.expect(200).json();
    let fragments = gateway.get(&format!("{path}/supportedMeasurements")).await.expect(200).json();
    (series["c8y_SupportedSeries"].clone(), fragments["c8y_SupportedMeasurements"].clone())
}

#[tokio::test]
async fn supported_series_follow_the_stored_measurements() {
    let mut gateway = Gateway::start().await;
    let (pump, valve) = (gateway.device("pump").await, gateway.device("valve").await);
    assert_eq!(get_supported(&gateway, &pump).await, (json!([]), json!([])));
    let value = |value: u64| json!({"value": value});
    let all = [
        (
            "2026-03-01T10:00:00Z",
            json!({"a": {"T": value(1), "U": value(1)}, "note": "a", "b": {"x": {"value": true}}}),
        ),
        ("2026-03-01T11:00:00Z", json!({"a": {"T": value(2)}, "odd. 'name": {"x.y": value(2)}})),
        ("2026-03-01T12:00:00Z", json!({"a": {"T": value(3)}})),
    ];
    post_measurements(&gateway, &pump, &all).await;
    post_measurements(&gateway, &valve, &all[2..]).await;
    let call =
        gateway.post_measurement(&measurement(&valve, "t", 1)).header("X-Cumulocity-Processing-Mode", "TRANSIENT");
    call.await.expect(201);
    let everything = (json!(["a.T", "a.U", "odd. 'name.x.y"]), json!(["a", "odd. 'name"]));
    assert_eq!(get_supported(&gateway, &pump).await, everything);
    assert_eq!(
        get_supported(&gateway, &valve).await,
        (json!(["a.T"]), json!(["a"])),
        "a transient measurement adds no series"
    );

    // Simulate a database from a release without the series table.
    gateway.stop().await;
    let old = "DROP TABLE measurement_series; DROP TRIGGER gone_is_forgotten; DELETE FROM _sqlx_migrations WHERE version = 16";
    sqlx::raw_sql(old).execute(&mut gateway.database().await).await.unwrap();
    gateway.start_process().await;
    assert_eq!(get_supported(&gateway, &pump).await, everything);

    let delete = async |range: &str| gateway.delete(&format!("{PATH}?source={pump}&{range}")).await.expect(204);
    delete("dateTo=2026-03-01T11:00:00Z").await;
    assert_eq!(get_supported(&gateway, &pump).await, (json!(["a.T", "odd. 'name.x.y"]), json!(["a", "odd. 'name"])));
    delete("dateFrom=2026-03-01T12:00:00Z").await;
    assert_eq!(
        get_supported(&gateway, &pump).await.1,
        json!(["a", "odd. 'name"]),
        "another measurement still has the fragment"
    );
    delete("dateFrom=2026-03-01").await;
    assert_eq!(get_supported(&gateway, &pump).await, (json!([]), json!([])));
    post_measurements(&gateway, &pump, &all).await;
    assert_eq!(get_supported(&gateway, &pump).await, everything, "the series are listed again");
    assert_eq!(get_supported(&gateway, &valve).await, (json!(["a.T"]), json!(["a"])));

    gateway.delete(&format!("/inventory/managedObjects/{pump}")).await.expect(204);
    for id in [pump.as_str(), "1", "pump"] {
        let path = format!("/inventory/managedObjects/{id}/supportedSeries");
        gateway.get(&path).await.expect_error(404, "Finding device data");
    }
}

// Large request bodies share one memory budget, and hold their part until the response is sent.
#[tokio::test]
async fn large_bodies_beyond_the_memory_budget_get_503() {
    use tokio::io::AsyncWriteExt as _;
    // The budget holds three bodies, and a fourth may exceed it. Further requests wait three seconds.
    let gateway = Gateway::with_config("[limits]\nbulk_bytes = 100000\nrequest_seconds = 9").await;
    let device = gateway.device("pump").await;
    let large = |bytes: usize| {
        let mut one = measurement(&device, "t", 1);
        one["note"] = json!("x".repeat(bytes));
        json!({"measurements": [one]}).to_string()
    };
    let body = large(90_000);
    let request_head =
        format!("POST {PATH} HTTP/1.1\r\nHost: x\r\n{ADMIN_AUTH_HEADER}Content-Length: {}\r\n\r\n", body.len());
    let mut stuck = Vec::new();
    for _ in 0..4 {
        let mut socket = tokio::net::TcpStream::connect(gateway.addr).await.unwrap();
        socket.write_all(&[request_head.as_bytes(), &body.as_bytes()[..80_000]].concat()).await.unwrap();
        stuck.push(socket);
    }
    let refused = eventually("the budget is used up", async || {
        let response = gateway.call("POST", PATH).body("application/json", body.clone()).await;
        (response.status == 503).then_some(response)
    })
    .await;
    assert_eq!(refused.header("retry-after"), Some("1"));
    refused.expect_error(503, "Too many large bodies");
    gateway.measure(&device, "t", 2).await;
    drop(stuck);
    gateway.call("POST", PATH).body("application/json", body.clone()).await.expect(201);
}
