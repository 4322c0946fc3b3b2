//! `/tidegate/v1/history`: the content of the table, its parameters, and who may read it.

use std::collections::BTreeMap;

use jiff::Timestamp;
use serde_json::{Value, json};

use super::{DAY_MS, HOUR_MS, MEASUREMENTS, compact, days_ago, post_all, reading, select_number, time_text};
use crate::devices::inputs::{connect, create_input, publish, wait_for_status};
use crate::harness::{Gateway, PASSWORD, SeededRng, TestRequest};

pub(super) fn history(gateway: &Gateway, query: &str) -> TestRequest {
    gateway.get(&format!("/tidegate/v1/history?{query}"))
}

/// Creates a device with a serial number, and returns its object id.
pub(crate) async fn create_device(gateway: &Gateway, serial: &str) -> String {
    let device = json!({"c8y_IsDevice": {}, "externalIds": [{"type": "c8y_Serial", "externalId": serial}]});
    gateway.post("/inventory/managedObjects", &device).await.expect(201).json()["id"].as_str().unwrap().to_owned()
}

async fn csv(gateway: &Gateway, query: &str) -> Vec<String> {
    history(gateway, &format!("{query}&format=csv")).await.expect(200).text().lines().map(str::to_owned).collect()
}

/// The rows without the header and the times.
async fn cells(gateway: &Gateway, query: &str) -> Vec<String> {
    csv(gateway, query).await[1..].iter().map(|row| row.split_once(',').unwrap().1.to_owned()).collect()
}

fn ms(time: &str) -> i64 {
    time.parse::<Timestamp>().unwrap().as_millisecond()
}

#[tokio::test]
async fn readings_keep_their_digits_and_equal_times_lose_none() {
    let gateway = Gateway::start().await;
    let inside = create_device(&gateway, "hall/inside").await;
    let outside = create_device(&gateway, "=a,b").await;
    for (device, minute, digits) in
        [(&inside, 0, "21.50"), (&outside, 0, "-3"), (&inside, 0, "2e1"), (&outside, 1, "9007199254740993")]
    {
        let body = format!(
            r#"{{"source":{{"id":"{device}"}},"type":"t","time":"2026-03-01T12:0{minute}:00Z",
                "t":{{"t":{{"value":{digits},"unit":"°C"}}}}}}"#
        );
        gateway.call("POST", MEASUREMENTS).body("application/json", body).await.expect(201);
    }
    for _ in ["unsealed", "sealed"] {
        let expected = [
            "time,hall/inside/t,\"'=a,b/t\"",
            "2026-03-01T12:00:00.000Z,21.50,-3",
            "2026-03-01T12:00:00.000Z,2e1,",
            "2026-03-01T12:01:00.000Z,,9007199254740993",
        ];
        assert_eq!(csv(&gateway, "value=hall/inside/t&value=%3Da,b/t").await, expected);
        let expected = json!({
            "timeZone": "UTC", "from": null, "to": null, "step": null, "truncated": true, "damagedChunks": 0,
            "values": [{"name": "hall/inside/t", "kind": "number", "unit": "°C", "columns": ["hall/inside/t"]}],
            "rows": [{"time": "2026-03-01T12:00:00.000Z", "hall/inside/t": 21.5}],
        });
        assert_eq!(history(&gateway, "value=hall/inside/t&limit=1").await.expect(200).json(), expected);
        compact(&gateway).await;
    }
}

