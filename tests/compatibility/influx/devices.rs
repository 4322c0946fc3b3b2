//! Series as devices: their values, rules, consumers, mappings and deletion.

use serde_json::{Value, json};

use super::{days_ago_ns, rows, start, write};
use crate::harness::{Gateway, tenant_subscription};
use crate::rules::{put_rule, wait_for_alarm};
use crate::storage::history::query::create_device;
use crate::storage::history::{MEASUREMENTS, days_ago, time_text};

async fn history(gateway: &Gateway, value: &str) -> Vec<Value> {
    let table = gateway.get(&format!("/tidegate/v1/history?value={value}&from=30d")).await.expect(200).json();
    table["rows"].as_array().unwrap().iter().map(|row| row[value].clone()).collect()
}

#[tokio::test]
async fn rules_and_consumers_see_a_point_once() {
    let gateway = start(Gateway::builder()).await;
    gateway.subscribe(&tenant_subscription("all", &["measurements"])).await;
    let mut consumer = gateway.consumer("all", "me").await;
    let rule = json!({
        "values": {"load": "db:ups,host=pi/ups.load", "mode": "db:ups,host=pi/ups.mode"},
        "when": "load > 50 && mode == 'battery'", "then": [{"alarm": "Overload"}],
    });
    put_rule(&gateway, "ups", &rule).await.expect(201);
    let retried = format!("ups,host=pi load=10,mode=\"mains\" {}", days_ago_ns(1));
    for line in [&retried, &retried, "ups,host=pi load=60,mode=\"battery\""] {
        write(&gateway, line).await.expect(204);
    }
    for load in [10, 60] {
        assert_eq!(consumer.receive().await.json()["ups"]["load"]["value"], load);
    }
    wait_for_alarm(&gateway, "rule:ups", &json!({"status": "ACTIVE"})).await;
    assert_eq!(history(&gateway, "db:ups,host=pi/ups.mode").await, ["mains", "battery"]);
}

#[tokio::test]
async fn only_a_mapping_reaches_an_existing_device() {
    let gateway = start(Gateway::builder()).await;
    for serial in ["meter", "db:twin"] {
        let reading = json!({
            "source": {"id": create_device(&gateway, serial).await}, "type": "t", "time": time_text(days_ago(9)),
            "twin": {"total": {"value": 1, "unit": "kWh"}},
        });
        gateway.post(MEASUREMENTS, &reading).await.expect(201);
    }
    write(&gateway, "twin total=2\ntwin,device=meter,type=t total=2").await.expect(204);
    assert_eq!(history(&gateway, "db:twin/twin.total").await, [1]);

    let (is_ok, _, errors) =
        gateway.run(&["device", "update", "meter", "twin.total", "--from-influx", "db:kWh/d/kWh_d.value"], "");
    assert!(is_ok, "{errors}");
    let time = days_ago_ns(1);
    for value in [3, 4, 4] {
        write(&gateway, &format!("kWh/d other=9,value={value} {time}")).await.expect(204);
    }
    assert_eq!(history(&gateway, "meter/twin.total").await, [1, 4]);
    let (_, shown, _) = gateway.run(&["device", "show", "meter"], "");
    assert!(shown.contains("kWh"), "{shown}");
    assert_eq!(rows(&gateway, "SELECT value FROM \"kWh/d\"").await, json!([[time, 4]]));
}

#[tokio::test]
async fn deleting_a_device_frees_its_series_and_field_types() {
    let gateway = start(Gateway::builder().config("limits.objects_per_tenant = 2")).await;
    let long_series = format!("long,path={}", "a".repeat(300));
    write(&gateway, &format!("m f=1i\n{long_series} f=1")).await.expect(204);
    write(&gateway, "new f=1\nm f=2i").await.expect_error(400, "at most 2 managed objects. (line 1) dropped=1");
    assert_eq!(rows(&gateway, "SELECT sum(f) FROM m").await, json!([[0, 3]]));

    let (is_ok, _, errors) = gateway.run(&["device", "delete", "db:m", "--yes"], "");
    assert!(is_ok, "{errors}");
    assert_eq!(rows(&gateway, "SHOW SERIES").await, json!([[long_series]]));
    write(&gateway, "m f=0.5").await.expect(204);
    assert_eq!(rows(&gateway, "SELECT sum(f) FROM m").await, json!([[0, 0.5]]));
}
