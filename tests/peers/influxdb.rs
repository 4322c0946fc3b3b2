//! An output with `"format":"influx"` writes to a real InfluxDB 1, which is then queried.

mod comparison;
mod guide;
mod import;

use std::collections::BTreeMap;
use std::fs;
use std::net::{SocketAddr, TcpListener};
use std::process::Command;

use hyper::Method;
use percent_encoding::percent_decode_str;
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::devices::inputs::{connect, create_input, json_input, publish};
use crate::harness::{
    ChildProcess, Gateway, HttpClient, TIME, alarm, event, eventually, loopback, measurement, tenant_subscription,
};

struct InfluxDb {
    /// Declared first, so that the process is killed before its directory is deleted.
    process: Option<ChildProcess>,
    dir: TempDir,
    addr: SocketAddr,
}

impl InfluxDb {
    async fn start() -> Self {
        let [addr, rpc] = [(); 2].map(|()| TcpListener::bind(loopback()).unwrap().local_addr().unwrap());
        let dir = tempfile::tempdir().unwrap();
        // Debian's build has `reporting-enabled` in place of `reporting-disabled`.
        let config = format!(
            "reporting-disabled = true\nreporting-enabled = false\nbind-address = '{rpc}'\n\
             [meta]\ndir = 'meta'\n[data]\ndir = 'data'\nwal-dir = 'wal'\n\
             [monitor]\nstore-enabled = false\n[http]\nbind-address = '{addr}'\n"
        );
        fs::write(dir.path().join("influxdb.conf"), config).unwrap();
        let mut influx = Self { process: None, dir, addr };
        influx.start_process().await;
        influx
    }

    async fn start_process(&mut self) {
        let mut command = Command::new("influxd");
        command.args(["run", "-config", "influxdb.conf"]);
        self.process = Some(ChildProcess::spawn_command(command, &[], self.dir.path(), "influxd"));
        eventually("InfluxDB is ready", async || self.post("/query?q=SHOW+DATABASES", "").await).await;
    }

    /// Returns the response body, or `None` if InfluxDB is down.
    async fn post(&self, path: &str, body: &str) -> Option<Vec<u8>> {
        let url = format!("http://{}{path}", self.addr);
        let response = HttpClient::unpooled().send(Method::POST, &url, &[], body.to_owned().into()).await.ok()?;
        assert!(response.status.is_success(), "{path}: {}", String::from_utf8_lossy(&response.body));
        Some(response.body)
    }

    /// Returns each row as an object with its columns, its tags and `name`. Null columns are left out.
    async fn query(&self, statement: &str) -> Vec<Value> {
        let query: String = form_urlencoded::byte_serialize(statement.as_bytes()).collect();
        let body = self.post(&format!("/query?db=site&q={query}"), "").await.unwrap();
        let result = serde_json::from_slice::<Value>(&body).unwrap()["results"][0].take();
        assert!(result.get("error").is_none(), "{statement}: {result}");
        let mut rows = Vec::new();
        for series in result["series"].as_array().into_iter().flatten() {
            for values in series["values"].as_array().unwrap() {
                let mut row = series["tags"].as_object().cloned().unwrap_or_default();
                row.insert("name".to_owned(), series["name"].clone());
                let columns = series["columns"].as_array().unwrap().iter().zip(values.as_array().unwrap());
                let columns = columns.filter(|(_, value)| !value.is_null());
                row.extend(columns.map(|(name, value)| (name.as_str().unwrap().to_owned(), value.clone())));
                rows.push(row.into());
            }
        }
        rows
    }
}

/// Reverses the percent-encoding in the names and string values of a row.
fn decode(row: &Value) -> Value {
    let text = |text: &str| percent_decode_str(text).decode_utf8().unwrap().into_owned();
    let value = |value: &Value| value.as_str().map_or_else(|| value.clone(), |value| text(value).into());
    row.as_object().unwrap().iter().map(|(name, field)| (text(name), value(field))).collect()
}

async fn create_device(gateway: &Gateway, external_id: &str) -> String {
    let device = gateway.device("pump").await;
    let identity = json!({"type": "c8y_Serial", "externalId": external_id});
    gateway.post(&format!("/identity/globalIds/{device}/externalIds"), &identity).await.expect(201);
    device
}

