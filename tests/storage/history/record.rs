//! A month's record: `/tidegate/v1/history/record`, and `tidegate history --month`.

use serde_json::{Value, json};

use super::query::create_device;
use super::{compact, post_all, reading};
use crate::harness::{Gateway, PASSWORD, TestRequest};
use crate::rules::{MINUTE_MS, StoppedClock, wait_for_json};

fn record(gateway: &Gateway, query: &str) -> TestRequest {
    gateway.get(&format!("/tidegate/v1/history/record?{query}"))
}

async fn store(gateway: &Gateway, device: &str, name: &str, readings: &[(&str, f64)]) {
    let time_ms = |time: &str| time.parse::<jiff::Timestamp>().unwrap().as_millisecond();
    let readings: Vec<Value> = readings.iter().map(|(time, it)| reading(device, name, time_ms(time), *it)).collect();
    post_all(gateway, &readings).await;
}

/// The lines that the command prints, with `|` between the cells.
fn print(gateway: &Gateway, arguments: &str) -> Vec<String> {
    let (is_ok, output, errors) = gateway.run(&Vec::from_iter(arguments.split(' ')), "");
    assert!(is_ok, "{errors}");
    let join = |line: &str| Vec::from_iter(line.split("  ").map(str::trim).filter(|it| !it.is_empty())).join("|");
    output.lines().map(join).collect()
}

#[tokio::test]
async fn a_month_has_each_local_day_with_units_gaps_and_excursions() {
    let clock = StoppedClock::at("2026-12-03T09:00:00Z");
    let gateway = clock.gateway().start().await;
    gateway.put("/tidegate/v1/site/settings", &json!({"timeZone": "Europe/Berlin"})).await.expect(200);
    let room = create_device(&gateway, "room").await;
    let temperatures = [
        ("2026-09-30T23:59+02:00", 3.0),
        ("2026-10-01T00:00+02:00", 4.0),
        ("2026-10-01T10:00+02:00", 4.0),
        ("2026-10-01T23:59+02:00", 4.05),
        // The clocks go back on 25 October.
        ("2026-10-24T23:30+02:00", 9.5),
        ("2026-10-26T00:09:10+01:00", 5.0),
        ("2026-11-01T00:00+01:00", 1.0),
        ("2026-12-01T00:00+01:00", 1.0),
        // A forecast.
        ("2026-12-03T18:00+01:00", 50.0),
    ];
    store(&gateway, &room, "t", &temperatures).await;
    let totals =
        [("2026-09-30T23:00+02:00", 100.0), ("2026-10-01T23:00+02:00", 101.5), ("2026-10-03T23:00+02:00", 104.0)];
    store(&gateway, &room, "energy", &totals).await;
    let values = json!({"t": {"unit": "°C", "label": "Air"}, "energy": {"unit": "kWh", "class": "counter"}});
    gateway.put("/tidegate/v1/device-settings/room", &json!({"values": values})).await;

    let lines = print(&gateway, "history room/t --month 2026-10 --above 8 --below -2");
    let expected = [
        (0, "Record of 2026-10, with days in Europe/Berlin. Made on 2026-12-03 10:00."),
        (2, "Air (room/t)"),
        (3, "Day|Minimum (°C)|Mean (°C)|Maximum (°C)|Readings|Below -2 °C|Above 8 °C"),
        (4, "2026-10-01|4.00|4.00|4.05|3|0 min|0 min"),
        (5, "2026-10-02|no readings"),
        (27, "2026-10-24|9.50|4.16|9.50|1|0 min|30 min"),
        (28, "2026-10-25|no readings|25 h 00 min"),
        (29, "2026-10-26|5.00|5.03|5.00|1|0 min|10 min"),
        (34, "2026-10-31|no readings"),
        (35, "Month|4.00|4.42|9.50|5|0 min|25 h 40 min"),
        (36, "There are no readings on 28 days."),
        (37, "The time beyond a limit on such days assumes that the last reading still held."),
        (38, "The longest time without a reading is 551 h 31 min, from 2026-10-01."),
        (39, "The mean is weighted by time. A reading counts until the next one, also on later days."),
    ];
    assert_eq!(expected.map(|(index, _)| (index, lines[index].as_str())), expected);
    compact(&gateway).await;
    assert_eq!(print(&gateway, "history room/t --month 2026-10 --above 8 --below -2"), lines, "after sealing");

    let meter = print(&gateway, "history room/energy --month 2026-10");
    let first_days = ["2026-10-01|1.5|101.5|1", "2026-10-02|no readings", "2026-10-03|2.5|104.0|1"];
    assert_eq!(meter[3], "Day|Consumption (kWh)|Last (kWh)|Readings");
    assert_eq!(meter[4..7], first_days);
    assert_eq!(meter[35], "Month|4.0|104.0|2");
    assert_eq!(print(&gateway, "history room/t --month last")[4], "2026-11-01|1|1|1|1");
    let this_month = print(&gateway, "history room/t --month this --aggregate max");
    assert_eq!(this_month[4..8], ["2026-12-01|1", "2026-12-02|no readings", "2026-12-03|no readings", "Month|1"]);
    assert_eq!(this_month.last().unwrap(), "The last day has not ended yet.");

    gateway.put("/tidegate/v1/device-settings/room", &json!({"values": {"t": {"maxAge": "1h"}}})).await;
    let with_gaps = print(&gateway, "history room/t --month 2026-10 --above 8 --aggregate max");
    assert_eq!(with_gaps[3], "Day|Maximum|Above 8|Unknown");
    assert_eq!(with_gaps[27..29], ["2026-10-24|9.50|30 min|23 h 30 min", "2026-10-25|no readings|30 min|24 h 30 min"]);
    assert!(with_gaps.last().unwrap().contains("at most 1 h"), "{with_gaps:?}");

    let sql = "UPDATE measurement_chunk SET data = x'00'";
    sqlx::query(sql).execute(&mut gateway.database().await).await.unwrap();
    assert!(print(&gateway, "history room/t --month 2026-10 --above 8").join("\n").contains("history is damaged"));
}

