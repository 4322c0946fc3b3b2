//! Twenty panels of the kinds that host and energy dashboards have, and the comparison of their results.

use anyhow::{Result, bail, ensure};
use serde_json::Value;

use super::metrics::{DAY, HOUR, WEEK};

/// Sums of floats depend on the order of addition.
const RELATIVE_TOLERANCE: f64 = 1e-9;

pub(super) struct DashboardRange {
    pub(super) name: &'static str,
    pub(super) seconds: i64,
    /// The bucket size for a panel of about 1,000 pixels, but at least the time between readings.
    interval: &'static str,
}

pub(super) const YEAR: DashboardRange = DashboardRange { name: "year", seconds: 365 * DAY, interval: "12h" };
pub(super) const RANGES: [DashboardRange; 3] = [
    DashboardRange { name: "hour", seconds: HOUR, interval: "10s" },
    DashboardRange { name: "week", seconds: WEEK, interval: "10m" },
    YEAR,
];

/// The name and the query of each panel. [`DashboardRange::expand`] replaces the variables.
pub(super) const PANELS: [(&str, &str); 20] = [
    ("mean", "SELECT mean(usage_user) FROM cpu WHERE $host AND $range GROUP BY $buckets fill(null)"),
    ("stacked", "SELECT mean(used), mean(cached), mean(free) FROM mem WHERE $host AND $range GROUP BY $buckets"),
    ("by host", "SELECT mean(used_percent) FROM mem WHERE $range GROUP BY $buckets, host::tag fill(none)"),
    ("regex", "SELECT max(usage_iowait) FROM cpu WHERE host =~ /^(h0|h1)$/ AND $range GROUP BY $buckets fill(0)"),
    ("band", "SELECT min(voltage), mean(voltage), max(voltage) FROM meter WHERE $host AND $range GROUP BY $buckets"),
    ("arithmetic", "SELECT 100 * mean(used) / mean(total) FROM mem WHERE $host AND $range GROUP BY $buckets"),
    ("wildcard", "SELECT mean(*) FROM cpu WHERE $host AND $range GROUP BY $buckets"),
    ("gauge", "SELECT last(power) FROM meter WHERE $host AND $range"),
    ("peak", "SELECT max(power) FROM meter WHERE $range GROUP BY host"),
    ("steps", "SELECT last(temperature) FROM meter WHERE $host AND $range GROUP BY $buckets fill(previous)"),
    (
        "traffic",
        "SELECT non_negative_derivative(mean(bytes_recv), 1s) * 8 FROM net WHERE $range GROUP BY $buckets, host",
    ),
    ("difference", "SELECT non_negative_difference(last(energy)) FROM meter WHERE $host AND $range GROUP BY $buckets"),
    ("daily", "SELECT spread(energy) FROM meter WHERE $host AND $range GROUP BY time(1d) tz('Europe/Berlin')"),
    ("integral", "SELECT integral(power, 1h) / 1000 FROM meter WHERE $host AND $range"),
    ("smoothed", "SELECT moving_average(mean(current), 10) FROM meter WHERE $host AND $range GROUP BY $buckets"),
    ("percentile", "SELECT percentile(usage_user, 95) FROM cpu WHERE $host AND $range GROUP BY $buckets"),
    ("threshold", "SELECT count(usage_user) FROM cpu WHERE usage_user > 16 AND $range GROUP BY $buckets"),
    ("total", "SELECT sum(power) / count(power) FROM meter WHERE $range"),
    ("table", "SELECT voltage, current, power FROM meter WHERE $host AND $range ORDER BY time DESC LIMIT 100"),
    (
        "subquery",
        "SELECT sum(mean) FROM (SELECT mean(power) FROM meter WHERE $range GROUP BY $buckets, host) \
         WHERE $range GROUP BY $buckets",
    ),
];

impl DashboardRange {
    pub(super) fn expand(&self, query: &str, now: i64) -> String {
        query
            .replace("$host", "(\"host\"::tag = 'h0')")
            .replace("$range", &format!("time >= {}000ms and time <= {now}000ms", now - self.seconds))
            .replace("$buckets", &format!("time({})", self.interval))
    }
}

/// Fails at the first difference between two responses, or between the same parts of them.
pub(super) fn ensure_same(result: &Value, baseline: &Value) -> Result<()> {
    match (result, baseline) {
        (Value::Array(items), Value::Array(expected)) => {
            ensure!(items.len() == expected.len(), "{} items, but InfluxDB has {}", items.len(), expected.len());
            items.iter().zip(expected).try_for_each(|(item, expected)| ensure_same(item, expected))
        }
        (Value::Object(fields), Value::Object(expected)) if fields.keys().eq(expected.keys()) => {
            fields.values().zip(expected.values()).try_for_each(|(field, expected)| ensure_same(field, expected))
        }
        _ if result == baseline || is_rounding_difference(result, baseline) => Ok(()),
        _ => bail!("{:.200}, but InfluxDB has {:.200}", result.to_string(), baseline.to_string()),
    }
}

/// Two integers, such as times, must be equal.
fn is_rounding_difference(result: &Value, baseline: &Value) -> bool {
    let Some((number, expected)) = result.as_f64().zip(baseline.as_f64()) else { return false };
    (result.is_f64() || baseline.is_f64()) && (number - expected).abs() <= RELATIVE_TOLERANCE * expected.abs()
}
