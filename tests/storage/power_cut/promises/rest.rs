//! Measurements, events, alarms and managed objects that were created, updated or deleted over REST stay that way, and
//! their ids are not used again.

use std::collections::HashMap;

use anyhow::{Result, ensure};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::harness::{alarm, event, measurement};
use crate::storage::power_cut::client::{Client, string_field};
use crate::storage::power_cut::recorder::Workload;
use crate::storage::power_cut::verify::Check;

const MEASUREMENTS: &str = "/measurement/measurements";
const EVENTS: &str = "/event/events";
const ALARMS: &str = "/alarm/alarms";
const INVENTORY: &str = "/inventory/managedObjects";
/// Large measurements span several pages, and fill the write-ahead log until it is checkpointed and reused.
const PADDING_BYTES: usize = 20_000;

#[derive(Debug, Serialize, Deserialize)]
enum Fact {
    Created {
        id: String,
        round: u64,
    },
    /// The device has at least this round.
    Updated {
        round: u64,
    },
    Deleted {
        id: String,
    },
}

pub(super) async fn prepare(client: &Client<'_>) -> Result<Value> {
    Ok(json!({"device": client.device().await?}))
}

pub(super) async fn run(load: &Workload<'_>) -> Result<()> {
    let (client, device) = (&load.client, string_field(load.setup, "device")?);
    for round in load.rounds.clone() {
        let mut large = measurement(&device, "rest", round);
        large["padding"] = json!("x".repeat(PADDING_BYTES));
        let other = match round % 3 {
            0 => (EVENTS, event(&device, "rest", "Opened")),
            1 => (ALARMS, alarm(&device, &format!("rest{round}"), "MAJOR")),
            _ => (INVENTORY, json!({"type": "rest"})),
        };
        for (path, mut body) in [(MEASUREMENTS, large), other] {
            body["round"] = json!(round);
            load.confirm(Fact::Created { id: string_field(&client.post(path, &body).await?, "id")?, round });
        }
        if round % 4 == 0 {
            client.put(&format!("{INVENTORY}/{device}"), &json!({"round": round})).await?;
            load.confirm(Fact::Updated { round });
            let id = string_field(&client.post(EVENTS, &event(&device, "rest", "Temporary")).await?, "id")?;
            client.delete(&format!("{EVENTS}/{id}")).await?;
            load.confirm(Fact::Deleted { id });
        }
    }
    Ok(())
}

pub(super) async fn check(check: &mut Check<'_>) -> Result<()> {
    let (client, device) = (check.client, string_field(check.setup, "device")?);
    let mut stored = HashMap::new();
    for path in [MEASUREMENTS, EVENTS, ALARMS, INVENTORY] {
        let filter = if path == INVENTORY { "type=rest".to_owned() } else { format!("source={device}") };
        let field = &path[path.rfind('/').unwrap()..];
        for object in client.list(&format!("{path}?{filter}&pageSize=2000"), field).await? {
            let is_whole = path != MEASUREMENTS || object["padding"] == "x".repeat(PADDING_BYTES);
            ensure!(is_whole, "measurement {} is damaged", object["id"]);
            stored.insert(string_field(&object, "id")?, object["round"].as_u64());
        }
    }
    let updated = client.get(&format!("{INVENTORY}/{device}")).await?["round"].as_u64();
    let mut highest_id: u64 = device.parse()?;
    for confirmation in check.confirmations() {
        let (survived, id) = match &confirmation.fact {
            Fact::Created { id, round } => (stored.get(id) == Some(&Some(*round)), id),
            Fact::Updated { round } => (updated >= Some(*round), &device),
            Fact::Deleted { id } => (!stored.contains_key(id), id),
        };
        highest_id = highest_id.max(id.parse()?);
        check.expect(&confirmation, survived);
    }
    let new_id: u64 = client.device().await?.parse()?;
    ensure!(new_id > highest_id, "object ids went back from {highest_id} to {new_id}");
    Ok(())
}