#[tokio::test]
async fn frequent_reports_do_not_distort_the_mean() {
    let clock = StoppedClock::at("2026-12-03T09:00:00Z");
    let gateway = clock.gateway().start().await;
    let room = create_device(&gateway, "room").await;
    let start_ms = "2026-11-01T00:00Z".parse::<jiff::Timestamp>().unwrap().as_millisecond();
    let at = |seconds: i64, number: f64| reading(&room, "t", start_ms + seconds * 1000, number);
    // 4 degrees with hourly reports, and 14 degrees for ten minutes with a report every 10 seconds.
    let mut readings = Vec::from_iter((0..24).map(|hour| at(hour * 3600, 4.0)));
    readings.extend((0..60).map(|index| at(3000 + index * 10, 14.0)));
    // Forecasts for 10 December.
    readings.extend([at(39 * 86_400, 1.0), at(39 * 86_400 + 3600, 2.0)]);
    post_all(&gateway, &readings).await;
    for _ in ["unsealed", "sealed"] {
        assert_eq!(print(&gateway, "history room/t --month 2026-11")[4], "2026-11-01|4.00|4.07|14.00|84");
        let by_reading = print(&gateway, "history room/t --month 2026-11 --aggregate mean");
        assert_eq!(by_reading[3..5], ["Day|Mean of readings", "2026-11-01|11.1"]);
        let days = [
            "time,room/t:average,room/t:min,room/t:max",
            "2026-11-01T00:00:00.000Z,4.0694444444444,4,14",
            "2026-12-10T00:00:00.000Z,1.5,1,2",
        ];
        assert_eq!(print(&gateway, "history room/t --step 1d"), days);
        compact(&gateway).await;
    }
}

#[tokio::test]
async fn states_have_a_record_and_bad_requests_name_their_cause() {
    let mut clock = StoppedClock::at("2026-12-02T06:00:00Z");
    let gateway = clock.gateway().start().await;
    let input =
        ["input", "create", "hall", "--topic", "hall", "--decoder", "json", "--settings", r#"{"device":"hall"}"#];
    assert!(gateway.run(&input, "").0);
    let mut sensor = crate::devices::commands::Fan::connect(&gateway).await;
    for (is_on, mode) in [(true, "eco"), (false, "away")] {
        sensor.0.publish("hall", 1, json!({"fan": is_on, "mode": mode, "t": 20}).to_string()).await;
        wait_for_json(&gateway, "/tidegate/v1/devices/hall", "/values/mode", &json!({"value": mode})).await;
        clock.advance(if is_on { 60 } else { 180 } * MINUTE_MS);
    }
    let lines = print(&gateway, "history hall/fan hall/mode --month this");
    assert_eq!(lines[3..7], ["Day|On (%)|Changes", "2026-12-01|no readings", "2026-12-02|25|2", "Month|25|2"]);
    assert!(lines.contains(&"2026-12-02|away|2".to_owned()), "{lines:?}");

    for (query, status, reason) in [
        ("value=hall/t&month=2027-01", 422, "has not begun"),
        ("value=hall/t&month=May", 422, "such as 2026-12"),
        ("value=hall/t&above=7,5", 422, "such as 7.5"),
        ("value=hall/t&above=1&above=2", 422, "once for each value"),
        ("value=hall/fan&above=1", 422, "hall/fan is not a number"),
        ("value=hall/mode&aggregate=increase", 422, "has no increase"),
        ("value=hall/t&step=1h", 422, "step"),
        ("value=hall/mdoe", 404, "did you mean 'mode'"),
        (&["value=hall/t"; 21].join("&"), 422, "1 to 20 values"),
    ] {
        record(&gateway, query).await.expect_error(status, reason);
    }
    gateway.add_user("edge", "guest", "ROLE_ALARM_READ").await;
    record(&gateway, "value=hall/t").user("guest", PASSWORD).await.expect(403);
}
