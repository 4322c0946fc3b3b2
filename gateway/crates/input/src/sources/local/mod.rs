//! Inputs on the gateway's own broker, which appends to their queues as it routes a message.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use tidegate_broker::is_reserved;

use super::{InputSource, SourceKind};

pub(super) static KIND: SourceKind = SourceKind::new::<LocalSource>("mqtt", "mqtt");

/// Reads `topic` at the gateway's own broker.
#[derive(Clone, Serialize, Deserialize, JsonSchema)]
pub(super) struct LocalSource;

impl InputSource for LocalSource {
    fn kind(&self) -> &'static SourceKind {
        &KIND
    }

    fn check_topic(&self, filter: &str) -> Result<(), &'static str> {
        if is_reserved(filter) {
            return Err(
                "is reserved for one of the gateway's APIs; an input reads ordinary topics, or a stream by its name",
            );
        }
        Ok(())
    }

    fn reads_own_broker(&self) -> bool {
        true
    }

    fn summary(&self) -> String {
        "local".to_owned()
    }
}
