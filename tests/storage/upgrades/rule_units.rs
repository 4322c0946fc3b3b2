//! Version 0.5.0 compared the numbers that devices sent, whatever their pages showed. Its rules keep doing so.

use std::fs;

use serde_json::{Value, json};

use super::write_database;
use crate::harness::Gateway;
use crate::rules::units::post_reading;
use crate::rules::{rule_status, wait_for_rule};

/// The newest migration of version 0.5.0.
const FORMAT: i64 = 69;
/// `meter` sends W and shows kW, and `pump` sends kW.
const ROWS: &str = r#"
INSERT OR REPLACE INTO tenant(name, created, removed, rest) VALUES ('edge', 1798720490000, NULL, 1);
INSERT INTO user(tenant, name, hash, roles, profile) VALUES ('edge', 'admin', 'HASH', 'ROLES', '{}');
UPDATE meta SET v = 66536 WHERE k = 'object_id';
INSERT INTO managed_object(id, tenant, type, created, updated, body) VALUES
  (1000, 'edge', NULL, 1793534400000, 1793534400000, CAST('"c8y_IsDevice":{},"owner":"admin"' AS BLOB)),
  (1001, 'edge', NULL, 1793534400000, 1793534400000, CAST('"c8y_IsDevice":{},"owner":"admin"' AS BLOB));
INSERT INTO external_id(tenant, type, value, object) VALUES ('edge', 'c8y_Serial', 'meter', 1000), ('edge', 'c8y_Serial', 'pump', 1001);
INSERT INTO current_number(device, fragment, name, json, unit, time, dated, measurement, since, doubts) VALUES
  (1000, 'p', 'p', '2000', 'W', 1793534400000, 1793534400000, 1, 1, 0),
  (1001, 'p', 'p', '1', 'kW', 1793534400000, 1793534400000, 2, 2, 0);
INSERT INTO device_settings(tenant, address, body) VALUES ('edge', 'meter', '{"values":{"p":{"unit":"kW"}}}');
INSERT INTO rule_site(id, tenant, settings) VALUES (1002, 'edge', '{}');
INSERT INTO rule(id, tenant, name, spec) VALUES
  (1, 'edge', 'high', '{"values":{"p":"meter/p"},"when":"p > 3000","then":[{"event":"High"}]}'),
  (2, 'edge', 'each', '{"values":{"p":"*/p"},"when":"p > 3000","then":[{"event":"High"}]}');
INSERT INTO revision_state(name, body) VALUES ('previous', CAST('{"rules":{"high":{"when":"p > 3000"}}}' AS BLOB));
"#;
const SITE_FILE: &str = r#"
[devices.meter]
values.p.unit = "kW"

[rules.high]
values = { p = "meter/p" }
when = "p > 3000"
then = [{ event = "High" }]

[rules.each]
values = { p = "*/p" }
when = "p > 3000"
then = [{ event = "High" }]
"#;

fn run(gateway: &Gateway, arguments: &[&str]) -> String {
    let (succeeded, stdout, stderr) = gateway.run(arguments, "");
    assert!(succeeded, "{stderr}");
    stdout
}

async fn assert_switching_points(gateway: &Gateway) {
    let [meter, pump] = [json!("1000"), json!("1001")];
    post_reading(gateway, &pump, 3.5, "kW").await;
    for (watts, active_count) in [(3000.0, 0), (3001.0, 1), (2999.0, 0)] {
        post_reading(gateway, &meter, watts, "W").await;
        for rule in ["high", "each"] {
            assert_eq!(rule_status(gateway, rule).await["activeCount"], active_count, "{rule} at {watts} W");
        }
    }
}

#[tokio::test]
async fn rules_on_converted_values_keep_their_switching_points() {
    let mut gateway = Gateway::start().await;
    gateway.stop().await;
    write_database(&gateway, FORMAT, ROWS).await;
    gateway.start_process().await;
    wait_for_rule(&gateway, "high", "/units", &json!({"meter/p": "W"})).await;
    assert_switching_points(&gateway).await;
    let previous = sqlx::query_scalar("SELECT body FROM revision_state WHERE name = 'previous'");
    let previous: Vec<u8> = previous.fetch_one(&mut gateway.database().await).await.unwrap();
    let marked = json!({"when": "p > 3000", "units": {"*": "reported"}});
    assert_eq!(serde_json::from_slice::<Value>(&previous).unwrap()["rules"]["high"], marked);

    // The site file of 0.5.0 keeps its meaning, also with an edit.
    for site_file in [SITE_FILE.to_owned(), SITE_FILE.replace("High", "Very high")] {
        fs::write(gateway.path("site.toml"), site_file).unwrap();
        run(&gateway, &["apply", "site.toml"]);
        assert_switching_points(&gateway).await;
    }

    // So does its export on a new gateway.
    let exported = run(&gateway, &["export"]);
    assert_eq!(exported.matches(r#""*" = "reported""#).count(), 2, "{exported}");
    let new = Gateway::start().await;
    fs::write(new.path("site.toml"), exported).unwrap();
    run(&new, &["apply", "site.toml"]);
    assert_eq!(new.get("/tidegate/v1/rules/high").await.json()["units"], json!({"*": "reported", "meter/p": "W"}));

    // A sender that changes its unit no longer moves the threshold.
    post_reading(&gateway, &json!("1000"), 3.001, "kW").await;
    assert_eq!(rule_status(&gateway, "high").await["activeCount"], 1);
}
