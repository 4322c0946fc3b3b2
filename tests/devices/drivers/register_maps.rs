//! Imported and built-in register maps. The plugins' own tests cover each field of a map.

use std::fs;

use serde_json::json;

use super::{ModbusMock, set_value, wait_for_device};
use crate::devices::commands::expect_result;
use crate::devices::inputs::create_input;
use crate::harness::Gateway;

const PROFILE: &str = "parameters:
- group: Grid
  items:
  - {name: Total Import, rule: 3, registers: [78, 80], scale: 0.1, uom: kWh, state_class: total_increasing}
  - {name: Mode, rule: 1, registers: [79], mask: 0x30, lookup: [{key: 0x20, value: 'Eco, quiet'}]}
  - {name: Clock, rule: 8, registers: [22, 23, 24]}";

#[tokio::test(flavor = "multi_thread")]
async fn imported_profile_gives_values() {
    let gateway = Gateway::start().await;
    let mock = ModbusMock::start().await;
    mock.set(1, 78, &[5, 0x2f, 1]);
    fs::write(gateway.path("hybrid.yaml"), PROFILE).unwrap();
    let (succeeded, map, report) = gateway.run(&["import", "modbus", "hybrid.yaml"], "");
    assert!(succeeded && report.contains("2 converted, 1 left out") && report.contains("Clock"), "{report}");

    let save = || gateway.run(&["import", "modbus", "hybrid.yaml", "--output", "maps"], "");
    let (_, site, _) = save();
    assert_eq!(fs::read_to_string(gateway.path("maps/hybrid.csv")).unwrap(), map);
    assert!(save().2.contains("hybrid.csv exists"));

    let site = site.replace("tcp://HOST:PORT", &mock.url()).replace(r#""UNIT_ID""#, "1");
    fs::write(gateway.path("site.toml"), site + "driver.settings.seconds = 0.2").unwrap();
    let (succeeded, _, error) = gateway.run(&["apply", "site.toml"], "");
    assert!(succeeded, "{error}");
    let values = json!({"total_import": {"value": 6554.1, "unit": "kWh"}, "mode": {"value": "Eco, quiet"}});
    wait_for_device(&gateway, "hybrid", &json!({"values": values})).await;
}

#[tokio::test]
async fn sunspec_input_shares_its_connection_with_plain_registers() {
    let gateway = Gateway::start().await;
    let mock = ModbusMock::start().await;
    // "SunS" and the controls model.
    mock.set(1, 40_000, &[0x5375, 0x6e53, 123, 24]);
    mock.set(1, 40_004, &[0; 26]);
    mock.set(1, 7, &[0, 0]);
    mock.set(2, 0, &[0; 80]);
    mock.set(2, 0, &[0x4366, 0x8000]);
    let registers = "name,table,address,type,writable,writeOnly,choices\n\
        mode,holding,7,u16,yes,,0=auto|3=charge\naction,holding,8,u16,yes,yes,9=restart";
    let units = json!([
        {"id": 1, "device": "roof", "writable": true, "registers": registers},
        {"id": 2, "device": "meter", "sunspec": false, "map": "sdm120"},
    ]);
    let settings = json!({"seconds": 0.2, "timeoutMs": 30_000, "units": units});
    let input = json!({"connect": mock.url(), "driver": {"plugin": "sunspec", "settings": settings}});
    create_input(&gateway, "bus", &input).await;
    wait_for_device(&gateway, "meter", &json!({"values": {"voltage": {"value": 230.5, "unit": "V"}}})).await;
    wait_for_device(&gateway, "roof", &json!({"values": {"mode": {"value": "auto"}}})).await;

    for (target, value, result) in [
        ("roof/mode", json!("charge"), "confirmed"),
        ("roof/action", json!("restart"), "sent"),
        ("roof/power_limit_enabled", json!(true), "confirmed"),
    ] {
        let command = set_value(&gateway, target, value, "10m").await;
        expect_result(&gateway, &command, result).await;
    }
    assert_eq!(mock.writes(), [(1, 7, vec![3]), (1, 8, vec![9]), (1, 40_011, vec![1])]);
    assert_eq!(mock.connections(), 1);
}
