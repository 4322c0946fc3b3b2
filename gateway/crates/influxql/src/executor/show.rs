//! The `SHOW` statements. They list the catalog, so only conditions on tags select anything.

use std::collections::BTreeSet;

use crate::budget::Budget;
use crate::options::QueryOptions;
use crate::plan::condition::{Condition, LISTED_VALUE, NAME_TAG};
use crate::plan::schema::{Schema, check_policy, database_name, policy_names};
use crate::policy::{PolicyNames, format_duration};
use crate::response::{ResponseWriter, SeriesHeader, series_key};
use crate::storage::{Result, SeriesKey, Storage, bail};
use crate::syntax::ast::{Cast, Expr, NameFilter, Operator, Show, ShowSubject};
use crate::value::Value;

pub(super) fn databases(storage: &dyn Storage, out: &mut ResponseWriter<'_>) -> Result<()> {
    let names = storage.databases()?;
    let mut header = SeriesHeader::list("databases", &["name"]);
    if names.is_empty() {
        out.empty_series(&header);
    }
    names.iter().try_for_each(|name| out.row(&mut header, None, &[Value::text(name)]))
}

pub(super) fn run(
    show: &Show,
    options: &QueryOptions,
    budget: &Budget<'_>,
    out: &mut ResponseWriter<'_>,
    warnings: &mut Vec<String>,
) -> Result<()> {
    let mut qualifiers = show.sources.iter().map(|source| &source.database).filter(|name| !name.is_empty());
    let database = database_name(qualifiers.next().unwrap_or(&show.database), options)?;
    if qualifiers.any(|other| other != database) {
        bail!("SHOW with more than one database is not supported; send a statement for each");
    }
    if matches!(show.subject, ShowSubject::Measurements) && budget.storage.policy_names(database).is_none() {
        return Ok(());
    }
    let names = policy_names(database, budget)?;
    let mut expr = show.condition.clone();
    if let Some(expr) = &mut expr {
        keep_tag_comparisons(expr, &show.subject)?;
    }
    let condition = Condition::compile(expr.as_ref(), &Schema::default())?;
    let listing = Listing { show, database, expr, condition, budget };
    match &show.subject {
        ShowSubject::RetentionPolicies => {
            warnings.extend(names.warning());
            retention_policies(&names, budget.storage.retention_days(), out)
        }
        ShowSubject::Measurements => listing.write_measurements(out),
        ShowSubject::Series => listing.write_series(out),
        ShowSubject::TagKeys => listing.write_tag_keys(out),
        ShowSubject::TagValues { keys, is_negated } => listing.write_tag_values(keys, *is_negated, out),
        ShowSubject::FieldKeys => {
            show.sources.iter().try_for_each(|source| check_policy(database, &source.policy, options, budget))?;
            listing.write_field_keys(out)
        }
    }
}

/// The duration is the one that the gateway enforces, whatever a statement has asked for.
fn retention_policies(names: &PolicyNames, retention_days: u64, out: &mut ResponseWriter<'_>) -> Result<()> {
    const DAY_SECONDS: u64 = 86_400;
    let mut header = SeriesHeader::list("", &["name", "duration", "shardGroupDuration", "replicaN", "default"]);
    let duration = format_duration(retention_days.saturating_mul(DAY_SECONDS));
    for (index, name) in names.as_slice().iter().enumerate() {
        let [name, duration, shard_duration] = [name.as_str(), &duration, "168h0m0s"].map(Value::text);
        out.row(&mut header, None, &[name, duration, shard_duration, Value::Integer(1), Value::Boolean(index == 0)])?;
    }
    Ok(())
}

/// Any series may meet a condition on a field. As in InfluxDB, a name is a field if it has such a cast, or if it is
/// compared with a number or a boolean.
fn keep_tag_comparisons(condition: &mut Expr, subject: &ShowSubject) -> Result<()> {
    let lists_measurements = matches!(subject, ShowSubject::Measurements);
    match condition.as_comparison() {
        Some((left, _, right)) if left.is_time() || right.is_time() => {
            if lists_measurements {
                bail!("SHOW MEASUREMENTS doesn't support time in WHERE clause");
            }
        }
        Some((Expr::Name(_, Some(Cast::Field | Cast::Type(_))), ..)) => {
            *condition = Expr::Literal(Value::Boolean(true));
        }
        Some((Expr::Name(..), Operator::Equal | Operator::NotEqual, Expr::Literal(Value::String(_))))
        | Some((Expr::Name(..), Operator::Matches | Operator::NotMatches, _)) => {}
        Some((Expr::Name(..), Operator::Equal | Operator::NotEqual, Expr::Literal(_))) if !lists_measurements => {
            *condition = Expr::Literal(Value::Boolean(true));
        }
        Some((_, Operator::Equal | Operator::NotEqual, _)) => bail!("compare a tag with a text in single quotes"),
        Some(_) => bail!("invalid tag comparison operator"),
        None => {
            if let Expr::Chain(first, rest) = condition {
                keep_tag_comparisons(first, subject)?;
                rest.iter_mut().try_for_each(|link| keep_tag_comparisons(&mut link.1, subject))?;
            }
        }
    }
    Ok(())
}

struct Listing<'a> {
    show: &'a Show,
    database: &'a str,
    /// The statement's condition, without the comparisons of fields.
    expr: Option<Expr>,
    condition: Condition,
    budget: &'a Budget<'a>,
}

