//! Asks before a command takes a target away from a rule.

use anyhow::anyhow;
use bytes::Bytes;
use clap::Args;
use hyper::{Method, StatusCode};
use serde_json::Value;
use tidegate_core::reported::TARGET_UNCONFIRMED;

use super::client::{Error, GatewayClient};

/// The options of a command that can take a target away from a rule.
#[derive(Args, Debug, Default)]
pub(crate) struct RuleConsent {
    /// Go on even if rules might no longer be able to set a value; they first switch off what they have switched on
    #[arg(long)]
    pub(super) yes: bool,
    /// Like --yes, and go on even if a device does not confirm that it is switched off
    #[arg(long)]
    pub(super) ignore_unconfirmed: bool,
}

impl RuleConsent {
    /// The path with the query that makes the gateway ask.
    pub(super) fn path(&self, path: &str) -> String {
        if self.ignore_unconfirmed {
            format!("{path}?ignoreUnconfirmed=true")
        } else {
            format!("{path}?checkRules={}", !self.yes)
        }
    }

    /// Like [`send_and_wait`], with the query of [`RuleConsent::path`].
    pub(super) async fn send(&self, client: &GatewayClient, method: Method, path: &str) -> anyhow::Result<()> {
        send_and_wait(client, method, &self.path(path)).await
    }
}

/// Sends a request without a body. It has no timeout, because the gateway waits for devices to confirm their last
/// commands.
pub(super) async fn send_and_wait(client: &GatewayClient, method: Method, path: &str) -> anyhow::Result<()> {
    let response = client.open_download(method, path, Bytes::new()).await;
    response.map(drop).map_err(|error| ask_for_consent(error.into()))
}

/// Adds the way out to the gateway's question. Other errors stay as they are.
pub(super) fn ask_for_consent(error: anyhow::Error) -> anyhow::Error {
    let Some(Error::Refused { status: StatusCode::CONFLICT, message, body, .. }) = error.downcast_ref() else {
        return error;
    };
    match serde_json::from_slice::<Value>(body).unwrap_or_default()["error"].as_str() {
        Some("rule/TargetInUse") => anyhow!("{message} Nothing was changed; add --yes to confirm."),
        Some(TARGET_UNCONFIRMED) => anyhow!(
            "{message} Try again once the device answers. If it is gone for good, or you have switched it off by hand, \
             add --ignore-unconfirmed."
        ),
        _ => error,
    }
}
