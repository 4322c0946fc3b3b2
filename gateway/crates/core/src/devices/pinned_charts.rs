//! The charts on the console's first page, which all users of a tenant share.
//!
//! A chart names its values as text, as a rule does, so that a site file can describe it before the devices exist.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use tidegate_base::json::InvalidInput;
use tidegate_base::message::Tenant;
use tidegate_base::spec;
use tidegate_base::time::timestamps;
use tidegate_engine::audit::{self, View};
use tidegate_store::{Statement, Value};

use super::address::split_value_address;
use crate::App;
use crate::error::ApiError;

/// For each tenant. An open first page queries the history of each one.
pub const MAX_CHARTS: usize = 12;
/// The console has this many colours.
const MAX_VALUES: usize = 10;
const MAX_NAME_CHARS: usize = 80;
const MAX_VALUE_BYTES: usize = 1024;
const MAX_RANGE_DIGITS: usize = 4;

/// A chart on the console's first page.
#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(extend("x-suggest" = true))]
pub struct ChartSpec {
    /// The values to draw as lines or steps, each as `DEVICE/VALUE`. Write a slash in a value's name as `%2F`.
    // Always stored, and first: `recover` recognizes the rows by it.
    #[serde(default)]
    values: Vec<String>,
    /// The counters whose increase to draw as bars, in the same form.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    consumption: Vec<String>,
    /// The time that one bar covers. By default, it depends on the range.
    #[serde(skip_serializing_if = "Option::is_none")]
    per: Option<BarPeriod>,
    /// The time up to now, such as `90m`, `6h`, `7d` or `1y`, or `all`. Default: `24h`.
    #[serde(skip_serializing_if = "Option::is_none")]
    range: Option<String>,
    /// Instead of `range`, a fixed start, such as `2026-01-01T00:00:00Z`.
    #[serde(skip_serializing_if = "Option::is_none")]
    from: Option<String>,
    /// The end that belongs to `from`. Default: now.
    #[serde(skip_serializing_if = "Option::is_none")]
    to: Option<String>,
    /// Whether to mark rule firings and alarms. Default: `true`.
    #[serde(skip_serializing_if = "Option::is_none")]
    marks: Option<bool>,
}

#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
enum BarPeriod {
    Hour,
    Day,
    Week,
    Month,
}

impl ChartSpec {
    /// Parses well-formed JSON.
    pub fn parse(text: &str) -> Result<Self, InvalidInput> {
        let mut chart: Self = spec::parse(text)?;
        if !(1..=MAX_VALUES).contains(&(chart.values.len() + chart.consumption.len())) {
            let reason = format!("a chart needs 1 to {MAX_VALUES} values, including those of `consumption`");
            return Err(InvalidInput::new("values", reason));
        }
        check_values("values", &chart.values)?;
        check_values("consumption", &chart.consumption)?;
        let from_ms = normalize_time("from", &mut chart.from)?;
        let to_ms = normalize_time("to", &mut chart.to)?;
        chart.check_times(from_ms, to_ms)?;
        Ok(chart)
    }

    fn check_times(&self, from_ms: Option<i64>, to_ms: Option<i64>) -> Result<(), InvalidInput> {
        if self.range.as_deref().is_some_and(|range| !is_range(range)) {
            return Err(InvalidInput::new("range", "must be \"all\", or 1 to 9999 with m, h, d or y, such as \"7d\""));
        }
        match (from_ms, to_ms) {
            (Some(_), _) if self.range.is_some() => Err(InvalidInput::new("range", "cannot be combined with `from`")),
            (None, Some(_)) => Err(InvalidInput::new("to", "needs `from`")),
            (Some(from), Some(to)) if to <= from => Err(InvalidInput::new("to", "must be later than `from`")),
            _ => Ok(()),
        }
    }
}

/// Parses a time and rewrites it in UTC, because browsers read fewer spellings than the gateway.
fn normalize_time(field: &str, text: &mut Option<String>) -> Result<Option<i64>, InvalidInput> {
    let Some(text) = text else { return Ok(None) };
    let time_ms = timestamps::parse(text).map_err(|error| InvalidInput::new(field, error.to_string()))?;
    *text = timestamps::format_ms(time_ms).replace(".000", "");
    Ok(Some(time_ms))
}

fn is_range(text: &str) -> bool {
    let Some(digits) = text.strip_suffix(['m', 'h', 'd', 'y']) else { return text == "all" };
    (1..=MAX_RANGE_DIGITS).contains(&digits.len())
        && !digits.starts_with('0')
        && digits.bytes().all(|byte| byte.is_ascii_digit())
}

