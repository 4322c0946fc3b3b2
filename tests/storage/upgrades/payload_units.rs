//! Version 0.5.0 ignored the units in payloads, so a `unit` setting only labelled such numbers. The decoder now reads
//! those units, and the rules keep their switching points even if the label was another unit.
//!
//! | Rule in `payload-units-0069.sql` | The payload's unit | The setting | The last reading |
//! |---|---|---|---|
//! | `cold`: `t < 60` | °F | °C | 70 |
//! | `fast`: `n > 900` | rpm | U/min, which cannot be converted | 800 |
//! | `used`: today's increase of `*/energy` exceeds 500 | Wh | kWh | 10200, after 10000 at first |
#![cfg(debug_assertions)]

use serde_json::json;

use super::write_database;
use crate::devices::inputs::{connect, publish};
use crate::rules::{StoppedClock, rule_status, wait_for_rule};

/// The newest migration of version 0.5.0.
const FORMAT: i64 = 69;
const ROWS: &str = include_str!("payload-units-0069.sql");

#[tokio::test]
async fn rules_keep_their_switching_points_when_the_decoder_begins_to_read_units() {
    let mut clock = StoppedClock::at("2027-01-08T16:15:00Z");
    let mut gateway = clock.gateway().start().await;
    gateway.stop().await;
    write_database(&gateway, FORMAT, ROWS).await;
    gateway.start_process().await;
    // A restart before the first reading must not store the label as the rule's unit either.
    gateway.restart().await;

    let mut client = connect(&gateway, "hub").await;
    for (fahrenheit, rpm, watt_hours, active_count) in
        [(65, 850, 10300, 0), (61, 890, 10400, 0), (60, 900, 10500, 0), (59, 901, 10600, 1)]
    {
        clock.advance(1000);
        for (topic, payload) in [
            ("tele/cellar/SENSOR", json!({"DS18B20": {"Temperature": fahrenheit}, "TempUnit": "F"})),
            ("plant/pump", json!({"speed": {"value": rpm, "unit": "rpm"}})),
            ("plant/meter", json!({"energy": watt_hours, "energy_unit": "Wh"})),
        ] {
            publish(&mut client, topic, payload.to_string()).await;
        }
        for (rule, values) in [
            ("cold", json!({"t": fahrenheit})),
            ("fast", json!({"n": rpm})),
            ("used", json!({"e": watt_hours - 10000})),
        ] {
            wait_for_rule(&gateway, rule, "/instances/0/values", &values).await;
            wait_for_rule(&gateway, rule, "/activeCount", &json!(active_count)).await;
        }
    }
    assert_eq!(rule_status(&gateway, "cold").await["units"], json!({"cellar/DS18B20.Temperature": "°F"}));
}
