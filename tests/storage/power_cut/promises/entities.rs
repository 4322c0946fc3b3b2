//! An NGSI-LD entity that was created or updated has at least the confirmed value.

use anyhow::{Result, ensure};
use serde_json::{Value, json};

use crate::storage::power_cut::client::Client;
use crate::storage::power_cut::recorder::Workload;
use crate::storage::power_cut::verify::Check;

pub(super) async fn prepare(_: &Client<'_>) -> Result<Value> {
    Ok(Value::Null)
}

pub(super) async fn run(load: &Workload<'_>) -> Result<()> {
    for round in load.rounds.clone() {
        // Each entity is created in one round and updated in the next.
        let id = format!("urn:ngsi-ld:Valve:{}", round / 2);
        let entity = json!({"id": id, "type": "Valve", "round": {"type": "Property", "value": round}});
        let response = load.client.post("/ngsi-ld/v1/entityOperations/upsert", &json!([entity])).await?;
        // A batch operation reports failures with the status 207.
        ensure!(response["errors"].is_null(), "{response}");
        load.confirm((id, round));
    }
    Ok(())
}

pub(super) async fn check(check: &mut Check<'_>) -> Result<()> {
    let stored = check.client.list("/ngsi-ld/v1/entities?type=Valve&limit=1000", "").await?;
    for confirmation in check.confirmations::<(String, u64)>() {
        let (id, round) = &confirmation.fact;
        let matches = |entity: &Value| entity["id"] == *id && entity["round"]["value"].as_u64() >= Some(*round);
        check.expect(&confirmation, stored.iter().any(matches));
    }
    Ok(())
}
