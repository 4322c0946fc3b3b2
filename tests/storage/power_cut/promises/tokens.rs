//! API keys and tokens that were issued keep working. Consumer tokens are part of `messages`, and the MQTT tokens of
//! the Messaging API are part of `streams`.

use anyhow::{Context as _, Result};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::storage::power_cut::client::{Client, send_ok, string_field};
use crate::storage::power_cut::recorder::Workload;
use crate::storage::power_cut::verify::Check;

#[derive(Debug, Serialize, Deserialize)]
enum Fact {
    DeviceToken(String),
    ApiKey { id: String, key: String },
    RestToken { id: String, token: String },
}

/// Returns the API key.
pub(super) async fn create_api_client(client: &Client<'_>, id: &str, acl: &Value) -> Result<String> {
    let path = format!("/tidegate/v1/api-clients/{id}");
    client.put(&path, &json!({"acl": acl})).await?;
    string_field(&client.post(&format!("{path}/key"), &json!({})).await?, "apikey")
}

pub(super) async fn rest_token(client: &Client<'_>, id: &str, key: &str) -> Result<String> {
    Ok(send_ok(client.gateway.request_rest_token(key, &json!({"tenant": id}))).await?.text())
}

pub(super) async fn mqtt_token(client: &Client<'_>, id: &str, rest_token: &str, client_id: &str) -> Result<String> {
    Ok(send_ok(client.gateway.request_mqtt_token(rest_token, &json!({"tenant": id, "id": client_id}))).await?.text())
}

pub(super) async fn prepare(_: &Client<'_>) -> Result<Value> {
    Ok(Value::Null)
}

pub(super) async fn run(load: &Workload<'_>) -> Result<()> {
    let client = &load.client;
    // Each token costs a request in the check, so there is at most one of each kind in a run.
    let Some(round) = load.rounds.clone().take(5).find(|round| round % 5 == 0) else { return Ok(()) };

    let mut device = client.mqtt("d:holder", &client.password).await?;
    device.subscribe("s/dat", 0).await;
    device.publish("s/uat", 0, "").await;
    let row = String::from_utf8(device.message().await.payload)?;
    load.confirm(Fact::DeviceToken(row.trim().strip_prefix("71,").context("no token")?.to_owned()));

    let id = format!("client{round}");
    let key =
        create_api_client(client, &id, &json!([{"action": "subscribe", "stream": "cuts", "topic": "a/#"}])).await?;
    load.confirm(Fact::ApiKey { id: id.clone(), key: key.clone() });
    load.confirm(Fact::RestToken { token: rest_token(client, &id, &key).await?, id });
    Ok(())
}

pub(super) async fn check(check: &mut Check<'_>) -> Result<()> {
    let client = check.client;
    for confirmation in check.confirmations().into_iter().filter(|confirmation| confirmation.must_survive) {
        let works = match &confirmation.fact {
            Fact::DeviceToken(token) => send_ok(client.gateway.get("/user/currentUser").bearer(token)).await.is_ok(),
            Fact::ApiKey { id, key } => rest_token(client, id, key).await.is_ok(),
            Fact::RestToken { id, token } => mqtt_token(client, id, token, "reader").await.is_ok(),
        };
        check.expect(&confirmation, works);
    }
    Ok(())
}
