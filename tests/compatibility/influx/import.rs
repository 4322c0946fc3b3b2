//! `tidegate import influx` with exports. `tests/peers/influxdb/import.rs` imports from a running InfluxDB.

use std::fs;
use std::io::Write as _;

use flate2::Compression;
use flate2::write::GzEncoder;
use serde_json::{Value, json};

use super::{days_ago_ns, rows, start, write};
use crate::harness::{Gateway, PASSWORD, tenant_subscription};
use crate::rules::{put_rule, wait_for_alarm};
use crate::storage::history::query::create_device;
use crate::storage::history::{MEASUREMENTS, days_ago, time_text};

const POINTS: &str = "/tidegate/v1/import/influx";
const MINUTE_NS: i64 = 60_000_000_000;

/// Runs the command, and checks whether it succeeds, and that its output has all `expected` texts.
#[track_caller]
pub(crate) fn import(gateway: &Gateway, arguments: &str, input: &str, succeeds: bool, expected: &[&str]) {
    let arguments = format!("import influx --work-dir work {arguments}");
    let (is_ok, stdout, stderr) = gateway.run(&Vec::from_iter(arguments.split(' ')), input);
    let output = stdout + &stderr;
    assert!(is_ok == succeeds && expected.iter().all(|text| output.contains(text)), "{output}");
}

/// Two fields of each host, one after the other as in an export.
fn export(hosts: usize, minutes: i64) -> String {
    let start_ns = days_ago_ns(90);
    let mut text = "# CONTEXT-DATABASE:db\n".to_owned();
    for host in 0..hosts {
        for field in ["a", "b"] {
            text.extend((0..minutes).map(|n| format!("cpu,host={host} {field}={n}i {}\n", start_ns + n * MINUTE_NS)));
        }
    }
    text
}

#[tokio::test]
async fn an_export_comes_back_exactly_and_a_repetition_adds_nothing() {
    let gateway = start(Gateway::builder()).await;
    let [old, new] = [days_ago_ns(30) + 1, days_ago_ns(3) + 999_999];
    let shard = "# CONTEXT-DATABASE:db\n# CONTEXT-RETENTION-POLICY:autogen\n# writing tsm data";
    let text = format!(
        "# DDL\nCREATE DATABASE db WITH NAME autogen\n# DML\n{shard}\n\
         ups,at=a\\ b big=9223372036854775807i {old}\nups,at=a\\ b load=7i {old}\nups,at=a\\ b on=\"y\n\\\"\" {old}\n\
         {shard}\nups,at=a\\ b load=1.5 {new}\nups,at=a\\ b on=true {new}\nups,at=a\\ b load=oops {new}\n\
         # writing wal data\nups,at=a\\ b load=2.5e-07 {new}\n"
    );
    let mut gzip = GzEncoder::new(Vec::new(), Compression::fast());
    gzip.write_all(text.as_bytes()).unwrap();
    let gzip = gzip.finish().unwrap();
    fs::write(gateway.path("whole"), &gzip).unwrap();
    fs::write(gateway.path("cut"), &gzip[..gzip.len() - 20]).unwrap();

    import(&gateway, "cut", "", false, &["nothing was imported", "incomplete or damaged"]);
    import(&gateway, ".", "", false, &["is a directory", "influxd restore", "influx_inspect export"]);
    import(&gateway, "whole --measurement usp", "", false, &["usp has no selected points"]);
    import(&gateway, "whole --dry-run", "", true, &["db:ups,at=a\\ b", "big, load, on", "go into on_string"]);
    assert_eq!(rows(&gateway, "SHOW SERIES").await, Value::Null);
    import(&gateway, "whole --from 10d", "", false, &["2 new values, 0 already", "1 bad lines", "line 16, 'ups"]);
    import(&gateway, "whole", "", false, &["3 new values, 2 already"]);
    import(&gateway, "-", &text, false, &["0 new values, 5 already"]);
    assert_eq!(
        rows(&gateway, "SELECT * FROM ups").await,
        json!([[old, "a b", i64::MAX, 7, null, "y\n\""], [new, "a b", null, 2.5e-7, true, null]])
    );
}

