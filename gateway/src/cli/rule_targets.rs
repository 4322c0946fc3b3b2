//! Asks before a command takes a target away from a rule.

use anyhow::anyhow;
use bytes::Bytes;
use clap::Args;
use hyper::{Method, StatusCode};
use serde_json::Value;

use super::client::{Error, GatewayClient};

/// The option of a command that can take a target away from a rule.
#[derive(Args, Debug)]
pub(super) struct RuleConsent {
    /// Go on even if rules could no longer set a value; they first switch off what they have switched on
    #[arg(long)]
    pub(super) yes: bool,
}

impl RuleConsent {
    /// The path with the query that makes the gateway ask.
    pub(super) fn path(&self, path: &str) -> String {
        format!("{path}?checkRules={}", !self.yes)
    }

    /// It has no timeout, because the gateway waits for devices to confirm their last commands.
    pub(super) async fn delete(&self, client: &GatewayClient, path: &str) -> anyhow::Result<()> {
        let response = client.open_download(Method::DELETE, &self.path(path), Bytes::new()).await;
        response.map(drop).map_err(|error| ask_for_consent(error.into()))
    }
}

/// Adds the way out to the gateway's question. Other errors stay as they are.
pub(super) fn ask_for_consent(error: anyhow::Error) -> anyhow::Error {
    if let Some(Error::Refused { status: StatusCode::CONFLICT, message, body, .. }) = error.downcast_ref()
        && serde_json::from_slice::<Value>(body).is_ok_and(|body| body["error"] == "rule/TargetInUse")
    {
        return anyhow!("{message} Nothing was changed; add --yes to confirm.");
    }
    error
}
