//! `increase` and `average`: wrong readings, changes of unit, and gaps.
#![cfg(debug_assertions)]

use jiff::Timestamp;
use serde_json::{Value, json};

use super::query::{create_device, history};
use super::{DAY_MS, HOUR_MS, compact, post_all, reading, select_number};
use crate::devices::inputs::{connect, create_input, publish, wait_for_status};
use crate::harness::{Gateway, SeededRng};
use crate::rules::{MINUTE_MS, StoppedClock, put_rule, rule_status};

const NOW: &str = "2027-07-01T12:00:00Z";
/// The readings of a slow device are sealed as one chunk for each month.
const MONTHS: usize = 6;
const READINGS_PER_MONTH: usize = 12;
const READINGS: usize = MONTHS * READINGS_PER_MONTH;
const MAX_STEP: f64 = 15.0;
const KINDS: usize = 9;
const METERS: usize = 4 * KINDS;

fn ms(time: &str) -> i64 {
    time.parse::<Timestamp>().unwrap().as_millisecond()
}

fn with_unit(device: &str, name: &str, time_ms: i64, number: f64, unit: &str) -> Value {
    let mut measurement = reading(device, name, time_ms, number);
    measurement[name][name]["unit"] = unit.into();
    measurement
}

async fn table(gateway: &Gateway, query: &str) -> Value {
    history(gateway, query).await.expect(200).json()
}

/// The cells of the first column.
fn column(table: &Value) -> Value {
    let name = table["values"][0]["columns"][0].as_str().unwrap();
    table["rows"].as_array().unwrap().iter().map(|row| row[name].clone()).collect()
}

fn total(table: &Value) -> f64 {
    let sum: f64 = column(table).as_array().unwrap().iter().map(|cell| cell.as_f64().unwrap()).sum();
    if table["values"][0]["unit"] == "kWh" { sum * 1000.0 } else { sum }
}

/// What a meter has used in Wh, and what it has reported.
#[derive(Debug)]
struct Meter {
    truth: f64,
    /// The steps next to those glitches that hide a step.
    tolerance: f64,
    /// Whether a jump must be named in a notice.
    needs_notice: bool,
    readings: Vec<(f64, &'static str)>,
}

impl Meter {
    /// `kind` selects how the counter starts again, and whether it changes its unit.
    fn draw(rng: &mut SeededRng, kind: usize) -> Self {
        let register_size = [65_536.0, 4_294_967_296.0].get(kind).copied();
        let is_reset = matches!(kind, 2 | 3);
        let mut count = register_size.map_or(if is_reset { 0.0 } else { 50_000.0 }, |size| size - 400.0);
        let mut meter = Self { truth: 0.0, tolerance: 0.0, needs_notice: false, readings: Vec::new() };
        for index in 0..READINGS {
            let step = 5.0 + rng.below(11) as f64;
            if is_reset && index % 18 == 0 {
                count = 0.0;
            }
            count = (count + step) % register_size.unwrap_or(f64::INFINITY);
            meter.truth += if index > 0 { step } else { 0.0 };
            meter.readings.push((count, "Wh"));
        }
        let mut positions = vec![*rng.choose(&[0, READINGS - 1, READINGS / 2])];
        // The first or last reading of a chunk, and any other.
        positions.push(READINGS_PER_MONTH * (1 + rng.below(2) as usize) - rng.below(2) as usize);
        positions.push(READINGS / 2 + 4 + rng.below(READINGS as u64 / 2 - 8) as usize);
        if kind >= 6 {
            meter.add_longer_fault(rng, kind);
            positions.clear();
        }
        for index in positions {
            let number = &mut meter.readings[index].0;
            *number = *rng.choose(&[*number + 5000.0, 4_294_967_295.0, 1.0, 0.0]);
            if kind < 4 || index == 0 || index == READINGS - 1 {
                meter.tolerance += 2.0 * MAX_STEP;
            }
        }
        if matches!(kind, 3 | 4) {
            for (number, unit) in &mut meter.readings[2 + rng.below(READINGS as u64 - 4) as usize..] {
                *number /= 1000.0;
                *unit = "kWh";
            }
        }
        meter
    }

