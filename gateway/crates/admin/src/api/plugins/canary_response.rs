//! Renders the canary of a subscription or an input.

use axum::response::{IntoResponse, Response};
use hyper::header::CONTENT_TYPE;
use serde::Serialize;
use tidegate_base::time::timestamps;
use tidegate_engine::canary::{ActiveCanary, CanaryStatistics, VersionStatistics};
use tidegate_engine::subscription_extension::{CanaryRollback, CanarySpec, PluginPosition, PluginRef, PluginSettings};

/// The state of a rollout.
pub(super) struct CanaryView<'a> {
    pub(super) link: String,
    pub(super) canary: Option<&'a CanarySpec>,
    pub(super) active: Option<&'a ActiveCanary>,
    /// The version that the canary would replace.
    pub(super) current: Option<&'a PluginRef>,
    /// The previous canary.
    pub(super) replaced: Option<&'a CanarySpec>,
    pub(super) rolled_back: Option<&'a CanaryRollback>,
}

impl CanaryView<'_> {
    pub(super) fn render(self, now_ms: i64) -> Response {
        let Self { link, canary, active, current, replaced, rolled_back } = self;
        let replaced = replaced.map(|canary| &canary.named);
        let canary = canary.map(|canary| {
            let CanarySpec { place, named: PluginRef { plugin, version, settings }, share, since_ms } = canary;
            let (version, share, place, since) = (*version, *share, *place, timestamps::format_ms(*since_ms));
            RenderedCanary { plugin, version, settings, share, place, since, current, replaced }
        });
        let comparison = active.map(|active| {
            let elapsed_ms = i64::try_from(active.started_at().elapsed().as_millis()).unwrap_or(i64::MAX);
            CanaryComparison::new(active.statistics(), timestamps::format_ms(now_ms - elapsed_ms))
        });
        let rolled_back = rolled_back.map(|rolled_back| {
            let CanaryRollback { plugin, version, at_ms, reason } = rolled_back;
            RenderedRollback { plugin, version: *version, at: timestamps::format_ms(*at_ms), reason }
        });
        let body = CanaryResponse { link, canary, comparison, rolled_back };
        let body = serde_json::to_string(&body).expect("invariant: strings and numbers serialize");
        ([(CONTENT_TYPE, "application/json")], body).into_response()
    }
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct CanaryResponse<'a> {
    #[serde(rename = "self")]
    link: String,
    #[serde(flatten)]
    canary: Option<RenderedCanary<'a>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    comparison: Option<CanaryComparison>,
    #[serde(skip_serializing_if = "Option::is_none")]
    rolled_back: Option<RenderedRollback<'a>>,
}

#[derive(Serialize)]
struct RenderedCanary<'a> {
    plugin: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    version: Option<u32>,
    settings: &'a PluginSettings,
    share: f64,
    place: PluginPosition,
    since: String,
    current: Option<&'a PluginRef>,
    #[serde(skip_serializing_if = "Option::is_none")]
    replaced: Option<&'a PluginRef>,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct CanaryComparison {
    since: String,
    messages: u64,
    equal: u64,
    passes_more: u64,
    drops_more: u64,
    bodies_differ: u64,
    current: RenderedVersionStats,
    canary: RenderedVersionStats,
    #[serde(skip_serializing_if = "Option::is_none")]
    last_fault: Option<String>,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct RenderedVersionStats {
    faults: u64,
    processor_microseconds: u64,
}

impl From<VersionStatistics> for RenderedVersionStats {
    fn from(VersionStatistics { faults, cpu_time }: VersionStatistics) -> Self {
        Self { faults, processor_microseconds: u64::try_from(cpu_time.as_micros()).unwrap_or(u64::MAX) }
    }
}

#[derive(Serialize)]
struct RenderedRollback<'a> {
    plugin: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    version: Option<u32>,
    at: String,
    reason: &'a str,
}

impl CanaryComparison {
    fn new(stats: CanaryStatistics, since: String) -> Self {
        let CanaryStatistics { messages, equal, passes_more, drops_more, bodies_differ, .. } = stats;
        Self {
            since,
            messages,
            equal,
            passes_more,
            drops_more,
            bodies_differ,
            current: stats.current.into(),
            canary: stats.canary.into(),
            last_fault: stats.last_fault.map(|fault| fault.to_string()),
        }
    }
}
