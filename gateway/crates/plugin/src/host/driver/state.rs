//! What a driver can reach of its input.
//!
//! Only the instance that talks to the equipment gets a [`DriverHost`]. Those that decode, check settings or replay an
//! exchange have no key and no secret, so inputs can share them.

use std::sync::Arc;
use std::time::Duration;

use crate::Fingerprint;
use crate::cryptography::certificate::Certificate;
use crate::cryptography::driver_key::DriverKey;

/// The input that runs a driver. The methods are called on a plugin thread, and must not block.
pub trait DriverHost: Send + Sync {
    /// The input's `connect`.
    fn address(&self) -> &str;

    /// The gateway's time in Unix milliseconds.
    fn now_ms(&self) -> i64;

    /// Postpones the next attempt to connect.
    fn delay_next(&self, delay: Duration);

    /// Replaces the text that outlasts restarts.
    fn remember(&self, text: String);

    /// That text.
    fn recall(&self) -> String;

    /// The text of a secret setting.
    fn secret(&self, setting: &str) -> Option<&str>;

    /// Removes the secrets from a text of the driver, which may repeat what the equipment has said.
    fn redact(&self, text: &str) -> String;

    /// The input's key.
    fn key(&self) -> Option<&DriverKey>;

    /// Accepts a certificate that is approved or among `trusted`. The error says how to approve it.
    fn check_peer(&self, peer: Certificate, trusted: &[Fingerprint]) -> Result<(), String>;
}

/// What a driver has requested and used in its current call.
#[derive(Default)]
pub(crate) struct DriverCall {
    pub(crate) wants_reconnect: bool,
    pub(super) cryptography_bytes: usize,
    pub(super) rsa_operations: usize,
    pub(super) rsa_time: Duration,
}

#[derive(Default)]
pub(crate) struct DriverState {
    pub(crate) host: Option<Arc<dyn DriverHost>>,
    pub(crate) call: DriverCall,
}

impl DriverState {
    pub(super) fn host(&self) -> Result<&dyn DriverHost, String> {
        self.host.as_deref().ok_or_else(|| "only the driver of a running input has a key and secrets".to_owned())
    }

    pub(super) fn key(&self) -> Result<&DriverKey, String> {
        self.host()?.key().ok_or_else(|| "the input has no key".to_owned())
    }

    pub(crate) fn redact(&self, text: String) -> String {
        self.host.as_ref().map(|host| host.redact(&text)).unwrap_or(text)
    }
}
