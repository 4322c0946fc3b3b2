//! The part of `tidegate plugin list` that ranks the uses of plugins by their cost.

use tidegate_api::plugins::ranking::{PluginUseRanking, RankedUse};
use tidegate_base::text::format_bytes;

use super::arguments::versioned_name;
use crate::cli::terminal::table;

const MAX_ROWS: usize = 20;

/// The lines that follow the table of plugins. There are none if no plugin is in use.
pub(super) fn ranking_lines(ranking: &PluginUseRanking) -> Vec<String> {
    const HEADERS: &[&str] = &["RANK", "PLUGIN", "USED BY", "MESSAGES", "CPU ms", "MEMORY", "STATE", "FAULTS"];
    if ranking.uses.is_empty() {
        return Vec::new();
    }
    let row = |(index, ranked): (usize, &RankedUse)| {
        let quarantine = if ranked.quarantined { ", in quarantine" } else { "" };
        vec![
            (index + 1).to_string(),
            versioned_name(&ranked.plugin, ranked.version),
            format!("{}{quarantine}", ranked.used_by),
            ranked.messages.to_string(),
            (ranked.cost.processor_microseconds / 1000).to_string(),
            format_bytes(ranked.cost.memory_bytes),
            format_bytes(ranked.cost.state_bytes),
            ranked.cost.faults.to_string(),
        ]
    };
    let mut lines = vec![String::new()];
    lines.extend(table(HEADERS, 3, ranking.uses.iter().take(MAX_ROWS).enumerate().map(row)));
    if ranking.count > MAX_ROWS {
        lines.push(format!("these are the {MAX_ROWS} most expensive of {} uses", ranking.count));
    }
    lines
}
