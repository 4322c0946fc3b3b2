//! A measurement whose MQTT publication got a PUBACK is stored.

use anyhow::Result;
use serde_json::{Value, json};

use crate::storage::power_cut::client::{Client, publish, string_field};
use crate::storage::power_cut::recorder::Workload;
use crate::storage::power_cut::verify::Check;

const CLIENT_ID: &str = "d:sensor";

pub(super) async fn prepare(client: &Client<'_>) -> Result<Value> {
    publish(&mut client.mqtt(CLIENT_ID, &client.password).await?, "s/us", "100,Sensor".to_owned()).await?;
    let identity = client.get("/identity/externalIds/c8y_Serial/sensor").await?;
    Ok(json!({"device": string_field(&identity["managedObject"], "id")?}))
}

pub(super) async fn run(load: &Workload<'_>) -> Result<()> {
    let mut mqtt = load.client.mqtt(CLIENT_ID, &load.client.password).await?;
    for round in load.rounds.clone() {
        publish(&mut mqtt, "s/us", format!("200,mqtt,round,{round}")).await?;
        load.confirm(round);
    }
    Ok(())
}

pub(super) async fn check(check: &mut Check<'_>) -> Result<()> {
    let path = format!("/measurement/measurements?source={}&pageSize=2000", string_field(check.setup, "device")?);
    let stored = check.client.list(&path, "/measurements").await?;
    for round in check.confirmations::<u64>() {
        check.expect(&round, stored.iter().any(|measurement| measurement["mqtt"]["round"]["value"] == round.fact));
    }
    Ok(())
}
