//! Sends the items of an import in requests that fit the limits of a small gateway.

use std::collections::BTreeMap;

use anyhow::{Context as _, ensure};
use hyper::{Method, StatusCode};
use serde::Serialize;
use tidegate_api::import::IMPORT_PATH;
use tidegate_api::import::document::{ImportOutcome, ItemResult, MAX_ITEMS};

use crate::cli::client;
use crate::cli::client::GatewayClient;

/// A larger item gets a request of its own.
const BATCH_BYTES: usize = 512 << 10;

pub(super) struct Uploader {
    pub(super) client: GatewayClient,
    pub(super) is_dry_run: bool,
}

impl Uploader {
    /// Sends `items` as the request's `field`, and returns a result for each.
    pub(super) async fn send(&self, field: &str, items: &[impl Serialize]) -> anyhow::Result<Vec<ItemResult>> {
        let mut results = Vec::new();
        while results.len() < items.len() {
            let batch = first_batch(&items[results.len()..])?;
            let sent = self.send_batch(field, &batch).await;
            results.extend(sent.context("the import has stopped, and is safe to repeat")?);
        }
        Ok(results)
    }

    async fn send_batch(&self, field: &str, batch: &[String]) -> anyhow::Result<Vec<ItemResult>> {
        let path = format!("{IMPORT_PATH}?dryRun={}", self.is_dry_run);
        let body = format!(r#"{{"{field}":[{}]}}"#, batch.join(","));
        let response = self.client.send_unlimited(Method::POST, &path, body.into()).await;
        if let Err(error) = &response
            && let Some(client::Error::Refused { status: StatusCode::PAYLOAD_TOO_LARGE, message, .. }) =
                error.downcast_ref()
        {
            return Ok(batch.iter().map(|_| ImportOutcome::Refused.with_note(message)).collect());
        }
        let mut response: BTreeMap<String, Vec<ItemResult>> = response?;
        let results = response.remove(field).unwrap_or_default();
        ensure!(results.len() == batch.len(), "the response does not match the request: check TIDEGATE_URL");
        Ok(results)
    }
}

/// The JSON of as many items as fit in one request, and of at least one.
fn first_batch(items: &[impl Serialize]) -> serde_json::Result<Vec<String>> {
    let mut batch = Vec::new();
    let mut bytes = 0;
    for item in items.iter().take(MAX_ITEMS) {
        let json = serde_json::to_string(item)?;
        bytes += json.len();
        if bytes > BATCH_BYTES && !batch.is_empty() {
            break;
        }
        batch.push(json);
    }
    Ok(batch)
}
