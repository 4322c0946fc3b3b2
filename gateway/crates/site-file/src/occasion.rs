//! Why a site file is applied, which decides what it may change.

use serde::{Deserialize, Serialize};

/// How a file is applied.
#[derive(Clone, Copy, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) enum Occasion {
    #[default]
    Request,
    /// A request that accepts the leftovers as items of their own.
    RequestToKeep,
    Startup,
    /// A revision of the central gateway, or the set-up from before a failed one.
    Revision,
}