impl Listing<'_> {
    fn measurements(&self) -> Result<Vec<String>> {
        let mut names = Vec::new();
        for name in self.budget.storage.measurements(self.database)? {
            let mut is_selected = self.show.sources.is_empty();
            for source in &self.show.sources {
                is_selected |= source.names.accepts(&name, self.budget)?;
            }
            if is_selected {
                names.push(name);
            }
        }
        names.sort_unstable();
        Ok(names)
    }

    fn series(&self, measurement: &str) -> Result<Vec<SeriesKey>> {
        let mut selected = Vec::new();
        for series in self.budget.storage.series(self.database, measurement)? {
            if self.condition.selects(measurement, &series, None, self.budget)? {
                selected.push(series);
            }
        }
        Ok(selected)
    }

    fn write_measurements(&self, out: &mut ResponseWriter<'_>) -> Result<()> {
        let mut names = Vec::new();
        for name in self.measurements()? {
            let is_selected = match &self.expr {
                Some(expr) => self.has_tags(expr, &name, &self.budget.storage.series(self.database, &name)?)?,
                None => true,
            };
            if is_selected {
                names.push(name);
            }
        }
        let mut header = SeriesHeader::list("measurements", &["name"]);
        self.show.rows.of(names).try_for_each(|name| out.row(&mut header, None, &[Value::text(&name)]))
    }

    /// InfluxDB tests each comparison on the whole measurement: it must have the tag, and one of the tag's values
    /// must match, or none for a negation.
    fn has_tags(&self, condition: &Expr, measurement: &str, series: &[SeriesKey]) -> Result<bool> {
        self.budget.spend(series.len())?;
        let Some((Expr::Name(key, _), operator, wanted)) = condition.as_comparison() else {
            let decisive = condition.operator() == Some(Operator::Or);
            for operand in condition.children() {
                if self.has_tags(operand, measurement, series)? == decisive {
                    return Ok(decisive);
                }
            }
            return Ok(!decisive && !matches!(condition, Expr::Literal(Value::Boolean(false))));
        };
        let is_negated = matches!(operator, Operator::NotEqual | Operator::NotMatches);
        let values =
            series.iter().filter_map(|series| if key == NAME_TAG { Some(measurement) } else { series.tag(key) });
        let values: BTreeSet<_> = values.collect();
        for value in &values {
            match wanted {
                Expr::Regex(pattern) if pattern.is_match(value, self.budget)? => return Ok(!is_negated),
                Expr::Literal(Value::String(text)) if **text == **value => return Ok(!is_negated),
                _ => {}
            }
        }
        Ok(is_negated && !values.is_empty())
    }

    fn write_series(&self, out: &mut ResponseWriter<'_>) -> Result<()> {
        let mut header = SeriesHeader::new("", &[], &["key"]);
        let mut count = 0;
        for name in self.measurements()? {
            let mut all = self.series(&name)?;
            all.sort_unstable_by(|left, right| left.tags.cmp(&right.tags));
            for series in all {
                count += 1;
                if count > self.show.rows.end() {
                    return Ok(());
                } else if count > self.show.rows.offset {
                    let tags: Vec<_> = series.tags.iter().map(|(key, value)| (key.as_str(), value.as_str())).collect();
                    out.row(&mut header, None, &[Value::text(&series_key(&name, &tags))])?;
                }
            }
        }
        Ok(())
    }

    fn write_field_keys(&self, out: &mut ResponseWriter<'_>) -> Result<()> {
        for name in self.measurements()? {
            self.budget.storage.check()?;
            let mut fields = self.budget.storage.fields(self.database, &name)?;
            fields.sort_unstable_by(|left, right| left.name.cmp(&right.name));
            let mut header = SeriesHeader::new(&name, &[], &["fieldKey", "fieldType"]);
            for field in self.show.rows.of(fields) {
                out.row(&mut header, None, &[Value::text(&field.name), Value::text(field.field_type.name())])?;
            }
        }
        Ok(())
    }

    fn write_tag_keys(&self, out: &mut ResponseWriter<'_>) -> Result<()> {
        for name in self.measurements()? {
            let series = self.series(&name)?;
            let keys: BTreeSet<_> = series.iter().flat_map(|series| series.tags.iter()).map(|tag| &*tag.0).collect();
            let mut header = SeriesHeader::list(&name, &["tagKey"]);
            for key in self.show.rows.of(keys) {
                out.row(&mut header, None, &[Value::text(key)])?;
            }
        }
        Ok(())
    }

    fn write_tag_values(&self, keys: &NameFilter, is_negated: bool, out: &mut ResponseWriter<'_>) -> Result<()> {
        for name in self.measurements()? {
            let all = self.budget.storage.series(self.database, &name)?;
            // InfluxDB 1.8 reads `value` as the listed value, and 1.6 as a tag. A tag of that name wins.
            let has_such_tag = all.iter().any(|series| series.tag(LISTED_VALUE).is_some());
            let mut tags = BTreeSet::new();
            for series in &all {
                for tag in series.tags.iter() {
                    let listed = (!has_such_tag).then_some(tag.1.as_str());
                    if keys.accepts(&tag.0, self.budget)? != is_negated
                        && self.condition.selects(&name, series, listed, self.budget)?
                    {
                        tags.insert(tag);
                    }
                }
            }
            let mut header = SeriesHeader::list(&name, &["key", "value"]);
            for (key, value) in self.show.rows.of(tags) {
                out.row(&mut header, None, &[Value::text(key), Value::text(value)])?;
            }
        }
        Ok(())
    }
}
