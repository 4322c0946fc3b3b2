//! `tidegate import influx` reads a real InfluxDB 1.

use serde_json::json;

use super::InfluxDb;
use crate::compatibility::influx::import::import;
use crate::compatibility::influx::{days_ago_ns, query, rows, write};
use crate::harness::Gateway;

#[tokio::test]
#[ignore = "needs programs that .ci/run installs"]
async fn a_running_influxdb_is_imported_exactly() {
    let influx = InfluxDb::start().await;
    influx.query("CREATE DATABASE db; CREATE RETENTION POLICY year ON db DURATION INF REPLICATION 1").await;
    // Each time has its own shard, and so its own types.
    let [first, second, third] = [60, 40, 20].map(|days| days_ago_ns(days) + 1);
    let mut lines = format!(
        "°C v=1.5 {first}\n°C v=2 {}\n°C v=\"a\n\\\"<\" {second}\n°C v=9007199254740993i {third}\n\
         °C,at=it's\\ a\\b on=true,whole=1 {third}\n",
        first + 1
    );
    // With this many fields, a page has 990 points.
    lines.extend((0..100).map(|index| format!("paged f{index}=1 {first}\n")));
    lines.extend((0..2500).map(|index| format!("paged n={index}i {}\n", third + index * 300_000)));
    influx.post("/write?db=db", &lines).await.unwrap();
    influx.post("/write?db=db&rp=year", &format!("means mean=3 {first}")).await.unwrap();

    let gateway = Gateway::start().await;
    let url = format!("http://{}", influx.addr);
    import(&gateway, &format!("{url} --database bd"), "", false, &["database not found"]);
    import(&gateway, &format!("{url} --measurement °C --to 50d"), "", true, &["2 new values"]);
    import(&gateway, &url, "", true, &["with 2606 values", "2604 new values, 2 already", "--retention-policy 'year'"]);
    import(
        &gateway,
        &format!("{url} --retention-policy year --into yearly"),
        "",
        true,
        &["yearly:means", "1 new values"],
    );
    assert_eq!(
        rows(&gateway, r#"SELECT v, v_float, v_string FROM "°C""#).await,
        json!([
            [first, null, 1.5, null],
            [first + 1, 2, null, null],
            [second, null, null, "a\n\"<"],
            [third, 9_007_199_254_740_993_i64, null, null]
        ])
    );
    assert_eq!(rows(&gateway, r#"SELECT "on", at FROM "°C""#).await, json!([[third, true, "it's a\\b"]]));
    assert_eq!(rows(&gateway, r#"SHOW FIELD KEYS FROM "°C""#).await[4], json!(["whole", "float"]));
    assert_eq!(rows(&gateway, "SELECT count(n), sum(n) FROM paged").await, json!([[0, 2500, 2499 * 1250]]));
}

#[tokio::test]
#[ignore = "needs programs that .ci/run installs"]
async fn a_servers_default_policy_keeps_its_name() {
    let influx = InfluxDb::start().await;
    let gateway = Gateway::start().await;
    let line = format!("m f=1 {}", days_ago_ns(1));
    for database in ["db", "two"] {
        let policy = format!("CREATE RETENTION POLICY one_year ON {database} DURATION 365d REPLICATION 1 DEFAULT");
        influx.query(&format!("CREATE DATABASE {database}; {policy}")).await;
        influx.post(&format!("/write?db={database}"), &line).await.unwrap();
    }
    influx.post("/write?db=two&rp=autogen", &line).await.unwrap();
    // A writer has moved before the import.
    rows(&gateway, "CREATE DATABASE db").await;
    write(&gateway, "m f=2").await.expect(204);

    let expected = ["2 new values", "365d is not enforced", "--database 'two' --retention-policy 'autogen'"];
    import(&gateway, &format!("http://{}", influx.addr), "", true, &expected);
    for (source, sum) in [("db.one_year.m", 3), ("db.autogen.m", 3), ("two.one_year.m", 1)] {
        assert_eq!(rows(&gateway, &format!("SELECT sum(f) FROM {source}")).await, json!([[0, sum]]), "{source}");
    }
    let response = query(&gateway, "SELECT f FROM two.autogen.m").await.text();
    assert!(response.contains("retention policy not found: autogen"), "{response}");
}
