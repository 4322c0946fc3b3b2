//! An upgrade keeps what the earlier release has stored (see `tests/storage/upgrades/mod.rs`), wherever it is interrupted.

use std::process::Command;

use anyhow::{Context as _, Result, ensure};
use serde_json::json;

use crate::harness::{USER, binary};
use crate::storage::power_cut::client::{send_ok, string_field};
use crate::storage::power_cut::verify::{Check, Confirmation, check_database};
use crate::storage::upgrades::LATER_ROWS;

/// Pairs of a path and a text that its response must contain.
const OLDEST_ROWS: [(&str, &str); 9] = [
    ("/inventory/managedObjects?text=pump", r#""name":"pump 1""#),
    ("/inventory/managedObjects/1001/childAssets", r#""id":"1000""#),
    ("/identity/externalIds/c8y_Serial/P-1", r#""id":"1000""#),
    ("/measurement/measurements?source=1000", r#""value":21.5"#),
    ("/event/events?source=1000", r#""text":"Open""#),
    ("/alarm/alarms?source=1000", r#""count":2"#),
    ("/devicecontrol/operations?deviceId=1000", r#""status":"PENDING""#),
    ("/notification2/subscriptions/1006", r#""subscription":"Sub1""#),
    ("/tidegate/v1/plugins/hot", r#""language":"javascript""#),
];

pub(super) async fn check(check: &mut Check<'_>) -> Result<()> {
    let (client, format) = (check.client, check.setup["format"].as_i64().context("no format")?);
    let later = LATER_ROWS.iter().filter(|(since, ..)| *since <= format).map(|(_, _, path, part)| (*path, *part));
    for (path, part) in OLDEST_ROWS.into_iter().chain(later) {
        let response = send_ok(client.gateway.get(path).user(USER, &client.password)).await;
        let survived = response.is_ok_and(|response| response.text().contains(part));
        check.expect(&Confirmation { fact: path, must_survive: true }, survived);
    }

    let token = client.post("/notification2/token", &json!({"subscription": "Sub1", "subscriber": "subA"})).await?;
    let mut consumer = client.consumer(&string_field(&token, "token")?).await?;
    for temperature in [22, 24, 25] {
        let survived = consumer.next().await.json()["c8y_Temperature"]["T"]["value"] == temperature;
        check.expect(&Confirmation { fact: ("waiting message", temperature), must_survive: true }, survived);
    }
    consumer.close().await;

    if check.setup["copy"] == true {
        let copy = check.data.join(format!("before-upgrade-{format:04}.db"));
        ensure!(copy.exists(), "{copy:?} is missing");
        check_database(Command::new(binary()).arg("check").arg(copy))?;
    }
    Ok(())
}
