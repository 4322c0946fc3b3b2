//! HTTP requests that set up a gateway or read its statistics.

use anyhow::{Context as _, Result, ensure};
use serde_json::Value;

use crate::gateway::USER;
use crate::http_client::{self, HttpClient, ParsedResponse};

/// Sends JSON as the administrator.
pub(crate) fn put(client: &mut HttpClient, path: &str, body: &Value) -> Result<()> {
    let request = http_client::post(USER, path, "Content-Type: application/json\r\n", &body.to_string());
    exchange(client, &request.replacen("POST", "PUT", 1)).map(drop).context(path.to_owned())
}

/// Posts JSON as the administrator, and returns the response.
pub(crate) fn post(client: &mut HttpClient, path: &str, body: &Value) -> Result<Value> {
    let headers = "Content-Type: application/json\r\nAccept: application/json\r\n";
    let response =
        exchange(client, &http_client::post(USER, path, headers, &body.to_string())).context(path.to_owned())?;
    Ok(serde_json::from_str(&response)?)
}

/// Reads JSON as the administrator.
pub(crate) fn get(client: &mut HttpClient, path: &str) -> Result<Value> {
    let body = exchange(client, &http_client::get(USER, path)).context(path.to_owned())?;
    Ok(serde_json::from_str(&body)?)
}

/// Sends a request, and returns the body of the response, which must be a 200 or 201.
pub(crate) fn exchange(client: &mut HttpClient, request: &str) -> Result<String> {
    let response = client.exchange(request.as_bytes())?;
    let parsed = ParsedResponse::parse(&response)?.context("incomplete response")?;
    let body = String::from_utf8_lossy(&response[parsed.body]).into_owned();
    ensure!(matches!(parsed.status, 200 | 201), "{} {body}", parsed.status);
    Ok(body)
}
