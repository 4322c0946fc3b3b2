//! Starts a gateway with one stream, and creates a Messaging API token for each client.

use std::path::Path;

use anyhow::{Context as _, Result};
use serde_json::{Value, json};

use super::Server;
use super::clients::{Credentials, MAX_CLIENTS};
use crate::admin_requests::{exchange, put};
use crate::gateway::Gateway;
use crate::http_client::HttpClient;

pub(super) fn start(data: &Path) -> Result<Server> {
    let variables = [("TIDEGATE_MQTT__ADDR", "127.0.0.1:0"), ("TIDEGATE_DSH__MESSAGES_PER_SECOND", "1000000")];
    let gateway = Gateway::start_with(data, &variables)?;
    let mut client = HttpClient::connect(gateway.http)?;
    put(&mut client, "/tidegate/v1/streams/s", &json!({}))?;
    let entry = |action: &str| json!({"action": action, "stream": "s", "topic": "#"});
    put(&mut client, "/tidegate/v1/api-clients/bench", &json!({"acl": [entry("publish"), entry("subscribe")]}))?;
    let key = client.create("/tidegate/v1/api-clients/bench/key", &json!({}))?;
    let key = key["apikey"].as_str().context("no API key")?;
    let rest = token(&mut client, "/auth/v0/token", &format!("apikey: {key}"), &json!({"tenant": "bench"}))?;
    let mut credentials = Vec::new();
    for number in 0..MAX_CLIENTS {
        let id = format!("c{number}");
        let request = json!({"tenant": "bench", "id": id});
        let password =
            token(&mut client, "/datastreams/v0/mqtt/token", &format!("Authorization: Bearer {rest}"), &request)?;
        credentials.push(Credentials { id, password: Some(password) });
    }
    let address = gateway.mqtt.context("the gateway has no MQTT listener")?;
    Ok(Server { process: gateway.process, address, credentials })
}

/// Requests a token, which is the whole response body.
fn token(client: &mut HttpClient, path: &str, authorization: &str, body: &Value) -> Result<String> {
    let body = body.to_string();
    let length = body.len();
    let request = format!(
        "POST {path} HTTP/1.1\r\nHost: tidegate.local\r\n{authorization}\r\nContent-Length: {length}\r\n\r\n{body}"
    );
    exchange(client, &request).context(path.to_owned())
}
