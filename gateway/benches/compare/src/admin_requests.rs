//! HTTP requests that set up a gateway or read its statistics.

use anyhow::{Context as _, Result};
use serde_json::Value;

use crate::gateway::USER;
use crate::http_client::{self, HttpClient};

/// Sends JSON as the administrator.
pub(crate) fn put(client: &mut HttpClient, path: &str, body: &Value) -> Result<()> {
    let request = http_client::post(USER, path, "Content-Type: application/json\r\n", &body.to_string());
    exchange(client, &request.replacen("POST", "PUT", 1)).map(drop).context(path.to_owned())
}

/// Reads JSON as the administrator.
pub(crate) fn get(client: &mut HttpClient, path: &str) -> Result<Value> {
    let body = exchange(client, &http_client::get(USER, path)).context(path.to_owned())?;
    Ok(serde_json::from_str(&body)?)
}

/// Sends a request, and returns the body of the response, which must be successful.
pub(crate) fn exchange(client: &mut HttpClient, request: &str) -> Result<String> {
    let mut body = Vec::new();
    client.download(request, &mut |bytes| body.extend_from_slice(bytes))?;
    Ok(String::from_utf8(body)?)
}
