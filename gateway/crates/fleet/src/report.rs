//! What a site says about its own health. A report is sent only when it changes, so its numbers are coarse.

use futures_util::future::BoxFuture;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use tidegate_base::message::Tenant;
use tidegate_base::text::shorten;

const MAX_PROBLEMS: usize = 10;
const MAX_PROBLEM_CHARS: usize = 120;
const MAX_VERSION_CHARS: usize = 32;

/// A site's own account of its health.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct SiteHealth {
    /// The version of Tidegate.
    pub version: String,
    /// Equal for equal set-ups. Absent if the site could not read its set-up.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub setup_hash: Option<String>,
    /// The number of problems in the site's status.
    pub problem_count: u32,
    /// The first ten of them, each as a sentence.
    pub problems: Vec<String>,
    /// How full the site's database is. Absent if the site could not measure it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub disk_percent: Option<u8>,
    /// The messages that wait for the central gateway. 0 while the link keeps up.
    pub backlog_messages: u64,
    /// Present if the site's store refuses readings, so that none reach the central gateway.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_store_failing: bool,
}

impl SiteHealth {
    /// Cuts the report to its limits. Refusing it instead would make a newer site look dead.
    #[must_use]
    pub fn within_limits(self) -> Self {
        let problems = self.problems.iter().take(MAX_PROBLEMS);
        Self {
            version: shorten(&self.version, MAX_VERSION_CHARS).into_owned(),
            setup_hash: self.setup_hash.map(|hash| shorten(&hash, MAX_VERSION_CHARS).into_owned()),
            problems: problems.map(|problem| shorten(problem, MAX_PROBLEM_CHARS).into_owned()).collect(),
            disk_percent: self.disk_percent.map(|percent| percent.min(100)),
            ..self
        }
    }
}

/// Collects the report at a site, from components in higher crates.
pub trait SiteReporter: Send + Sync {
    /// `output` is the id of the output to the central gateway. Returns `None` while the gateway stops.
    fn report<'a>(&'a self, tenant: &'a Tenant, output: u64) -> BoxFuture<'a, Option<SiteHealth>>;
}
