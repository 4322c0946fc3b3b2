//! `/tidegate/v1/plugin-uses`: the uses of plugins, ranked by their cost.

use axum::extract::State;
use axum::response::Response;
use hyper::Uri;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::json;
use tidegate_base::json::InvalidInput;
use tidegate_core::error::ApiError;
use tidegate_core::parameters::reject_unknown_parameters;
use tidegate_feature::{GatewayExtractor, GatewayRoute};
use tidegate_monitoring::plugin_uses::{UsingItem, describe};
use tidegate_server::http::caller::Caller;
use tidegate_server::http::json_response::ok;
use tidegate_server::http::openapi::{Operation, Parameter, schema};
use tidegate_server::http::request::{parameter, query};
use tidegate_server::http::routes::HttpRoute;

use super::TAG;
use super::handlers::READERS;

/// The path of the ranking.
pub const PLUGIN_USES_PATH: &str = "/tidegate/v1/plugin-uses";
const MAX_USES: usize = 100;
/// The values of `sortBy`. After the first, they are in the order of [`UseCost::amounts`].
const SORT_KEYS: [&str; 5] = ["cost", "cpu", "memory", "state", "faults"];

/// The tenant's most expensive uses of plugins.
#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct PluginUseRanking {
    /// At most 100, the most expensive first.
    pub uses: Vec<RankedUse>,
    /// The number of all uses.
    pub count: usize,
    /// The sums over all uses.
    pub total: UseCost,
}

/// One version of a plugin with its settings, in one item.
#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
#[schemars(inline)]
pub struct RankedUse {
    /// The plugin's name.
    pub plugin: String,
    /// The plugin version. Absent for a built-in plugin.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1))]
    pub version: Option<u32>,
    /// The item.
    pub used_by: UsingItem,
    /// The number of messages that the plugin has received.
    pub messages: u64,
    /// What the use costs.
    pub cost: UseCost,
    /// Whether the use is in quarantine.
    pub quarantined: bool,
}

/// The resources of a use. CPU time and faults count from the gateway's start, or from the use's creation.
#[derive(Clone, Copy, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
#[schemars(rename = "PluginUseCost")]
pub struct UseCost {
    /// The CPU time. That of a shared call is divided among its uses.
    pub processor_microseconds: u64,
    /// The memory of the live instances. One that equal uses share counts for each of them.
    pub memory_bytes: u64,
    /// The size of the state and the keys.
    pub state_bytes: u64,
    /// The number of messages or calls on which the plugin has failed.
    pub faults: u64,
}

impl UseCost {
    fn amounts(&self) -> [u64; 4] {
        [self.processor_microseconds, self.memory_bytes, self.state_bytes, self.faults]
    }

    fn plus(self, other: &Self) -> Self {
        Self {
            processor_microseconds: self.processor_microseconds.saturating_add(other.processor_microseconds),
            memory_bytes: self.memory_bytes + other.memory_bytes,
            state_bytes: self.state_bytes + other.state_bytes,
            faults: self.faults + other.faults,
        }
    }

    /// The share of one of the amounts in `total`, or the sum of all four shares.
    fn score(&self, total: &Self, only: Option<usize>) -> f64 {
        let shares = self.amounts().into_iter().zip(total.amounts()).map(|(own, all)| own as f64 / all.max(1) as f64);
        shares.enumerate().filter(|(index, _)| only.is_none_or(|only| only == *index)).map(|(_, share)| share).sum()
    }
}

pub(crate) fn routes() -> Vec<GatewayRoute> {
    vec![HttpRoute::new(PLUGIN_USES_PATH).get(READERS, get, describe_get)]
}

fn describe_get() -> Operation {
    let text = "What to rank by. `cost` is the sum of a use's shares in the tenant's totals of the other four.";
    Operation::new(TAG, "Rank the uses of plugins by their cost")
        .description("A use is one version of a plugin with its settings, in one subscription, output, input or rule.")
        .parameter(Parameter::query("sortBy", text).schema(json!({"enum": SORT_KEYS, "default": "cost"})))
        .response(200, "The most expensive uses.", schema::<PluginUseRanking>())
        .errors(&[422])
}

async fn get(State(app): GatewayExtractor, caller: Caller, uri: Uri) -> Result<Response, ApiError> {
    let query = query(&uri);
    reject_unknown_parameters(&query, &["sortBy"])?;
    let sort_by = parameter(&query, "sortBy").unwrap_or("cost");
    let position = SORT_KEYS.iter().position(|key| *key == sort_by);
    let position = position.ok_or_else(|| InvalidInput::new("sortBy", "must be cost, cpu, memory, state or faults"))?;
    let only = position.checked_sub(1);

    let memory = app.plugins.memory().usage_by_owner();
    let mut uses = Vec::new();
    for plugin_use in app.plugins.uses(Some(&caller.principal.tenant)) {
        let usage = plugin_use.usage();
        let held = memory.get(&plugin_use.memory_owner()).copied().unwrap_or_default();
        let cost = UseCost {
            processor_microseconds: u64::try_from(usage.cpu_time.as_micros()).unwrap_or(u64::MAX),
            memory_bytes: held.instance_bytes as u64,
            state_bytes: (held.state_bytes + held.key_bytes) as u64,
            faults: usage.own_faults(),
        };
        uses.push((plugin_use, usage.messages, cost));
    }
    let total = uses.iter().fold(UseCost::default(), |total, (.., cost)| total.plus(cost));
    uses.sort_by(|(first_use, _, first), (second_use, _, second)| {
        let by_score = second.score(&total, only).total_cmp(&first.score(&total, only));
        by_score.then_with(|| first_use.item().cmp(second_use.item()))
    });
    let ranked = uses.iter().filter_map(|(plugin_use, messages, cost)| {
        let plugin = plugin_use.plugin();
        Some(RankedUse {
            plugin: plugin.name.to_string(),
            version: plugin.tenant.as_ref().map(|_| plugin.version),
            used_by: describe(&app, plugin_use.tenant(), plugin_use.item())?,
            messages: *messages,
            cost: *cost,
            quarantined: plugin_use.quarantine().is_some(),
        })
    });
    Ok(ok(&PluginUseRanking { uses: ranked.take(MAX_USES).collect(), count: uses.len(), total }))
}