    /// Adds pairs of wrong readings, or lets a unit appear late.
    fn add_longer_fault(&mut self, rng: &mut SeededRng, kind: usize) {
        // Before, across or after the end of a chunk, and anywhere else.
        let at_edge = READINGS_PER_MONTH * (1 + rng.below(2) as usize) - rng.below(3) as usize;
        let anywhere = READINGS / 2 + rng.below(READINGS as u64 / 2 - 4) as usize;
        if kind == 6 {
            for index in [at_edge, anywhere] {
                let offset = *rng.choose(&[9000.0, 4e9, -49_000.0]);
                self.readings[index].0 += offset;
                self.readings[index + 1].0 = self.readings[index].0 + *rng.choose(&[0.0, 10.0]);
            }
            return;
        }
        let first_with_unit = *rng.choose(&[at_edge, anywhere]);
        let earlier_use = self.readings[first_with_unit - 1].0 - self.readings[0].0;
        self.needs_notice = kind == 7;
        for (number, unit) in &mut self.readings[..first_with_unit] {
            *number /= if self.needs_notice { 1000.0 } else { 1.0 };
            *unit = "";
        }
        if self.needs_notice {
            // Nothing says that the earlier readings were in kWh, so they count as they are.
            self.truth -= earlier_use * 0.999;
            self.tolerance = MAX_STEP;
        }
    }

    #[track_caller]
    fn assert_notice(&self, notices: &Value) {
        assert!(!self.needs_notice || notices.to_string().contains("is not counted"), "{notices} for {self:?}");
    }

