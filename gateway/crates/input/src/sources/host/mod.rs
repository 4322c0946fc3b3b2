//! Inputs that report the machine that the gateway runs on.
//!
//! The messages are SenML, which carries units, so the built-in decoder needs no settings.

mod sampler;
mod system_files;

use futures_util::future::BoxFuture;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use tidegate_engine::subscription_extension::PluginRef;

use self::sampler::HostSampler;
use super::periodic::{self, ANY_TOPIC, MAX_SECONDS};
use super::{InputSource, ReaderContext, SourceKind};

pub(super) static KIND: SourceKind = SourceKind::new::<HostSpec>("host", "host");

/// Reports the CPU, memory, disk, temperature and uptime of the gateway's own machine, as a device with the input's
/// name. `{}` uses the defaults, and the input needs no `decoder`. You need `ROLE_TIDEGATE_OPERATOR`.
#[derive(Clone, Serialize, Deserialize, JsonSchema)]
#[schemars(deny_unknown_fields, extend("x-suggest" = true, "x-error" = "must be {}, or an object with 'seconds'"))]
struct HostSpec {
    /// The time between two readings.
    #[serde(default = "default_seconds")]
    #[schemars(range(min = 1, max = MAX_SECONDS))]
    seconds: u32,
}

fn default_seconds() -> u32 {
    60
}

impl InputSource for HostSpec {
    fn kind(&self) -> &'static SourceKind {
        &KIND
    }

    fn default_topic(&self) -> Option<&'static str> {
        Some(ANY_TOPIC)
    }

    fn default_decoder(&self) -> Option<PluginRef> {
        Some(PluginRef { plugin: "senml".to_owned(), ..PluginRef::default() })
    }

    fn poll_seconds(&self) -> Option<u32> {
        Some(self.seconds)
    }

    fn check_topic(&self, filter: &str) -> Result<(), &'static str> {
        periodic::check_topic(filter)
    }

    fn needs_operator(&self) -> bool {
        true
    }

    fn reader(&self, reader: ReaderContext) -> Option<BoxFuture<'static, ()>> {
        Some(Box::pin(periodic::run(HostSampler::default(), &KIND, self.seconds, reader)))
    }
}
