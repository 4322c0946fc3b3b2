//! One quantity in several units means the same to every reader.

use std::fs;

use jiff::{SignedDuration, Timestamp};
use serde_json::{Value, json};

use super::{DEVICES, MEASUREMENTS, SERIAL, create_device, get_device};
use crate::devices::inputs::connect;
use crate::harness::{Gateway, MockEndpoint, SeededRng};
use crate::rules::{put_rule, wait_for_json};
use crate::storage::history::{compact, select_number};
use crate::storage::upgrades::write_database;

const CONFIG: &str = "[push]\nallowed_networks = '127.0.0.0/8'\nretry_seconds = 1";
const SITE: &str = "/tidegate/v1/site";
const READINGS: u64 = 12;
/// Each with its size in watts. Readings without a unit are in watts.
const UNITS: [(&str, f64); 4] = [("W", 1.0), ("kW", 1e3), ("MW", 1e6), ("", 1.0)];

fn cli(gateway: &Gateway, arguments: &str) -> String {
    let (is_ok, output, errors) = gateway.run(&Vec::from_iter(arguments.split(' ')), "");
    assert!(is_ok, "{arguments}: {output}{errors}");
    output + &errors
}

/// Posts readings of the value `p`, each with a time of its own.
struct Meter {
    id: String,
    time: Timestamp,
}

impl Meter {
    async fn create(gateway: &Gateway) -> Self {
        Self { id: create_device(gateway, "Meter", SERIAL, "meter").await, time: Timestamp::UNIX_EPOCH }
    }

    async fn send(&mut self, gateway: &Gateway, number: f64, unit: &str) {
        self.time = Timestamp::now().max(self.time + SignedDuration::from_millis(1));
        post(gateway, &self.id, self.time, number, unit).await;
    }
}

async fn post(gateway: &Gateway, device: &str, time: Timestamp, number: f64, unit: &str) {
    // As a device writes it, without the fraction `.0`.
    let number: Value = number.to_string().parse().unwrap();
    let series = if unit.is_empty() { json!({"value": number}) } else { json!({"value": number, "unit": unit}) };
    let body = json!({"source": {"id": device}, "type": "t", "time": format!("{time:.3}"), "p": {"p": series}});
    let created = gateway.post(MEASUREMENTS, &body).await.expect(201).json();
    assert_eq!(created["p"], body["p"], "a stored reading stays as it was sent");
}

fn influx_output(endpoint: &MockEndpoint) -> Value {
    json!({"uri": endpoint.url("/write?db=a"), "format": "influx", "batch": {"maxDelayMs": 0}})
}

/// The next lines that InfluxDB gets, without their times.
async fn take_lines(endpoint: &mut MockEndpoint, count: usize) -> Vec<String> {
    let mut lines = Vec::new();
    while lines.len() < count {
        lines.extend(endpoint.next().await.text().lines().map(|line| line.rsplit_once(' ').unwrap().0.to_owned()));
    }
    lines
}

/// The unit and the readings of the history.
async fn history(gateway: &Gateway, device: &str) -> (String, Vec<f64>) {
    let table = gateway.get(&format!("/tidegate/v1/history?value={device}/p")).await.expect(200).json();
    let numbers = table["rows"].as_array().unwrap().iter().map(|row| row[format!("{device}/p")].as_f64().unwrap());
    (table["values"][0]["unit"].as_str().unwrap_or_default().to_owned(), numbers.collect())
}

/// The first column of an InfluxQL query of the gateway's own values.
async fn select(gateway: &Gateway, device: &str, column: &str) -> Vec<f64> {
    let path = format!("/influx/query?db=tidegate&q=SELECT+{column}+FROM+p+WHERE+device%3D'{device}'");
    let result = gateway.get(&path).await.expect(200).json();
    let rows = result["results"][0]["series"][0]["values"].as_array().unwrap_or_else(|| panic!("{result}"));
    rows.iter().map(|row| row[1].as_f64().unwrap()).collect()
}

async fn shown(gateway: &Gateway) -> String {
    let value = get_device(gateway, "meter").await["values"]["p"].take();
    format!("{} {}", value["value"].as_f64().unwrap(), value["unit"].as_str().unwrap_or_default())
}

