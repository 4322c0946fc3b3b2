//! Checks the declared metrics, and generates the tables of `docs/reference/metrics.md` from them.

use std::collections::{BTreeMap, BTreeSet};

use tidegate_base::generated_docs::check_section;
use tidegate_base::telemetry::{DeclaredMetric, MetricDescription};

use crate::features::FEATURES;

const TABLE_HEADER: &str = "| name | type | labels | unit | description | alert when |\n|---|---|---|---|---|---|\n";

fn row(metric: &dyn DeclaredMetric) -> String {
    let MetricDescription { name, labels, unit, help, alert, .. } = *metric.description();
    let kind = format!("{:?}", metric.kind()).to_lowercase();
    let labels = labels.join(", ");
    let cells = [kind.as_str(), labels.as_str(), unit, help, alert];
    let cells = cells.map(|cell| if cell.is_empty() { "–" } else { cell });
    format!("| `{name}` | {} |\n", cells.join(" | "))
}

#[test]
fn list_of_metrics_is_up_to_date() {
    let mut sections = BTreeMap::<_, String>::new();
    for metric in FEATURES.metrics().concat() {
        sections.entry(metric.description().section).or_default().push_str(&row(metric));
    }
    for (section, rows) in sections {
        check_section("docs/reference/metrics.md", section, &format!("{TABLE_HEADER}{rows}"));
    }
}

#[test]
fn each_metric_is_declared_once() {
    let mut names = BTreeSet::new();
    for metric in FEATURES.metrics().concat() {
        let name = metric.description().name;
        assert!(names.insert(name), "{name} is declared twice");
    }
}
