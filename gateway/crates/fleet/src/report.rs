//! What a site says about its own health. A report is sent only when it changes, so its numbers are coarse.

use futures_util::future::BoxFuture;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use tidegate_base::message::Tenant;
use tidegate_base::text::shorten;
use tidegate_base::time::time_zones;

use crate::rollouts::RevisionReport;

const MAX_PROBLEMS: usize = 10;
const MAX_PROBLEM_CHARS: usize = 120;
const MAX_VERSION_CHARS: usize = 32;
const MAX_DETAILS: usize = 20;
const MAX_DETAIL_CHARS: usize = 500;

/// A site's own account of its health.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct SiteHealth {
    /// The version of Tidegate.
    pub version: String,
    /// Equal for equal set-ups. Absent if the site could not read its set-up.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub setup_hash: Option<String>,
    /// The IANA name of the site's time zone. Older sites do not send it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub time_zone: Option<String>,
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
    /// The first 20 problems with their causes and remedies. The list of sites leaves them out.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub details: Vec<ProblemDetails>,
    /// Present if the site accepts revisions.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub revisions: Option<RevisionReport>,
}

/// A problem of a site.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
#[schemars(inline)]
pub struct ProblemDetails {
    /// The problem in one sentence.
    pub summary: String,
    /// As `tidegate status` describes it at the site. Present if the site's output has `statusDetails`, and the user has
    /// `ROLE_TIDEGATE_OPERATOR`. Its counts and times can be an hour old.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cause: Option<String>,
    /// What to do about it.
    pub remedy: String,
}

impl SiteHealth {
    /// Cuts the report to its limits. Refusing it instead would make a newer site look dead.
    #[must_use]
    pub fn within_limits(self) -> Self {
        let problems = self.problems.iter().take(MAX_PROBLEMS);
        Self {
            version: shorten(&self.version, MAX_VERSION_CHARS).into_owned(),
            setup_hash: self.setup_hash.map(|hash| shorten(&hash, MAX_VERSION_CHARS).into_owned()),
            time_zone: self.time_zone.filter(|name| time_zones::find(name).is_ok()),
            problems: problems.map(|problem| shorten(problem, MAX_PROBLEM_CHARS).into_owned()).collect(),
            disk_percent: self.disk_percent.map(|percent| percent.min(100)),
            details: self.details.iter().take(MAX_DETAILS).map(ProblemDetails::within_limits).collect(),
            revisions: self.revisions.map(RevisionReport::within_limits),
            ..self
        }
    }

    /// The report without the counts and times in its causes, which change all the time.
    pub(crate) fn stable_part(&self) -> Self {
        let mut stable = self.clone();
        for cause in stable.details.iter_mut().filter_map(|details| details.cause.as_mut()) {
            let words = cause.split(' ').filter(|word| !word.contains(|char: char| char.is_ascii_digit()));
            *cause = words.collect::<Vec<_>>().join(" ");
        }
        stable
    }
}

impl ProblemDetails {
    fn within_limits(&self) -> Self {
        let cut = |text: &String| shorten(text, MAX_DETAIL_CHARS).into_owned();
        Self { summary: cut(&self.summary), cause: self.cause.as_ref().map(cut), remedy: cut(&self.remedy) }
    }
}

/// Collects the report at a site, from components in higher crates.
pub trait SiteReporter: Send + Sync {
    /// `output` is the id of the output to the central gateway. Returns `None` while the gateway stops.
    fn report<'a>(&'a self, tenant: &'a Tenant, output: u64) -> BoxFuture<'a, Option<SiteHealth>>;
}