/// The value `p` of a message in the format `values`, in kW.
fn kilowatts(message: &Value) -> f64 {
    let unit = message["units"]["p"].as_str().unwrap_or_else(|| panic!("no unit in {message}"));
    let (_, watts) = UNITS.iter().find(|(known, _)| *known == unit).unwrap();
    (message["values"]["p"].as_f64().unwrap() * watts).round() / 1e3
}

async fn link_to_centre(gateway: &Gateway, centre: &Gateway) {
    let variables = centre.run(&["site", "create", "north", "--central", &format!("http://{}", centre.addr)], "").1;
    let file = "[variables]\nsite = { type = 'string' }\ncentral = { type = 'string' }\n\
                central_key = { type = 'string', secret = true }\n\
                [outputs.central]\nuri = '${central}'\nformat = 'tidegate'\nuser = '${site}'\n\
                password = '${central_key}'\nbatch = { maxDelayMs = 0 }";
    fs::write(gateway.path("site.toml"), file).unwrap();
    fs::write(gateway.path("variables.toml"), variables).unwrap();
    cli(gateway, "apply site.toml --variables variables.toml");
}

#[tokio::test]
async fn every_reader_agrees_on_a_quantity_in_mixed_units() {
    let mut rng = SeededRng::with_default("UNITS_SEED", 1);
    let (gateway, centre) = tokio::join!(Gateway::with_config(CONFIG), Gateway::start());
    let (mut influx, mut plain) = tokio::join!(MockEndpoint::start(), MockEndpoint::start());
    let mut windows = MockEndpoint::start().await;
    let transforms = json!([
        {"plugin": "window", "settings": {"seconds": 1, "graceSeconds": 0}},
        {"plugin": "unit-conversion", "settings": {"value": "p", "unit": "kW"}},
    ]);
    let mut meter = Meter::create(&gateway).await;
    let mut site = json!({
        "devices": {"meter": {"values": {"p": {"unit": "kW", "assumedUnit": "W"}}}},
        "outputs": {
            "influx": influx_output(&influx),
            "plain": {"uri": plain.url("/"), "format": "values"},
            "windows": {"uri": windows.url("/"), "format": "values", "transforms": transforms},
            "home": {"format": "homeassistant", "gatewayId": "box"},
        },
    });
    for name in ["influx", "plain", "windows"] {
        site["outputs"][name]["device"] = json!("meter");
    }
    gateway.put(SITE, &site).await.expect(200);
    let rule = json!({"values": {"p": "meter/p"}, "then": [{"store": "rule/p", "compute": "p", "unit": "kW"}]});
    put_rule(&gateway, "copy", &rule).await.expect(201);
    link_to_centre(&gateway, &centre).await;
    let mut home = connect(&gateway, "home-assistant").await;
    home.subscribe("tidegate/box/meter/p", 0).await;

    // Eighths are exact in binary. The readings rise, so each is the maximum so far, and a bound separates them.
    let mut expected = Vec::new();
    let mut sent = Vec::new();
    let first_unit = rng.below(UNITS.len() as u64) as usize;
    for index in 0..READINGS {
        let kilowatts = (index * 8 + rng.below(7) + 1) as f64 / 8.0;
        let (unit, watts) =
            if index < 4 { UNITS[(first_unit + index as usize) % UNITS.len()] } else { *rng.choose(&UNITS) };
        let number = kilowatts * 1e3 / watts;
        meter.send(&gateway, number, unit).await;
        sent.push((number, unit));
        assert_eq!(shown(&gateway).await, format!("{kilowatts} kW"), "sent in {unit:?}");
        expected.push(kilowatts);
    }
    let last = expected[expected.len() - 1];
    assert!(cli(&gateway, "device show meter").contains(&format!("{last} kW")));

    let lines = Vec::from_iter(expected.iter().map(|number| format!("p,device=meter,type=t p={number}")));
    assert_eq!(take_lines(&mut influx, lines.len()).await, lines);
    let messages = plain.take(expected.len()).await;
    assert_eq!(Vec::from_iter(messages.iter().map(|message| kilowatts(&message.json()))), expected);
    let mut count = 0;
    let mut sum = 0.0;
    while count < READINGS {
        let window = windows.next().await.json();
        let aggregates = &window["aggregates"]["p"];
        let readings = aggregates["count"].as_u64().unwrap();
        let range = [count, count + readings - 1].map(|index| Some(expected[index as usize]));
        assert_eq!([aggregates["min"].as_f64(), aggregates["max"].as_f64()], range, "{window}");
        assert_eq!(window["units"]["p"], "kW");
        sum += window["values"]["p"].as_f64().unwrap() * readings as f64;
        count += readings;
    }
    assert!((sum - expected.iter().sum::<f64>()).abs() < 1e-6, "{sum}");
    wait_for_json(&gateway, &format!("{DEVICES}/rule"), "/values/p", &json!({"value": last})).await;
    assert_eq!(history(&gateway, "rule").await, ("kW".to_owned(), expected.clone()));
    while String::from_utf8(home.receive().await.payload).unwrap().parse::<f64>().unwrap() != last {}
    home.subscribe("homeassistant/sensor/+/+/config", 0).await;
    while !String::from_utf8(home.receive().await.payload).unwrap().contains(r#""unit_of_measurement":"kW""#) {}

    let remote = "north:device:meter";
    let settings = json!({"values": {"p": {"unit": "kW"}}});
    centre.put(&format!("/tidegate/v1/device-settings/{remote}"), &settings).await.expect(200);
    wait_for_json(&centre, &format!("/tidegate/v1/history?value={remote}/p"), "/rows/11", &json!({})).await;
    assert_eq!(history(&centre, remote).await, ("kW".to_owned(), expected.clone()));

    // The same readings on another device, old enough to be sealed.
    let archive = create_device(&gateway, "Archive", SERIAL, "archive").await;
    gateway.put("/tidegate/v1/device-settings/archive", &site["devices"]["meter"]).await.expect(200);
    let past: Timestamp =
        (meter.time - SignedDuration::from_hours(72)).strftime("%FT12:00:00Z").to_string().parse().unwrap();
    for (minutes, (number, unit)) in (0..).zip(sent) {
        post(&gateway, &archive, past + SignedDuration::from_mins(minutes), number, unit).await;
    }
    compact(&gateway).await;
    assert_eq!(select_number(&gateway, "SELECT count(*) FROM measurement_chunk").await, 1);

    for (device, time) in [("meter", meter.time), ("archive", past)] {
        assert_eq!(history(&gateway, device).await, ("kW".to_owned(), expected.clone()), "{device}");
        assert_eq!(select(&gateway, device, "p").await, expected, "{device}");
        assert_eq!(select(&gateway, device, "sum(p)").await, [expected.iter().sum::<f64>()], "{device}");
        let month = time.strftime("%Y-%m");
        let record = cli(&gateway, &format!("history {device}/p --month {month} --aggregate max"));
        let total = record.lines().find_map(|line| line.strip_prefix("Month")).unwrap();
        // The record rounds to tenths.
        let error = (total.trim().parse::<f64>().unwrap() - last).abs();
        assert!(record.contains("Maximum (kW)") && error < 0.06, "{record}");

        cli(&gateway, &format!("device delete-readings {device} p --below 4 --yes"));
        assert_eq!(history(&gateway, device).await.1, expected[4..], "{device}");
    }
    let path = format!("{DEVICES}/meter/values/p/readings?above=11000&unit=W&dryRun=true");
    let preview = gateway.call("DELETE", &path).await.expect(200).text();
    let preview: Value = serde_json::from_str(preview.lines().last().unwrap()).unwrap();
    let example = &preview["examples"][0];
    assert_eq!((&preview["readings"], &example["unit"]), (&json!(1), &json!("W")), "{preview}");
    assert_eq!(example["value"].as_f64(), Some(last * 1e3));
}

#[tokio::test]
async fn another_unit_converts_and_a_correction_relabels() {
    let gateway = Gateway::start().await;
    let mut meter = Meter::create(&gateway).await;
    meter.send(&gateway, 22.0, "").await;
    let expect = async |number: f64, unit: &str| {
        assert_eq!(shown(&gateway).await, format!("{number} {unit}"));
        assert_eq!(history(&gateway, "meter").await, (unit.to_owned(), vec![number]));
        assert_eq!(select(&gateway, "meter", "p").await, [number]);
    };
    cli(&gateway, "device update meter p --unit °C --max 100");
    expect(22.0, "°C").await;
    cli(&gateway, "device update meter p --unit °F");
    expect(71.6, "°F").await;
    let (is_ok, _, error) = gateway.run(&["device", "update", "meter", "p", "--unit", "Farenheit"], "");
    assert!(!is_ok && error.contains("values.p.unit: is Farenheit, an unknown unit"), "{error}");
    let exported = gateway.get(SITE).await.expect(200).json();
    assert_eq!(exported["devices"]["meter"]["values"]["p"], json!({"unit": "°F", "assumedUnit": "°C", "max": 212}));

    gateway.put(SITE, &json!({"devices": {"meter": {"values": {"p": {"unit": "K"}}}}})).await.expect(200);
    expect(295.15, "K").await;
    cli(&gateway, "device update meter p --unset assumed-unit");
    expect(22.0, "K").await;

    cli(&gateway, "device delete-value meter p --yes");
    meter.send(&gateway, 3.0, "psi").await;
    let warning = cli(&gateway, "device update meter p --unset all --unit bar");
    assert!(warning.contains("its readings are in psi, which cannot be converted"), "{warning}");
    expect(3.0, "psi").await;
    cli(&gateway, "device update meter p --ignored-unit psi");
    expect(3.0, "bar").await;
}

#[tokio::test]
async fn influxql_has_one_unit_without_a_current_one_and_names_what_it_leaves_out() {
    let gateway = Gateway::start().await;
    let meter = Meter::create(&gateway).await;
    let start: Timestamp =
        (Timestamp::now() - SignedDuration::from_hours(72)).strftime("%FT12:00:00Z").to_string().parse().unwrap();
    let readings = [(230.0, "V"), (1000.0, "W"), (2.0, "kW"), (3.0, ""), (4.0, "")];
    for (second, (number, unit)) in (0..).zip(readings) {
        post(&gateway, &meter.id, start + SignedDuration::from_secs(second), number, unit).await;
    }
    let second = |second: i64| format!("{}ms", start.as_millisecond() + 1000 * second);
    let statements = [
        "SELECT+p+FROM+p".to_owned(),
        format!("SELECT+p+FROM+p+WHERE+time>{}+AND+time<{}", second(0), second(2)),
        "SELECT+sum(p)+FROM+p".to_owned(),
    ];
    let path =
        format!("/influx/query?db=tidegate&q={}", statements.join("%3B").replace('>', "%3E").replace('<', "%3C"));
    for is_sealed in [false, true] {
        if is_sealed {
            compact(&gateway).await;
            assert_eq!(select_number(&gateway, "SELECT count(*) FROM measurement_chunk").await, 1);
        }
        let results = gateway.get(&path).await.expect(200).json()["results"].take();
        for (index, (numbers, has_warning)) in
            [(&[1.0, 2.0, 3.0, 4.0][..], true), (&[1.0], false), (&[10.0], true)].into_iter().enumerate()
        {
            let result = &results[index];
            let rows = result["series"][0]["values"].as_array().unwrap_or_else(|| panic!("{result}"));
            assert_eq!(Vec::from_iter(rows.iter().map(|row| row[1].as_f64().unwrap())), numbers, "{result}");
            let warning = result["messages"][0]["text"].as_str().unwrap_or_default();
            assert_eq!(warning.contains(r#"their field: "p"."p" of meter;"#), has_warning, "{result}");
        }
    }
}

#[tokio::test]
async fn series_in_influxdb_keeps_its_unit_and_gets_the_row_of_a_table() {
    let mut gateway = Gateway::with_config(CONFIG).await;
    let (mut influx, mut plain) = tokio::join!(MockEndpoint::start(), MockEndpoint::start());
    let mut meter = Meter::create(&gateway).await;
    let table = "id,hall,floor\nmeter,North wing,2\n";
    gateway.call("PUT", "/tidegate/v1/tables/places").body("text/csv", table).await.expect(200);
    let mut outputs = json!({"influx": influx_output(&influx), "plain": {"uri": plain.url("/"), "format": "values"}});
    for output in outputs.as_object_mut().unwrap().values_mut() {
        output["transforms"] = json!([{"plugin": "lookup", "settings": {"table": "places"}}]);
    }
    gateway.put(SITE, &json!({"outputs": outputs})).await.expect(200);
    meter.send(&gateway, 2.0, "kW").await;
    let row = plain.next().await.json()["rows"]["places"].take();
    assert_eq!((&row["hall"], &row["floor"]), (&json!("North wing"), &json!(2)));
    let line = take_lines(&mut influx, 1).await.remove(0);
    let series = line.strip_suffix(" p=2").unwrap();
    assert!(series.starts_with(r"p,device=meter,type=t,places_floor=2,places_hall=North\ wing"), "{line}");

    // An output starts a request only after it has acknowledged the last one.
    meter.send(&gateway, 3000.0, "W").await;
    assert_eq!(take_lines(&mut influx, 1).await, [format!("{series} p=3")]);
    cli(&gateway, "device update meter p --unit MW");
    gateway.stop().await;
    gateway.start_process().await;
    meter.send(&gateway, 4000.0, "W").await;
    meter.send(&gateway, 5.0, "kWh").await;
    let mut lines = take_lines(&mut influx, 2).await;
    lines.retain(|line| !line.ends_with(" p=3"));
    lines.extend(take_lines(&mut influx, 2 - lines.len()).await);
    assert_eq!(lines, [format!("{series} p=4"), format!("{series} p_kWh=5")]);
}

#[tokio::test]
async fn upgrade_keeps_the_scale_and_the_tags_of_an_output_to_influxdb() {
    const ROWS: &str = r#"
INSERT INTO user(tenant, name, hash, roles, profile) VALUES ('edge', 'admin', 'HASH', 'ROLES', '{}');
INSERT INTO device_settings(tenant, address, body) VALUES ('edge', 'meter', '{"values":{"p":{"unit":"kW"}}}');
INSERT INTO subscription(id, tenant, body) VALUES (1007, 'edge',
  '{"id":1007,"context":"tenant","subscription":"output.db","apis":["measurements"],"transforms":[{"plugin":"lookup","settings":{"table":"places"}}]}');
INSERT INTO topic(id, tenant, name) VALUES (1, 'edge', 'output.db');
INSERT INTO consumer(id, topic, name, created) VALUES (1, 1, 'db', 1793534400000);
INSERT INTO cursor(consumer, hi, holes) VALUES (1, 1, '[]');
INSERT INTO push(id, tenant, topic, non_persistent, consumer, created, target) VALUES
  (1007, 'edge', 'output.db', 0, 'db', 1793534400000, 'TARGET');
UPDATE meta SET v = 66536 WHERE k = 'object_id';
UPDATE meta SET v = 6 WHERE k = 'message_id';
"#;
    let mut gateway = Gateway::with_config(CONFIG).await;
    let mut influx = MockEndpoint::start().await;
    gateway.stop().await;
    let rows = ROWS.replace("TARGET", &influx_output(&influx).to_string());
    write_database(&gateway, 69, &rows).await;
    gateway.start_process().await;
    gateway.call("PUT", "/tidegate/v1/tables/places").body("text/csv", "id,hall\nmeter,North\n").await.expect(200);

    // A site file from before the upgrade lacks the fields, and keeps them despite an edit.
    let mut site = gateway.get(SITE).await.expect(200).json();
    let output = site["outputs"]["db"].as_object_mut().unwrap();
    assert_eq!([output.remove("shownUnits"), output.remove("lookupTags")], [Some(json!(false)), Some(json!(false))]);
    output.insert("gzip".to_owned(), json!(false));
    gateway.put(SITE, &site).await.expect(200);

    let new = Gateway::with_config(CONFIG).await;
    new.put(SITE, &gateway.get(SITE).await.expect(200).json()).await.expect(200);
    for gateway in [&gateway, &new] {
        let mut meter = Meter::create(gateway).await;
        meter.send(gateway, 2000.0, "W").await;
        meter.send(gateway, 3.0, "kW").await;
        assert_eq!(shown(gateway).await, "3 kW");
        assert_eq!(take_lines(&mut influx, 2).await, ["p,device=meter,type=t p=2000", "p,device=meter,type=t p=3000"]);
    }

    cli(&new, "output update db --set shownUnits=true");
    let output = new.get(SITE).await.expect(200).json()["outputs"]["db"].take();
    assert_eq!((output.get("shownUnits"), &output["lookupTags"]), (None, &json!(false)));
    cli(&new, "output update db --set lookupTags=null");
    assert_eq!(new.get(SITE).await.expect(200).json()["outputs"]["db"].get("lookupTags"), None);
}
