//! Names the uses of plugins that are in quarantine, exceed their limits, do not keep up, or fail without a trace in a queue.
//!
//! The problems omit the text of a fault, which may quote a message.

use std::time::Instant;

use tidegate_base::message::Tenant;
use tidegate_base::problems::{Condition, ItemKind, Subject};
use tidegate_base::text::{format_bytes, pluralize};
use tidegate_base::time::timestamps;
use tidegate_engine::backlog::TopicStatistics;
use tidegate_engine::subscription_extension::OnFault;
use tidegate_feature::Gateway;
use tidegate_feature::status::StatusProblem;
use tidegate_plugin::{ExhaustedResource, MemoryShortage, PluginUse, ShortageEffect};

use super::display_names::DisplayNames;
use crate::plugin_uses::problem_name;

/// One broken plugin can have thousands of uses, and each problem can become an alarm.
const MAX_PROBLEMS_PER_TENANT: usize = 20;

pub(super) fn check_plugins(
    app: &Gateway,
    tenant: Option<&Tenant>,
    topics: &[TopicStatistics],
    names: &DisplayNames<'_>,
) -> (String, Vec<StatusProblem>) {
    let uses = app.plugins.uses(tenant);
    let shortages = app.plugins.memory().shortages();
    let mut findings: Vec<_> = uses
        .iter()
        .filter_map(|plugin_use| {
            Some((plugin_use, find_problem(app, plugin_use, &shortages).or_else(|| find_delay(plugin_use, topics))?))
        })
        .collect();
    findings.sort_by_key(|(plugin_use, _)| {
        (plugin_use.tenant().to_string(), plugin_use.item().clone(), plugin_use.plugin().name.clone())
    });
    let summary = match findings.len() {
        0 => "no plugins quarantined".to_owned(),
        failing => format!("{failing} of {} uses of plugins are failing", uses.len()),
    };
    let by_tenant = findings.chunk_by(|(first, _), (second, _)| first.tenant() == second.tenant());
    let shown = by_tenant.flat_map(|findings| findings.iter().take(MAX_PROBLEMS_PER_TENANT));
    let problems = shown.filter_map(|(plugin_use, (condition, text))| {
        let plugin = plugin_use.plugin();
        let name = problem_name(app, plugin_use)?;
        let of_tenant = names.of_tenant(plugin_use.tenant());
        // A slow plugin has logged no failure.
        let command = if *condition == Condition::Behind { "list".to_owned() } else { format!("logs {}", plugin.name) };
        let description = format!("{name}{of_tenant} {text}; see `tidegate plugin {command}`");
        Some(StatusProblem::about(Subject::item(ItemKind::Plugin, &name), &of_tenant, *condition, description))
    });
    (summary, problems.collect())
}

/// The text follows the name of the use.
fn find_problem(app: &Gateway, plugin_use: &PluginUse, shortages: &[MemoryShortage]) -> Option<(Condition, String)> {
    if let Some(quarantine) = plugin_use.quarantine() {
        return Some((Condition::Quarantined, format!("since {}", timestamps::format_ms(quarantine.since_ms))));
    }
    if let Some(shortage) = shortages.iter().find(|shortage| shortage.owner == plugin_use.memory_owner()) {
        return Some((Condition::Full, describe_shortage(shortage)));
    }
    let now = Instant::now();
    let (count, timeouts) = plugin_use.recent_faults(now).map_or((0, 0), |faults| (faults.count, faults.timeouts));
    let text = if timeouts > 0 {
        format!("has exceeded its time limit (plugins.call_ms); recent faults: {count}")
    } else if let Some(resource) = plugin_use.exhausted_resource(now) {
        let limit = match resource {
            ExhaustedResource::Memory => "its memory limit",
            ExhaustedResource::State => "a limit on its state and keys",
            ExhaustedResource::Handles => "its limit on open handles",
        };
        let effect = if count > 0 { format!("; recent faults: {count}") } else { ", and was restarted".to_owned() };
        format!("has exceeded {limit}{effect}")
    } else if count == 0 {
        return None;
    } else {
        // Messages that are held or set aside are a problem of their queue.
        let route = app.routes.get(plugin_use.tenant(), plugin_use.item().route_id()?)?;
        match route.on_fault(&app.topics) {
            OnFault::Drop => format!("fails on messages, which are dropped; recent faults: {count}"),
            OnFault::Pass => format!("fails on messages, which pass without it; recent faults: {count}"),
            OnFault::SetAside | OnFault::Hold => return None,
        }
    };
    Some((Condition::Faulty, text))
}

/// The problem of a slow use whose messages have been waiting for long.
fn find_delay(plugin_use: &PluginUse, topics: &[TopicStatistics]) -> Option<(Condition, String)> {
    let subscription = plugin_use.item().route_id().filter(|_| plugin_use.is_slow())?;
    let held = topics.iter().find_map(|topic| topic.held.get(&subscription)).filter(|held| held.is_waiting)?;
    let text = format!(
        "takes {:.1} ms for a message, and is behind by {} and {}",
        plugin_use.usage().cpu_time_per_message().as_secs_f64() * 1000.0,
        pluralize(usize::try_from(held.messages).unwrap_or(usize::MAX), "message"),
        timestamps::format_duration(held.oldest_age_ms? / 1000)
    );
    Some((Condition::Behind, text))
}

fn describe_shortage(shortage: &MemoryShortage) -> String {
    let effect = match shortage.effect {
        ShortageEffect::StateRefused => "state and keys can no longer grow",
        ShortageEffect::StateLost => "its instance was dropped with its state",
        ShortageEffect::Restarted => "its instance has to be restarted, which is slow",
    };
    let size = format_bytes(shortage.bytes as u64);
    format!("takes {size}, and the memory for plugins has run out ({}), so {effect}", shortage.setting)
}