    #[track_caller]
    fn assert_total(&self, total: f64, place: &str) {
        assert!((total - self.truth).abs() <= self.tolerance + 1e-6, "{total} in {place}, for {self:?}");
    }
}

#[tokio::test]
async fn random_glitches_leave_the_true_total_in_history_and_in_a_rule() {
    let clock = StoppedClock::at(NOW);
    let gateway = clock.gateway().start().await;
    let rule = json!({"values": {"used": {"value": "*/live", "increase": "day"}}, "when": "used > 2000",
        "maxLate": "1d", "then": [{"event": "a spike was counted"}]});
    put_rule(&gateway, "used", &rule).await.expect(201);
    let mut rng = SeededRng::with_default("COUNTER_SEED", 1);
    let meters: Vec<_> = (0..METERS).map(|index| Meter::draw(&mut rng, index % KINDS)).collect();
    for (number, meter) in meters.iter().enumerate() {
        let device = create_device(&gateway, &format!("m{number:02}")).await;
        let mut measurements = Vec::new();
        for (index, &(count, unit)) in meter.readings.iter().enumerate() {
            let month_ms = ms(&format!("2026-0{}-01T00:00Z", 1 + index / READINGS_PER_MONTH));
            let day = (index % READINGS_PER_MONTH * 5 / 2) as i64;
            measurements.push(with_unit(&device, "total", month_ms + day * DAY_MS, count, unit));
            measurements.push(with_unit(&device, "live", ms(NOW) - (READINGS - index) as i64 * MINUTE_MS, count, unit));
        }
        post_all(&gateway, &measurements).await;
    }
    let status = rule_status(&gateway, "used").await;
    for (number, meter) in meters.iter().enumerate() {
        let instances = status["instances"].as_array().unwrap();
        let instance = instances.iter().find(|instance| instance["device"] == format!("m{number:02}")).unwrap();
        meter.assert_total(instance["values"]["used"].as_f64().unwrap(), "the rule");
        meter.assert_notice(&instance["notices"]);
    }
    assert_eq!(gateway.get("/event/events").await.expect(200).json()["events"], json!([]));

    let mut unsealed = Vec::new();
    for is_sealed in [false, true] {
        for (number, meter) in meters.iter().enumerate() {
            let query = format!("value=m{number:02}/total&aggregate=increase&step=1mo");
            let whole = table(&gateway, &query).await;
            meter.assert_total(total(&whole), "the history");
            meter.assert_notice(&whole["notices"]);
            let before = table(&gateway, &format!("{query}&to=2026-02")).await;
            let after = table(&gateway, &format!("{query}&from=2026-02")).await;
            meter.assert_total(total(&before) + total(&after), "two periods");
            if is_sealed {
                assert_eq!(unsealed[number], [whole, before, after], "{meter:?}");
            } else {
                unsealed.push([whole, before, after]);
            }
        }
        compact(&gateway).await;
        assert_eq!(select_number(&gateway, "SELECT count(*) FROM measurement_chunk").await, (METERS * MONTHS) as i64);
    }
}

#[tokio::test]
async fn a_jump_counts_in_its_own_step_although_later_steps_confirm_it() {
    let gateway = Gateway::start().await;
    let meter = create_device(&gateway, "meter").await;
    let numbers = [500.0, 501.0, 502.0, 900.0, 901.0, 902.0];
    let on_day = |(day, number)| reading(&meter, "gas", ms("2026-03-01T00:00Z") + day * DAY_MS, number);
    post_all(&gateway, &Vec::from_iter((0..).zip(numbers).map(on_day))).await;
    for _ in ["unsealed", "sealed"] {
        for (period, cells) in [
            ("from=2026-03-01", json!([0, 1, 1, 398, 1, 1])),
            ("to=2026-03-05", json!([0, 1, 1, 398])),
            ("from=2026-03-05", json!([1, 1])),
        ] {
            let table = table(&gateway, &format!("value=meter/gas&step=1d&aggregate=increase&{period}")).await;
            assert_eq!(column(&table), cells, "{period}");
        }
        compact(&gateway).await;
    }
}

#[tokio::test]
async fn a_replaced_meter_starts_a_new_baseline() {
    let clock = StoppedClock::at(NOW);
    let gateway = clock.gateway().start().await;
    // Three readings a month, so the replacement lies within a chunk or between two.
    let time_of = |index: i64| ms(&format!("2027-0{}-{:02}T00:00Z", 1 + index / 3, 1 + index % 3 * 10));
    let meters = [("high", 9000, 7), ("edge", 9000, 9), ("low", 470, 7), ("zero", 0, 7)];
    for (name, baseline, first_new) in meters {
        let meter = create_device(&gateway, name).await;
        let at = |index: i64, number: i64| reading(&meter, "gas", time_of(index), number as f64);
        post_all(&gateway, &Vec::from_iter((0..first_new).map(|index| at(index, 500 + index)))).await;
        if name == "edge" {
            compact(&gateway).await;
        }
        let spare = format!("new-{name}");
        create_device(&gateway, &spare).await;
        gateway.post(&format!("/tidegate/v1/devices/{name}/replacement"), &json!({"with": spare})).await.expect(200);
        post_all(&gateway, &Vec::from_iter((first_new..18).map(|index| at(index, baseline + index - first_new)))).await;
    }
    for _ in ["unsealed", "sealed"] {
        for (name, baseline, first_new) in meters {
            let query = format!("value={name}/gas&aggregate=increase");
            let mut months = [2, 3, 3, 3, 3, 3];
            months[first_new as usize / 3] -= 1;
            let whole = table(&gateway, &format!("{query}&step=1mo")).await;
            assert_eq!(column(&whole), json!(months), "{name}");
            let notice = format!("the device was replaced, so counting starts again at {baseline}");
            assert_eq!(whole["notices"][0]["text"], notice);
            for (period, cells) in [("to=2027-04", &months[..3]), ("from=2027-04", &months[3..])] {
                let part = table(&gateway, &format!("{query}&step=1mo&{period}")).await;
                assert_eq!(column(&part), json!(cells), "{name} {period}");
            }
            let record = gateway.get(&format!("/tidegate/v1/history/record?{query}&month=2027-03")).await.expect(200);
            assert_eq!(record.json()["values"][0]["total"][0], months[2].to_string(), "{name}");
        }
        compact(&gateway).await;
    }
}

#[tokio::test]
async fn units_are_converted_and_doubts_are_named() {
    let gateway = Gateway::start().await;
    let meter = create_device(&gateway, "meter").await;
    let start_ms = ms("2026-03-01T00:00Z");
    let mut measurements = Vec::new();
    for (name, readings) in [
        ("energy", &[(120.0, "kWh"), (122.0, "kWh"), (123_000.0, "Wh"), (124_000.0, "Wh")]),
        ("odd", &[(5.0, "pulses"), (6.0, "pulses"), (900.0, "L"), (902.0, "L")]),
        ("gas", &[(2400.0, "m³"), (2400.5, "m³"), (2401.0, "m³"), (4200.5, "m³")]),
        ("tank", &[(100.0, ""), (99.0, ""), (98.0, ""), (97.0, "")]),
    ] {
        for (index, &(number, unit)) in (0..).zip(readings) {
            measurements.push(with_unit(&meter, name, start_ms + index * 12 * HOUR_MS, number, unit));
        }
    }
    post_all(&gateway, &measurements).await;
    for _ in ["unsealed", "sealed"] {
        for (query, cells, notice) in [
            ("energy&step=1d&aggregate=increase", json!([2000, 2000]), "in kWh are converted to Wh"),
            ("energy&step=1mo&aggregate=mean", json!([122_250]), "in kWh are converted to Wh"),
            ("energy", json!([120_000, 122_000, 123_000.0, 124_000.0]), "in kWh are converted to Wh"),
            ("odd&step=1mo&aggregate=increase", json!([3]), "in pulses cannot be converted to L"),
            ("odd&step=1mo&aggregate=max", json!([902]), "in pulses cannot be converted to L"),
            ("gas&step=1d&aggregate=increase", json!([0.5, 0.5]), "from 2401 to 4200.5 is not counted"),
            ("tank&step=1mo&aggregate=increase", json!([-2]), "keeps falling"),
        ] {
            let table = table(&gateway, &format!("value=meter/{query}")).await;
            assert_eq!(column(&table), cells, "{query}");
            assert!(table["notices"][0]["text"].as_str().unwrap().contains(notice), "{table}");
        }
        compact(&gateway).await;
    }
    let csv = "time,meter/gas\n2026-03-01T00:00:00.000Z,1\n";
    assert_eq!(history(&gateway, "value=meter/gas&step=1mo&aggregate=increase&format=csv").await.text(), csv);
    let (is_ok, out, errors) = gateway.run(&["history", "meter/gas", "--step", "1mo", "--aggregate", "increase"], "");
    assert!(is_ok && out == csv, "{out}{errors}");
    assert!(errors.starts_with("note: meter/gas at 2026-03-01T00:00:00.000Z: the jump from 2401"), "{errors}");

    let site = json!({"devices": {"meter": {"values": {"tank": {"unit": "L"}, "energy": {"unit": "kWh"}}}}});
    gateway.put("/tidegate/v1/site", &site).await.expect(200);
    assert_eq!(table(&gateway, "value=meter/tank").await["values"][0]["unit"], "L");
    let energy = table(&gateway, "value=meter/energy&step=1mo&aggregate=increase").await;
    assert_eq!((column(&energy), &energy["values"][0]["unit"]), (json!([4]), &json!("kWh")));
}

#[tokio::test]
async fn the_average_weights_by_time_and_leaves_out_gaps() {
    let clock = StoppedClock::at("2027-03-10T12:00:00Z");
    let gateway = clock.gateway().start().await;
    let settings = json!({"device": "{1}", "time": "/time"});
    let site = json!({"devices": {"probe": {"values": {"t": {"maxAge": "2h"}}}}});
    gateway.put("/tidegate/v1/site", &site).await.expect(200);
    create_input(&gateway, "z", &json!({"topic": "z/+", "decoder": {"plugin": "json", "settings": settings}})).await;
    let mut client = connect(&gateway, "bridge").await;
    let reports = [
        ("freezer", "00:00", json!({"t": -20})),
        ("freezer", "12:00", json!({"t": -5})),
        ("freezer", "12:01", json!({"t": -5})),
        ("freezer", "12:36", json!({"t": -20})),
        ("probe", "00:00", json!({"t": 10})),
        ("probe", "05:00", json!({"t": 40})),
        ("plug", "00:00", json!({"w": 100, "on": true, "mode": "eco", "online": true})),
        ("plug", "01:00", json!({"w": null, "on": null, "mode": null})),
        ("plug", "03:30", json!({"w": 300, "on": false, "mode": "max"})),
        ("plug", "04:00", json!({"online": false})),
        ("plug", "06:30", json!({"online": true})),
        ("plug", "06:45", json!({"w": 500, "on": true})),
        ("plug", "07:00", json!({"online": false})),
    ];
    for (device, time, mut report) in reports.clone() {
        report["time"] = format!("2027-03-01T{time}:00Z").into();
        publish(&mut client, &format!("z/{device}"), report.to_string()).await;
    }
    wait_for_status(&gateway, "z", &json!({"decoded": reports.len()})).await;

    for _ in ["unsealed", "sealed"] {
        for (query, cells) in [
            ("freezer/t&step=1d&to=2027-03-03&aggregate=average", json!([-19.625, -20])),
            ("freezer/t&step=1d&to=2027-03-03&aggregate=mean", json!([-12.5])),
            ("freezer/t&step=1d&from=2027-03-09&to=2027-03-20&aggregate=average", json!([-20, -20])),
            ("freezer/t&step=1mo&to=2027-03-03&aggregate=average", json!([-19.8125])),
            ("probe/t&step=1h&aggregate=average", json!([10, 10, 40, 40])),
            ("probe/t&step=1mo&aggregate=average", json!([25])),
            ("plug/w&step=1h&aggregate=average", json!([100, 300, 400])),
            ("plug/w&step=1h&from=2027-03-01T02:00&aggregate=average", json!([300, 400])),
            ("plug/w&step=1mo&aggregate=average", json!([225])),
            ("plug/w", json!([100, 300, 500])),
            ("plug/on&step=2h&to=2027-03-01T08:00&aggregate=average", json!([1, 0, null, 0.5])),
            ("plug/on&step=2h&to=2027-03-01T08:00&aggregate=mean", json!([1, 0.75, 0, 0.625])),
            ("plug/on&from=2027-03-01T02:00", json!([true, false, true])),
            ("plug/mode&step=1h&to=2027-03-01T05:00&aggregate=average", json!(["eco", null, null, "max", null])),
        ] {
            assert_eq!(column(&table(&gateway, &format!("value={query}")).await), cells, "{query}");
        }
        compact(&gateway).await;
    }
    history(&gateway, "value=freezer/t&step=100ms&aggregate=average")
        .await
        .expect_error(422, "more than 2000000 steps");
}

/// With the readings destroyed, only the chunks' statistics can give the results.
#[tokio::test]
async fn ordinary_chunks_are_not_decoded() {
    let gateway = Gateway::start().await;
    let meter = create_device(&gateway, "meter").await;
    let on_day = |index: i64| {
        let time_ms = ms(&format!("2026-0{}-{:02}T00:00Z", 1 + index / 3, 1 + index % 3 * 10));
        with_unit(&meter, "energy", time_ms, (100 + index * index) as f64, "kWh")
    };
    post_all(&gateway, &Vec::from_iter((0..24).map(on_day))).await;
    let query = "value=meter/energy&step=1mo&to=2026-09&aggregate=increase,average";
    let unsealed = table(&gateway, query).await;
    compact(&gateway).await;
    let sql = "UPDATE measurement_chunk SET data = x'00' WHERE first_time BETWEEN ? AND ?";
    let destroy = sqlx::query(sql).bind(ms("2026-02-01T00:00Z")).bind(ms("2026-04-01T00:00Z"));
    assert_eq!(destroy.execute(&mut gateway.database().await).await.unwrap().rows_affected(), 3);
    assert_eq!(table(&gateway, query).await, unsealed);
}

#[tokio::test]
async fn a_dead_sensor_leaves_a_gap_in_rows_and_chunks() {
    let gateway = Gateway::start().await;
    let room = create_device(&gateway, "room").await;
    let mut readings = Vec::new();
    // Each run of readings holds for 90 minutes. `level` reports only changes, and holds until its next run.
    for (start, number) in [("2026-02-01T00:00Z", 2.0), ("2026-03-01T00:00Z", 4.0), ("2026-03-04T00:00Z", 10.0)] {
        for minute in 0..=60 {
            let time_ms = ms(start) + minute * MINUTE_MS;
            readings.push(reading(&room, "t", time_ms, number));
            readings.push(reading(&room, "level", time_ms, (time_ms / MINUTE_MS) as f64));
        }
    }
    post_all(&gateway, &readings).await;
    for _ in ["unsealed", "sealed"] {
        for (query, expected) in [
            ("step=1mo&from=2026-02&to=2026-05", &[2.0, 7.0][..]),
            ("step=1d&from=2026-02&to=2026-05", &[2.0, 4.0, 10.0]),
            ("step=1h&from=2026-03-01T01:10:00Z&to=2026-03-03", &[4.0]),
        ] {
            let cells = column(&table(&gateway, &format!("value=room/t&aggregate=average&{query}")).await);
            assert_eq!(serde_json::from_value::<Vec<f64>>(cells).unwrap(), expected, "{query}");
        }
        let level = table(&gateway, "value=room/level&aggregate=average&step=1mo&from=2026-02&to=2026-05").await;
        assert_eq!(level["rows"].as_array().unwrap().len(), 3);
        compact(&gateway).await;
    }
}

#[tokio::test]
async fn more_gaps_than_one_page_knows_are_all_left_out() {
    const OUTAGES: i64 = 300;
    let gateway = Gateway::start().await;
    let device = create_device(&gateway, "plug").await;
    let start_ms = ms("2026-03-01T00:00Z");
    let on_hour = |hour: i64| reading(&device, "w", start_ms + hour * HOUR_MS, (hour % 2 * 100) as f64);
    post_all(&gateway, &Vec::from_iter((0..2 * OUTAGES).map(on_hour))).await;
    // Each reading of 100 holds for only 20 minutes.
    let sql = "WITH RECURSIVE outage(n) AS (SELECT 0 UNION ALL SELECT n + 1 FROM outage WHERE n + 1 < ?)
               INSERT INTO value_change(id, tenant, source, name, time, json)
               SELECT 1000000 + n, 'edge', ?, 'w', ? + n * 7200000, 'null' FROM outage";
    let insert = sqlx::query(sql).bind(OUTAGES).bind(device.parse::<i64>().unwrap()).bind(start_ms + 80 * MINUTE_MS);
    insert.execute(&mut gateway.database().await).await.unwrap();
    for _ in ["unsealed", "sealed"] {
        assert_eq!(column(&table(&gateway, "value=plug/w&step=1mo&aggregate=average").await), json!([25]));
        compact(&gateway).await;
    }
}