#[tokio::test]
async fn written_values_stay_and_neither_rules_nor_consumers_see_imported_ones() {
    let gateway = start(Gateway::builder()).await;
    let [sealed, row, newest] = [9, 8, 0].map(days_ago_ns);
    write(&gateway, &format!("m a=1 {sealed}")).await.expect(204);
    assert!(gateway.run(&["compact"], "").0);
    write(&gateway, &format!("m a=2 {row}")).await.expect(204);
    let current = async || gateway.get("/tidegate/v1/devices/db:m").await.expect(200).json()["values"].take();
    assert_eq!(current().await["m.a"]["value"], 2);
    gateway.subscribe(&tenant_subscription("all", &["measurements"])).await;
    let mut consumer = gateway.consumer("all", "me").await;
    for (name, when) in [("imported", "a == 9"), ("written", "a == 4")] {
        let rule = json!({"values": {"a": "db:m/m.a"}, "when": when, "then": [{"alarm": name}]});
        put_rule(&gateway, name, &rule).await.expect(201);
    }

    let lines = [sealed, row, newest].map(|time| format!("m a=9,b=8 {time}\n")).concat();
    import(&gateway, "- --into db", &lines, true, &["4 new values, 2 already"]);
    let values = current().await;
    assert_eq!([&values["m.a"]["value"], &values["m.b"]["value"]], [9, 8]);
    write(&gateway, &format!("m a=3 {newest}")).await.expect(204);
    assert_eq!(rows(&gateway, "SELECT * FROM m").await, json!([[sealed, 1, 8], [row, 2, 8], [newest, 3, 8]]));
    assert_eq!(consumer.receive().await.json()["m"], json!({"a": {"value": 3}, "b": {"value": 8}}));
    write(&gateway, "m a=4").await.expect(204);
    wait_for_alarm(&gateway, "rule:written", &json!({"status": "ACTIVE"})).await;
    assert_eq!(gateway.get("/alarm/alarms?type=rule:imported").await.expect(200).json()["alarms"], json!([]));
}

#[tokio::test]
async fn only_an_administrator_maps_a_field_and_stored_readings_stay() {
    let gateway = start(Gateway::builder()).await;
    let reading = json!({
        "source": {"id": create_device(&gateway, "meter").await}, "type": "t", "time": time_text(days_ago(5)),
        "energy": {"total": {"value": 50, "unit": "kWh"}},
    });
    gateway.post(MEASUREMENTS, &reading).await.expect(201);
    gateway.add_user("edge", "writer", "ROLE_MEASUREMENT_ADMIN,ROLE_MEASUREMENT_READ,ROLE_INVENTORY_CREATE").await;
    let lines = [6, 5, 4].map(|days| format!("kWh,id=x value={days} {}\n", days_ago_ns(days))).concat();
    let map = "- --into db --map db:kWh,id=x/kWh.value=meter/energy.total";

    import(&gateway, &map.replace("id=x", "id=y"), &lines, false, &["names no listed field"]);
    import(&gateway, &format!("{map}s"), &lines, false, &["meter/energy.totals does not exist"]);
    import(&gateway, &format!("{map} --user writer"), &lines, false, &["only an operator", "lacks a role"]);
    import(&gateway, map, &lines, true, &["fromInflux", "2 new readings", "3 new values"]);
    import(&gateway, map, &lines, true, &["0 new values"]);
    let table = gateway.get("/tidegate/v1/history?value=meter/energy.total&from=30d").await.expect(200).json();
    assert_eq!(table["values"][0]["unit"], "kWh");
    assert_eq!(
        Vec::from_iter(table["rows"].as_array().unwrap().iter().map(|row| &row["meter/energy.total"])),
        [6, 50, 4]
    );
    assert_eq!(rows(&gateway, "SELECT sum(value) FROM kWh").await, json!([[0, 15]]));
}