fn check_values(field: &str, values: &[String]) -> Result<(), InvalidInput> {
    for (index, text) in values.iter().enumerate() {
        let has_parts =
            split_value_address(text).is_some_and(|(device, value)| !device.is_empty() && !value.is_empty());
        if !has_parts || text.len() > MAX_VALUE_BYTES {
            let reason =
                format!("must be DEVICE/VALUE, such as \"inside/temperature\", of up to {MAX_VALUE_BYTES} bytes");
            return Err(InvalidInput::new(&format!("{field}[{index}]"), reason));
        }
        if values[..index].contains(text) {
            return Err(InvalidInput::new(&format!("{field}[{index}]"), "is given twice"));
        }
    }
    Ok(())
}

/// Accepts a printable title of limited length that can be a segment of a URL.
pub fn check_name(name: &str) -> Result<(), InvalidInput> {
    // Clients remove the path segments `.` and `..` from a URL.
    let is_blank = name.trim_matches(['.', ' ']).is_empty();
    if is_blank || name.chars().count() > MAX_NAME_CHARS || name.contains(char::is_control) {
        return Err(InvalidInput::new(
            "name",
            format!("must be a title of 1 to {MAX_NAME_CHARS} printable characters"),
        ));
    }
    Ok(())
}

/// The stored fields of each chart, by its name.
pub async fn load(
    app: &App,
    tenant: &Tenant,
) -> sqlx::Result<BTreeMap<String, serde_json::Map<String, serde_json::Value>>> {
    let sql = "SELECT name, spec FROM pinned_chart WHERE tenant = ?";
    let rows: Vec<(String, String)> = sqlx::query_as(sql).bind(tenant.as_str()).fetch_all(&app.store).await?;
    // A damaged chart stays in the list, so that it can be unpinned.
    Ok(rows.into_iter().map(|(name, spec)| (name, serde_json::from_str(&spec).unwrap_or_default())).collect())
}

/// Commits a chart, replacing any with the same name.
pub async fn store(app: &App, tenant: &Tenant, name: String, chart: ChartSpec) -> Result<(), ApiError> {
    audit_change(app, tenant, &name, Some(View::public(serde_json::json!(chart)))).await?;
    let sql = "INSERT OR REPLACE INTO pinned_chart(tenant, name, spec) VALUES (?, ?, ?)";
    let spec = serde_json::to_string(&chart).expect("invariant: all keys are text");
    let values = vec![Value::Text(tenant.as_str().to_owned()), Value::Text(name), Value::Text(spec)];
    Ok(app.writer.commit_rows(vec![Statement { sql, values }]).await?)
}

/// Deletes a chart. A missing one is not an error.
pub async fn remove(app: &App, tenant: &Tenant, name: String) -> Result<(), ApiError> {
    audit_change(app, tenant, &name, None).await?;
    let sql = "DELETE FROM pinned_chart WHERE tenant = ? AND name = ?";
    let values = vec![Value::Text(tenant.as_str().to_owned()), Value::Text(name)];
    Ok(app.writer.delete_rows(vec![Statement { sql, values }]).await?)
}

async fn audit_change(app: &App, tenant: &Tenant, name: &str, after: Option<View>) -> sqlx::Result<()> {
    let before = load(app, tenant).await?.remove(name);
    audit::change("chart", name, || (before.map(|fields| View::public(fields.into())), after));
    Ok(())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use serde_json::json;

    use super::*;

    #[test]
    fn invalid_charts_are_explained() {
        let time = "2026-01-01T00:00:00Z";
        for (chart, reason) in [
            (json!({}), "1 to 10 values"),
            (json!({"values": vec!["a/b"; 10], "consumption": ["a/c"]}), "1 to 10 values"),
            (json!({"consumption": ["a/b", "energy"]}), "consumption[1]: must be DEVICE/VALUE"),
            (json!({"values": ["a/b".repeat(400)]}), "up to 1024 bytes"),
            (json!({"values": ["a/b"], "range": "0d"}), "range: must be"),
            (json!({"values": ["a/b"], "range": "7d", "from": time}), "cannot be combined"),
            (json!({"values": ["a/b"], "to": time}), "needs `from`"),
            (json!({"values": ["a/b"], "from": time, "to": time}), "must be later"),
            (json!({"values": ["a/b", "a/b"]}), "values[1]: is given twice"),
        ] {
            let error = ChartSpec::parse(&chart.to_string()).err().unwrap();
            assert!(!error.is_unreadable && error.to_string().contains(reason), "{chart}: {error}");
        }
    }
}
