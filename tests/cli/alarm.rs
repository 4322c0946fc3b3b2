//! `tidegate alarm`

use super::shell::{assert_fails, assert_prints, run, run_json};
use crate::devices::inputs::register_device;
use crate::harness::Gateway;

/// The texts of the alarms that a command lists, sorted.
fn listed(gateway: &Gateway, line: &str) -> Vec<String> {
    let table = run(gateway, line);
    let mut texts: Vec<_> = table.lines().skip(1).map(|row| row.rsplit(' ').next().unwrap().to_owned()).collect();
    texts.sort();
    texts
}

#[tokio::test]
async fn alarms_are_listed_with_their_devices_until_they_are_cleared() {
    let gateway = Gateway::shared().await;
    register_device(&gateway, "Freezer", "f1").await;
    let pump = register_device(&gateway, "Pump", "p1").await;
    let warm = run_json(&gateway, "alarm create f1 Warm");
    let id = warm["id"].as_str().unwrap();
    run(&gateway, "alarm create p1 Dry --severity minor --type level");

    assert_prints(&gateway, "alarm list", &format!("{id} f1 Freezer major active"));
    for filter in ["--device p1", &format!("--device {pump}"), "--severity minor", "--type level", "--limit 1"] {
        assert_eq!(listed(&gateway, &format!("alarm list {filter}")), ["Dry"], "{filter}");
    }
    assert_fails(&gateway, "alarm list --device p2", "no such device");

    assert_fails(&gateway, &format!("alarm clear {id} 99999999"), "there is no alarm 99999999");
    run(&gateway, &format!("alarm update {id} --text Hot --severity critical"));
    assert_prints(&gateway, &format!("alarm acknowledge {id}"), "of Freezer: Hot");
    assert_prints(&gateway, &format!("alarm show {id}"), "severity: critical\nstatus: acknowledged");
    assert_eq!(listed(&gateway, "alarm list"), ["Dry", "Hot"]);

    run(&gateway, &format!("alarm clear {id}"));
    assert_fails(&gateway, &format!("alarm acknowledge {id}"), "already cleared");
    assert_eq!(listed(&gateway, "alarm list"), ["Dry"]);
    assert_eq!(listed(&gateway, "alarm list --all"), ["Dry", "Hot"]);
    assert_eq!(run_json(&gateway, "alarm list --status cleared")["alarms"][0]["id"], id);
}