#[tokio::test]
async fn a_counter_increases_by_local_day_across_a_reset() {
    let gateway = Gateway::start().await;
    gateway.put("/tidegate/v1/site/settings", &json!({"timeZone": "Europe/Berlin"})).await.expect(200);
    let meter = create_device(&gateway, "meter").await;
    let readings = [
        ("2026-03-20T10:00+01", 1000.1),
        ("2026-03-28T23:59+01", 1000.3),
        ("2026-03-29T00:00+01", 1002.3),
        ("2026-03-29T12:00+02", 1002.2),
        ("2026-03-29T23:59+02", 1005.3),
        ("2026-03-30T00:00+02", 1.5),
        ("2026-04-01T00:30+02", 4.0),
    ];
    post_all(&gateway, &readings.map(|(time, number)| reading(&meter, "energy", ms(time), number))).await;
    for _ in ["unsealed", "sealed"] {
        let expected = [
            "time,meter/energy",
            "2026-03-28T00:00:00.000+01:00,0.2",
            "2026-03-29T00:00:00.000+01:00,5",
            "2026-03-30T00:00:00.000+02:00,1.5",
            "2026-04-01T00:00:00.000+02:00,2.5",
        ];
        let increase = "value=meter/energy&aggregate=increase";
        assert_eq!(csv(&gateway, &format!("{increase}&step=1d&from=2026-03-28")).await, expected);
        assert_eq!(cells(&gateway, &format!("{increase}&step=1mo")).await, ["6.7", "2.5"]);
        assert_eq!(cells(&gateway, &format!("{increase}&step=1mo&timeZone=UTC")).await, ["9.2"]);
        assert_eq!(cells(&gateway, "value=meter/energy&step=1w&from=2026-03-30").await, ["3.27827380952381,1.5,4"]);
        compact(&gateway).await;
    }
    let relative = history(&gateway, "value=meter/energy&from=7d&step=1d").await.expect(200).json();
    assert!(relative["from"].as_str().unwrap().contains("T00:00:00.000+"), "{relative}");
}

#[tokio::test]
async fn a_meter_that_wrongly_reports_zero_is_not_counted_again() {
    let gateway = Gateway::start().await;
    let meter = create_device(&gateway, "meter").await;
    let on_day = |(day, number): (&str, f64)| reading(&meter, "energy", ms(&format!("2026-{day}T12:00Z")), number);
    // Each month becomes one chunk.
    let days = ["01-10", "01-11", "01-12", "01-20", "02-10", "03-10", "03-11", "04-10", "04-11"];
    let numbers = [1000.0, 0.0, 1002.0, 0.0, 0.0, 0.0, 1007.0, 0.0, 3.0];
    post_all(&gateway, &Vec::from_iter(days.into_iter().zip(numbers).map(on_day))).await;
    let query = "value=meter/energy&aggregate=increase&step=1mo";
    for _ in ["unsealed", "sealed"] {
        assert_eq!(cells(&gateway, query).await, ["2", "0", "5", "3"]);
        assert_eq!(cells(&gateway, &format!("{query}&from=2026-01-12")).await, ["2", "0", "5", "3"]);
        assert_eq!(cells(&gateway, &format!("{query}&from=2026-03-11")).await, ["5", "3"]);
        compact(&gateway).await;
    }
    post_all(&gateway, &[on_day(("01-15", 1003.0))]).await;
    assert_eq!(cells(&gateway, &format!("{query}&from=2026-03")).await, ["4", "3"]);
}

/// The cells for `aggregate=count,sum,min,max,first,last`, from sorted times and numbers.
fn expected_steps(readings: &[(i64, i64)], from_ms: i64, to_ms: i64, step_ms: i64) -> Vec<String> {
    let mut steps: BTreeMap<i64, Vec<i64>> = BTreeMap::new();
    for &(time_ms, number) in readings.iter().filter(|(time_ms, _)| (from_ms..to_ms).contains(time_ms)) {
        steps.entry(time_ms / step_ms).or_default().push(number);
    }
    let format = |numbers: Vec<i64>| {
        let count = numbers.len();
        let sum: i64 = numbers.iter().sum();
        let min = numbers.iter().min().unwrap();
        let max = numbers.iter().max().unwrap();
        format!("{count},{sum},{min},{max},{},{}", numbers[0], numbers[count - 1])
    };
    steps.into_values().map(format).collect()
}

