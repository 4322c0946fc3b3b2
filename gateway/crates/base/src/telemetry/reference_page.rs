//! Generates the tables of `docs/reference/metrics.md` from the catalog.

use super::catalog::{Metric, SECTIONS};
use crate::generated_docs::check_section;

const TABLE_HEADER: &str = "| name | type | labels | unit | description | alert when |\n|---|---|---|---|---|---|\n";

fn row(metric: &Metric) -> String {
    let kind = format!("{:?}", metric.kind).to_lowercase();
    let labels = metric.labels.join(", ");
    let cells = [kind.as_str(), labels.as_str(), metric.unit, metric.help, metric.alert];
    let cells = cells.map(|cell| if cell.is_empty() { "–" } else { cell });
    format!("| `{}` | {} |\n", metric.name, cells.join(" | "))
}

#[test]
fn list_of_metrics_is_up_to_date() {
    for (section, metrics) in SECTIONS {
        let rows: String = metrics.iter().map(row).collect();
        check_section("docs/reference/metrics.md", section, &format!("{TABLE_HEADER}{rows}"));
    }
}