#[tokio::test]
#[ignore = "needs programs that .ci/run installs"]
async fn influxdb_accepts_states_whose_type_changes() {
    let influx = InfluxDb::start().await;
    influx.query("CREATE DATABASE site").await;
    let gateway = Gateway::with_config(&format!("[push]\nallowed_networks = '{}'", influx.addr.ip())).await;
    let push = json!({"uri": format!("http://{}/write?db=site", influx.addr), "format": "influx"});
    let request = json!({"subscriber": "influx", "includeStates": true, "push": push});
    gateway.post("/tidegate/v1/consumers", &request).await.expect(201);
    create_input(&gateway, "sensors", &json_input("sensors/+")).await;
    let mut client = connect(&gateway, "sensor").await;
    for (device, mode) in [("a", json!(true)), ("b", json!("x \"y\"")), ("c", Value::Null)] {
        publish(&mut client, &format!("sensors/{device}"), json!({"t": 1, "mode": mode}).to_string()).await;
    }
    let statement = "SELECT is_on, text, unavailable FROM tidegate_States WHERE value_name = 'mode' GROUP BY device";
    let query = async || Some(influx.query(statement).await).filter(|rows| rows.len() == 3);
    let rows = eventually("InfluxDB has the states", query).await;
    assert_eq!(json!([rows[0]["is_on"], rows[1]["text"], rows[2]["unavailable"]]), json!([true, "x \"y\"", true]));
}

#[tokio::test]
#[ignore = "needs programs that .ci/run installs"]
async fn influxdb_stores_what_the_output_writes() {
    const STORED_TIME: &str = "2026-11-01T12:00:00Z";
    let mut influx = InfluxDb::start().await;
    let config = format!("[push]\nallowed_networks = '{}'\nretry_seconds = 1", influx.addr.ip());
    let gateway = Gateway::with_config(&config).await;
    gateway.subscribe(&tenant_subscription("Site", &["measurements", "events", "alarms"])).await;
    let uri = format!("http://{}/write?db=site&precision=ms", influx.addr);
    let push = json!({"uri": uri, "format": "influx", "batch": {"maxDelayMs": 100}});
    let request = json!({"subscription": "Site", "subscriber": "influx", "push": push});
    let created = gateway.post("/tidegate/v1/consumers", &request).await.expect(201).json();
    let path = format!("/tidegate/v1/consumers/{}", created["id"].as_str().unwrap());
    let wait_for_error = async |text: &str| {
        let last_error = async || gateway.get(&path).await.expect(200).json()["lastError"].take();
        eventually(text, async || last_error().await.as_str()?.contains(text).then_some(())).await;
    };

    // The messages wait until the database exists. No name adds a point, a tag or a field.
    let names = ["a b,c=d", "\"q\" 'r'", "end\\", "a\\,b\\ c\\\\", "#hash", "50% é%5C", "x v=1\ninjected v=2"];
    let mut expected = BTreeMap::new();
    for name in names {
        // An external id cannot have a line break.
        let external_id = name.replace('\n', " ");
        let device = create_device(&gateway, &external_id).await;
        let body = json!({"source": {"id": device}, "type": name, "time": TIME, name: {name: {"value": 21.5}}});
        gateway.post_measurement(&body).await.expect(201);
        let row = json!({"name": name, "device": external_id, "type": name, "time": STORED_TIME, name: 21.5});
        expected.insert(name.to_owned(), row);
    }
    wait_for_error("database not found").await;
    influx.query("CREATE DATABASE site").await;
    gateway.wait_for_backlog("Site", "influx", 0).await;
    let mut rows: Vec<_> = influx.query("SELECT * FROM /.*/ GROUP BY *").await.iter().map(decode).collect();
    rows.sort_by_key(|row| row["name"].as_str().unwrap().to_owned());
    assert_eq!(rows, Vec::from_iter(expected.into_values()));

    // An update of an alarm overwrites its point.
    let device = create_device(&gateway, "pump1").await;
    gateway.post("/event/events", &event(&device, "door", "a \"b\",c=d\n\\")).await.expect(201);
    let raised = gateway.post("/alarm/alarms", &alarm(&device, "hot", "MAJOR")).await.expect(201).json();
    let alarm_path = format!("/alarm/alarms/{}", raised["id"].as_str().unwrap());
    gateway.put(&alarm_path, &json!({"status": "CLEARED"})).await.expect(200);
    let series = json!({"T": {"value": 2, "min": 1, "max": 3, "count": 6}, "time": {"value": 7}});
    let aggregate = json!({"source": {"id": device}, "type": "t", "time": TIME, "window": series});
    gateway.post_measurement(&aggregate).await.expect(201);
    gateway.wait_for_backlog("Site", "influx", 0).await;
    let mut expected = [
        json!({"name": "alarms", "type": "hot", "text": "Too hot", "severity": "MAJOR", "status": "CLEARED"}),
        json!({"name": "events", "type": "door", "text": "a \"b\",c=d \\"}),
        json!({"name": "window", "type": "t", "T": 2, "T_min": 1, "T_max": 3, "T_count": 6, "time_": 7}),
    ];
    for row in &mut expected {
        (row["device"], row["time"]) = ("pump1".into(), STORED_TIME.into());
    }
    assert_eq!(influx.query("SELECT * FROM alarms, events, window").await, expected);

    // During an outage, a backlog builds up. One of its messages has a field that InfluxDB knows as a string.
    influx.post("/write?db=site&precision=s", "taken R=\"text\" 1793534400").await.unwrap();
    influx.process = None;
    let reading = |index: u64| {
        let mut reading = measurement(&device, "t", index);
        reading["time"] = format!("2026-11-01T12:{:02}:{:02}.250Z", index / 60, index % 60).into();
        reading
    };
    let mut backlog: Vec<_> = (0..1500).map(reading).collect();
    backlog.insert(700, json!({"source": {"id": device}, "type": "t", "time": TIME, "taken": {"R": {"value": 1}}}));
    gateway.post_measurement(&json!({"measurements": backlog})).await.expect(201);
    wait_for_error("onnection").await;
    influx.start_process().await;
    gateway.wait_for_backlog("Site", "influx", 0).await;
    let rows = influx.query("SELECT R FROM c8y_Reading WHERE device = 'pump1'").await;
    assert_eq!(Vec::from_iter(rows.iter().map(|row| row["R"].as_u64().unwrap())), Vec::from_iter(0..1500));
    assert_eq!(rows[61]["time"], "2026-11-01T12:01:01.25Z");
    let letters = gateway.get(&format!("{path}/dead-letters")).await.expect(200).json()["deadLetters"].take();
    let [letter] = &letters.as_array().unwrap()[..] else { panic!("{letters}") };
    assert!(letter["error"].as_str().unwrap().contains("field type conflict"), "{letter}");

    influx.query("DROP MEASUREMENT taken").await;
    let retry = format!("{path}/dead-letters/{}/retry", letter["messageId"].as_str().unwrap());
    for action in [retry, format!("{path}/test")] {
        assert_eq!(gateway.call("POST", &action).await.expect(200).json(), json!({"delivered": true}), "{action}");
    }
    assert_eq!(influx.query("SELECT R FROM taken").await[0]["R"], 1);
    assert_eq!(influx.query("SELECT * FROM tidegate_Test").await[0]["device"], "tidegate-test");
}

