//! What a live instance has logged.

use std::borrow::Cow;
use std::sync::Arc;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use tidegate_base::telemetry::LogThrottle;

use crate::PluginInstance;

/// A line that a guest logged.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(inline)]
pub struct LogLine {
    /// The severity.
    #[schemars(extend("enum" = ["debug", "info", "warn", "error"]))]
    pub level: Cow<'static, str>,
    /// The text, truncated.
    pub text: Box<str>,
}

/// The log of one live instance.
pub(crate) struct GuestLog {
    /// The lines logged since the last call began, or during configuration.
    pub(crate) lines: Vec<LogLine>,
    /// The call stack of the current message's last exception.
    pub(crate) stack: Option<String>,
    /// The subscription, input or rule that the current call is for. A trial has none, and leaves no recent lines.
    pub(crate) user: Option<u64>,
    /// The device that `*` stands for in the current call of a rule, whose source is the rule's name.
    pub(crate) rule_device: Option<Box<str>>,
    pub(super) throttle: Arc<LogThrottle>,
}

impl GuestLog {
    pub(crate) fn new(instance: &PluginInstance) -> Self {
        let throttle = Arc::clone(&instance.plugin().0.guest_log_throttle);
        Self { lines: Vec::new(), stack: None, user: instance.0.configured_for, rule_device: None, throttle }
    }
}