#[tokio::test]
async fn random_periods_match_a_model_with_rows_chunks_and_late_data() {
    const MINUTE_MS: i64 = 60_000;
    let gateway = Gateway::start().await;
    let device = create_device(&gateway, "d").await;
    let mut rng = SeededRng::new("history query");
    let start_ms = days_ago(9);
    let random_time = |rng: &mut SeededRng| start_ms + rng.below(4 * 1440) as i64 * MINUTE_MS;
    let mut model = Vec::new();
    for count in [5000, 0, 3, 200] {
        let mut measurements = Vec::new();
        for _ in 0..count {
            let time_ms = random_time(&mut rng);
            let number = 1 + 2 * rng.below(500) as i64;
            let name = if rng.one_in(5) { "other" } else { "v" };
            measurements.push(reading(&device, name, time_ms, number as f64));
            if name == "v" {
                model.push((time_ms, number));
            }
        }
        post_all(&gateway, &measurements).await;
        model.sort_by_key(|(time_ms, _)| *time_ms);
        for round in 0..4 {
            let from_ms = if round == 0 { start_ms } else { random_time(&mut rng) };
            let to_ms = if round < 2 { days_ago(0) } else { random_time(&mut rng).max(from_ms + HOUR_MS) };
            let query = format!("value=d/v&from={from_ms}&to={to_ms}");
            let selected = model.iter().filter(|(time_ms, _)| (from_ms..to_ms).contains(time_ms));
            let expected: Vec<_> =
                selected.map(|(time_ms, number)| format!("{},{number}.0", time_text(*time_ms))).collect();
            assert_eq!(csv(&gateway, &query).await[1..], expected, "{query}");
            for step_ms in [MINUTE_MS, DAY_MS] {
                let query = format!("{query}&step={step_ms}ms&aggregate=count,sum,min,max,first,last");
                assert_eq!(cells(&gateway, &query).await, expected_steps(&model, from_ms, to_ms, step_ms), "{query}");
            }
        }
        compact(&gateway).await;
        assert_eq!(select_number(&gateway, "SELECT count(*) FROM measurement").await, 0);
    }
}

#[tokio::test]
async fn states_start_at_from_and_fill_every_step() {
    let gateway = Gateway::start().await;
    let settings = json!({"device": "{1}", "time": "/time"});
    create_input(&gateway, "z", &json!({"topic": "z/+", "decoder": {"plugin": "json", "settings": settings}})).await;
    let mut client = connect(&gateway, "bridge").await;
    for (time, is_on, mode) in [("07:00", true, "eco"), ("08:15", false, "eco"), ("10:30", true, "=max")] {
        let report = json!({"time": format!("2026-03-01T{time}:00Z"), "on": is_on, "mode": mode, "rpm": 5});
        publish(&mut client, "z/fan", report.to_string()).await;
    }
    wait_for_status(&gateway, "z", &json!({"decoded": 3})).await;

    let query = "value=fan/on&value=fan/mode&value=fan/rpm&from=2026-03-01T08:00&to=2026-03-01T12:00";
    let expected =
        ["2026-03-01T08:00:00.000Z,1,eco,", "2026-03-01T08:15:00.000Z,0,,5", "2026-03-01T10:30:00.000Z,1,'=max,5"];
    assert_eq!(csv(&gateway, query).await[1..], expected);
    let hourly = format!("{query}&step=1h&aggregate=&aggregate=&aggregate=max");
    assert_eq!(cells(&gateway, &hourly).await, ["0.25,eco,5", "0,eco,", "0.5,'=max,5", "1,'=max,"]);
    assert_eq!(cells(&gateway, "value=fan/on&from=2026-03-01T08:15").await, ["0", "1"]);
    let table = history(&gateway, query).await.expect(200).json();
    assert_eq!([0, 1, 2].map(|index| &table["values"][index]["kind"]), ["boolean", "text", "number"]);
    assert_eq!([0, 1].map(|index| &table["rows"][index]["fan/mode"]), [&json!("eco"), &Value::Null]);
    history(&gateway, "value=fan/on&step=100ms").await.expect_error(422, "more than 2000000 steps");
    history(&gateway, "value=fan/mode&step=1h&aggregate=mean")
        .await
        .expect_error(422, "use count, first, last or average");

    // As after retention, only the current value is left.
    sqlx::query("DELETE FROM value_change").execute(&mut gateway.database().await).await.unwrap();
    assert_eq!(csv(&gateway, "value=fan/on").await[1..], ["2026-03-01T10:30:00.000Z,1"]);
    assert_eq!(cells(&gateway, "value=fan/on&from=1h").await, ["1"]);
}