#[tokio::test]
#[ignore = "needs programs that .ci/run installs"]
async fn influxdb_keeps_late_aggregates_twin_events_and_cleared_alarms() {
    let influx = InfluxDb::start().await;
    influx.query("CREATE DATABASE site").await;
    let gateway = Gateway::with_config(&format!("[push]\nallowed_networks = '{}'", influx.addr.ip())).await;
    let mut subscription = tenant_subscription("Site", &["measurements", "events", "alarms"]);
    subscription["tidegate"] = json!({"transforms": [{"plugin": "window", "settings": {"graceSeconds": 3600}}]});
    gateway.subscribe(&subscription).await;
    // InfluxDB 1 would read this precision as nanoseconds.
    let uri = format!("http://{}/write?db=site&precision=us", influx.addr);
    let push = json!({"uri": uri, "format": "influx", "batch": {"maxDelayMs": 0}});
    let request = json!({"subscription": "Site", "subscriber": "influx", "push": push});
    gateway.post("/tidegate/v1/consumers", &request).await.expect(201);

    let device = create_device(&gateway, "pump1").await;
    let at = |time: &str, mut body: Value| {
        body["time"] = format!("2026-11-01T12:{time}Z").into();
        body
    };
    // Each reading of the second minute closes the window of the first.
    for (minute, value) in [(0, 10), (0, 20), (0, 30), (1, 0), (0, 100), (1, 0), (0, 200), (1, 0)] {
        gateway.post_measurement(&at(&format!("0{minute}:05"), measurement(&device, "t", value))).await.expect(201);
    }
    for text in ["open", "closed"] {
        gateway.post("/event/events", &event(&device, "door", text)).await.expect(201);
    }
    let mut raised = Value::Null;
    for time in ["00:01", "00:02", "00:03"] {
        raised = gateway.post("/alarm/alarms", &at(time, alarm(&device, "hot", "MAJOR"))).await.expect(201).json();
    }
    let alarm_path = format!("/alarm/alarms/{}", raised["id"].as_str().unwrap());
    gateway.put(&alarm_path, &json!({"status": "CLEARED"})).await.expect(200);

    let column = async |statement: &str, name: &str| -> Value {
        influx.query(statement).await.iter().map(|row| row[name].clone()).collect()
    };
    eventually("the alarm is cleared", async || {
        (column("SELECT last(status) FROM alarms", "last").await[0] == "CLEARED").then_some(())
    })
    .await;
    let first_minute = "SELECT R FROM c8y_Reading WHERE time = '2026-11-01T12:00:00Z' GROUP BY tidegate_part";
    assert_eq!(column(first_minute, "R").await, json!([20, 100, 200]));
    assert_eq!(column(first_minute, "tidegate_part").await, json!(["", "2", "3"]));
    assert_eq!(column("SELECT text FROM events GROUP BY tidegate_part", "text").await, json!(["open", "closed"]));
    assert_eq!(column("SELECT status FROM alarms", "status").await, json!(["CLEARED", "CLEARED", "CLEARED"]));
}