#[tokio::test]
async fn an_import_resumes_after_a_kill_unless_the_points_are_gone() {
    let lines = export(2, 1500);
    let mut gateway = start(Gateway::builder().config("limits.bulk_bytes = 32768")).await;
    for deletes_device in [false, true] {
        let arguments = if deletes_device { "- --into other" } else { "-" };
        gateway.set_env("TIDEGATE_FAULT", "kill-at:backfill-committed:3");
        gateway.restart().await;
        import(&gateway, arguments, &lines, false, &["the same command continues it"]);
        gateway.kill9();
        gateway.set_env("TIDEGATE_FAULT", "");
        gateway.start_process().await;
        if deletes_device {
            // The third commit has also stored the first points of the second host.
            for device in ["other:cpu,host=0", "other:cpu,host=1"] {
                assert!(gateway.run(&["device", "delete", device, "--yes"], "").0);
            }
        }
        import(&gateway, arguments, &lines, true, &[if deletes_device { "6000 new values" } else { "resuming after" }]);
        assert_eq!(fs::read_dir(gateway.path("work")).unwrap().count(), 0);
    }
    assert_eq!(rows(&gateway, "SELECT count(a), sum(b) FROM cpu").await, json!([[0, 3000, 1499 * 1500]]));
    // Each of the four series has a chunk for each of its two days. Those of deleted devices are removed later.
    let sql = "SELECT (SELECT count(*) FROM measurement), count(*) FROM measurement_chunk
               WHERE source IN (SELECT device FROM influx_series)";
    let counts = sqlx::query_as(sql);
    let counts: (i64, i64) = counts.fetch_one(&mut gateway.database().await).await.unwrap();
    assert!(counts.0 == 0 && (8..=10).contains(&counts.1), "{counts:?}");
}

#[tokio::test]
async fn nothing_is_imported_that_would_not_be_kept() {
    let gateway = start(Gateway::builder().default_retention().config("store.max_bytes = 8388608")).await;
    let old = format!("m f=1 {}\nm f=2 {}", days_ago_ns(800), days_ago_ns(1));
    import(&gateway, "- --into db", &old, false, &["deleted after 730 days", "more than 801 days", "--from 729d"]);
    import(&gateway, "- --into db", "m f=1 1700000000", false, &["check --precision"]);
    import(&gateway, "-", &export(5000, 1), false, &["would be full", "store.max_bytes"]);
    import(&gateway, "-", &export(3200, 1), false, &["older than 60 days", "retention update 730"]);
    import(&gateway, "- --dry-run --ignore-size", &export(3200, 1), true, &["warning: the points need"]);
    assert_eq!(rows(&gateway, "SHOW SERIES").await, Value::Null);

    assert!(gateway.run(&["retention", "update", "900"], "").0);
    import(&gateway, "- --dry-run", &export(3200, 1), true, &["kept for 900 days"]);
    import(&gateway, "- --into db", &old, true, &["2 new values"]);
}

#[tokio::test]
async fn limits_cost_only_the_values_beyond_them() {
    let gateway = start(Gateway::builder().default_retention().config("influx.values_per_tag = 201")).await;
    import(&gateway, "-", &export(202, 1), false, &["402 new values, 0 already present, 2 refused", "tag \"host\""]);

    let line = format!("partly {}=1,kept=2 {}\n", "k".repeat(256), days_ago_ns(1));
    import(&gateway, "- --into db", &line, false, &["1 new values, 0 already present, 1 refused", "invalid field key"]);

    // Long names make the bodies exceed a batch, and in the repetition also a round.
    let time = days_ago_ns(1);
    let fields = Vec::from_iter((100..200).map(|index| json!({"name": format!("{index:x<255}"), "type": "string"})));
    let mut points = vec![json!([0, "expired"]), json!([time, "x".repeat(256 << 10)])];
    points.extend(
        (1..=250).map(|n| Value::from_iter([json!(time + n * MINUTE_NS)].into_iter().chain(vec![json!(""); 100]))),
    );
    let request =
        json!({"database": "db", "series": [{"measurement": "m", "tags": {}, "fields": fields, "points": points}]});
    for added in [25_000, 0] {
        let result = gateway.post(POINTS, &request).await.expect(200).json();
        assert_eq!([&result["added"], &result["refused"][0]["count"]], [added, 2]);
    }
    gateway.add_user("edge", "writer", "ROLE_MEASUREMENT_ADMIN").await;
    gateway.post(POINTS, &request).user("writer", PASSWORD).await.expect(403);
}