#[tokio::test]
async fn odd_names_can_be_addressed_and_mistakes_are_explained() {
    let gateway = Gateway::start().await;
    let mut measurement = reading(&create_device(&gateway, "d").await, "km/h", days_ago(0), 1.5);
    measurement["a"] = json!({"b.c": {"value": 2}, "a": {"value": 4}});
    measurement["a.b"] = json!({"c": {"value": 3}});
    post_all(&gateway, &[measurement]).await;
    assert_eq!(cells(&gateway, "device=d&value=km/h&value=c&fragment=&fragment=a.b").await, ["1.5,3"]);
    assert_eq!(cells(&gateway, "value=d/km%252Fh").await, ["1.5"]);
    for (query, status, reason) in [
        ("", 422, "name 1 to 200 values"),
        (&"value=d/a&".repeat(201), 422, "name 1 to 200 values"),
        (&format!("value=d/{}", "a".repeat(1024)), 422, "longer than 1024 bytes"),
        ("value=a", 422, "is not DEVICE/VALUE"),
        ("value=x/a", 404, "x: There is no such device"),
        ("value=d/A", 404, "did you mean 'a'?"),
        ("value=d/a.b.c", 409, "value=d/b.c&fragment=a"),
        ("value=d/a&value=d/a", 422, "given twice"),
        ("value=d/a&dateFrom=7d", 422, "dateFrom: is not a parameter"),
        ("value=d/a&from=1d&from=2d", 422, "more than once"),
        ("value=d/a&from=01/02/2026", 422, "is not a time"),
        ("value=d/a&from=1d&to=2d", 422, "must be after `from`"),
        ("value=d/a&step=60", 422, "is not a step"),
        ("value=d/a&aggregate=max", 422, "needs a step"),
        ("value=d/a&step=1h&aggregate=avg", 422, "is not mean, min"),
        ("value=d/a&step=1h&aggregate=min&aggregate=max", 422, "once for each value"),
        ("value=d/a&timeZone=Berlin", 422, "Europe/Berlin"),
        ("value=d/a&format=xls", 422, "json or csv"),
    ] {
        history(&gateway, query).await.expect_error(status, reason);
    }
}

#[tokio::test]
async fn reading_needs_the_role_or_ownership_in_the_same_tenant() {
    let gateway = Gateway::start().await;
    gateway.add_user("edge", "reader", "ROLE_MEASUREMENT_READ").await;
    gateway.add_user("edge", "sensor", "ROLE_INVENTORY_CREATE").await;
    let own = gateway.post("/inventory/managedObjects", &json!({})).user("sensor", PASSWORD).await.expect(201).json();
    let own = own["id"].as_str().unwrap();
    let other = create_device(&gateway, "other").await;
    post_all(&gateway, &[own, &other].map(|device| reading(device, "t", days_ago(0), 1.0))).await;

    let both = format!("value=id:{own}/t&value=other/t");
    let login = gateway.call("POST", "/tidegate/v1/login").user("reader", PASSWORD).await.expect(200).json();
    history(&gateway, &both).bearer(login["token"].as_str().unwrap()).await.expect(200);
    history(&gateway, &format!("value=id:{own}/t")).user("sensor", PASSWORD).await.expect(200);
    for query in [&both, "value=missing/t"] {
        history(&gateway, query).user("sensor", PASSWORD).await.expect_error(403, "ROLE_MEASUREMENT_READ");
    }
    let stranger = gateway.tenant("north").await;
    history(&gateway, &both).user(&stranger, PASSWORD).await.expect_error(404, &format!("id:{own}: There is no such"));
}
