//! The plan of a `SELECT` and its subqueries.

use std::collections::BTreeSet;

use jiff::tz::TimeZone;

use super::buckets::Buckets;
use super::calls::CallCompiler;
use super::columns::{Projection, is_wildcard};
use super::condition::{Condition, Predicate};
use super::formula::{constant_duration, expression_bytes};
use super::schema::{Schema, check_column_count, check_policy, database_name};
use super::time_range::{TimeContext, TimeRange};
use crate::budget::Budget;
use crate::options::QueryOptions;
use crate::storage::{Direction, Result, SeriesKey, bail};
use crate::syntax::ast::{Expr, Fill, Page, Select, Source, Zone};
use crate::value::{Value, text_bytes};

#[derive(Debug)]
pub(crate) struct Plan {
    pub(crate) tables: Vec<Table>,
    pub(crate) projection: Projection,
    /// The tags in `GROUP BY`.
    pub(crate) dimensions: BTreeSet<String>,
    pub(crate) timing: Timing,
    pub(crate) fill: Fill,
    pub(crate) rows: Page,
    pub(crate) series: Page,
}

/// What a statement says about time. A subquery inherits what it leaves open, except for the time zone.
#[derive(Debug)]
pub(crate) struct Timing {
    /// The outer statement narrows this when it reads the subquery.
    pub(crate) range: TimeRange,
    /// Whether this statement or an outer one ends the range.
    has_end: bool,
    pub(crate) buckets: Option<Buckets>,
    has_own_interval: bool,
    pub(crate) direction: Direction,
    pub(crate) zone: Option<TimeZone>,
}

/// One source. It has its own condition, because a name can be a tag in one source and a field in another.
#[derive(Debug)]
pub(crate) struct Table {
    pub(crate) schema: Schema,
    pub(crate) condition: Condition,
    pub(crate) content: TableContent,
}

#[derive(Debug)]
pub(crate) enum TableContent {
    Measurement(Measurement),
    Subquery(Box<Plan>),
}

#[derive(Debug)]
pub(crate) struct Measurement {
    pub(crate) database: String,
    pub(crate) name: String,
    /// The series whose tags allow the condition, each with what remains of it.
    pub(crate) series: Vec<(SeriesKey, Predicate)>,
}

impl Plan {
    pub(crate) fn new(
        select: &Select,
        outer: Option<&Timing>,
        options: &QueryOptions,
        budget: &Budget<'_>,
    ) -> Result<Self> {
        let timing = Timing::new(select, outer, options.now, budget)?;
        let tables = tables(select, &timing, options, budget)?;
        let mut schema = Schema::default();
        for table in &tables {
            schema.extend(&table.schema);
        }
        let dimensions = dimensions(select, &schema, budget)?;
        let groups_by_wildcard = select.dimensions.iter().any(is_wildcard);
        let tags: Vec<_> = schema.tags.difference(&dimensions).filter(|_| !groups_by_wildcard).collect();
        let interval = timing.buckets.as_ref().map(|buckets| buckets.interval);
        let compiler = CallCompiler { schema: &schema, interval, has_own_interval: timing.has_own_interval };
        let projection = Projection::compile(select, &compiler, &tags, budget)?;
        // A subquery leaves out empty buckets, even for `count`.
        let fill = if outer.is_some() && select.fill == Fill::Null { Fill::None } else { select.fill.clone() };
        Ok(Self { tables, projection, dimensions, timing, fill, rows: select.rows, series: select.series })
    }

    /// Whether a row has the time of the selected point, instead of the start of its bucket or of the range.
    pub(crate) fn shows_point_time(&self) -> bool {
        self.timing.buckets.is_none() && matches!(self.projection.calls.as_slice(), [call] if call.is_selector())
    }
}

fn tables(select: &Select, timing: &Timing, options: &QueryOptions, budget: &Budget<'_>) -> Result<Vec<Table>> {
    let condition = select.condition.as_ref();
    let mut tables = Vec::new();
    for source in &select.sources {
        budget.storage.check()?;
        match source {
            Source::Subquery(inner) => {
                let plan = Box::new(Plan::new(inner, Some(timing), options, budget)?);
                tables.push(Table::subquery(plan, condition, budget)?);
            }
            Source::Measurement(source) => {
                let database = database_name(&source.database, options)?;
                check_policy(database, &source.policy, options, budget)?;
                for name in source.names.measurements(database, budget)? {
                    tables.push(Table::measurement(database, name, condition, budget)?);
                }
            }
        }
    }
    Ok(tables)
}

impl Table {
    fn subquery(plan: Box<Plan>, condition: Option<&Expr>, budget: &Budget<'_>) -> Result<Self> {
        let mut schema = Schema { tags: plan.dimensions.clone(), ..Schema::default() };
        for column in &plan.projection.columns {
            schema.add_field(&column.name, column.data_type);
        }
        let condition = Self::compile_condition(condition, &schema, budget)?;
        Ok(Self { schema, condition, content: TableContent::Subquery(plan) })
    }

    fn measurement(database: &str, name: String, condition: Option<&Expr>, budget: &Budget<'_>) -> Result<Self> {
        let mut schema = Schema::of_fields(budget.storage.fields(database, &name)?);
        let all_series = budget.storage.series(database, &name)?;
        for (key, _) in all_series.iter().flat_map(|series| series.tags.iter()) {
            schema.add_tag(key);
        }
        let condition = Self::compile_condition(condition, &schema, budget)?;
        let mut selected = Vec::new();
        for series in all_series {
            let predicate = condition.for_series(&name, &series, budget)?;
            if !matches!(predicate, Predicate::Constant(false)) {
                let tag_bytes: usize = series.tags.iter().map(|tag| text_bytes(&tag.0) + text_bytes(&tag.1)).sum();
                budget.allocate(size_of::<SeriesKey>() + tag_bytes + predicate.bytes())?;
                selected.push((series, predicate));
            }
        }
        selected.sort_unstable_by(|left, right| left.0.tags.cmp(&right.0.tags));
        let measurement = Measurement { database: database.to_owned(), name, series: selected };
        Ok(Self { schema, condition, content: TableContent::Measurement(measurement) })
    }

    /// Also counts the memory of the table.
    fn compile_condition(condition: Option<&Expr>, schema: &Schema, budget: &Budget<'_>) -> Result<Condition> {
        budget.storage.check()?;
        budget.allocate(size_of::<Self>() + 2 * schema.heap_bytes() + condition.map_or(0, expression_bytes))?;
        Condition::compile(condition, schema)
    }
}

fn dimensions(select: &Select, schema: &Schema, budget: &Budget<'_>) -> Result<BTreeSet<String>> {
    let mut tags = BTreeSet::new();
    for dimension in &select.dimensions {
        budget.spend(schema.tags.len())?;
        match dimension {
            _ if dimension.is_time() => bail!("time() is a function and expects at least one argument"),
            Expr::Call(name, _) if name == "time" => {}
            Expr::Call(..) => bail!("only time() calls allowed in dimensions"),
            Expr::Name(name, _) => tags.extend([name.clone()]),
            Expr::Wildcard(_) => tags.extend(schema.tags.iter().cloned()),
            Expr::Regex(pattern) => {
                for tag in &schema.tags {
                    if pattern.is_match(tag, budget)? {
                        tags.insert(tag.clone());
                    }
                }
            }
            _ => bail!("only time and tag dimensions allowed"),
        }
    }
    check_column_count(tags.len())?;
    Ok(tags)
}

impl Timing {
    fn new(select: &Select, outer: Option<&Self>, now: i64, budget: &Budget<'_>) -> Result<Self> {
        let direction = outer.map(|outer| outer.direction).or(select.direction).unwrap_or(Direction::Ascending);
        if select.direction.is_some_and(|own| own != direction) {
            bail!("subqueries must be ordered in the same direction as the query itself");
        }
        let zone = match &select.zone {
            Some(Zone::Named(zone)) => Some(zone.clone()),
            Some(Zone::Local) => Some(budget.storage.local_zone()?),
            None => None,
        };
        let context = TimeContext { now, zone: zone.clone().unwrap_or(TimeZone::UTC) };
        let own_interval = interval_and_offset(select, &context)?;
        let inherited = || outer?.buckets.as_ref().map(|buckets| (buckets.interval, buckets.offset));
        let buckets =
            own_interval.or_else(inherited).map(|(interval, offset)| Buckets { interval, offset, zone: zone.clone() });
        let mut range = select.condition.as_ref().map_or(Ok(TimeRange::ALL), |condition| context.range(condition))?;
        let mut has_end = range.has_end() || outer.is_some_and(|outer| outer.has_end);
        if buckets.is_some() && !has_end {
            range.end = now;
            has_end = true;
        }
        Ok(Self { range, has_end, buckets, has_own_interval: own_interval.is_some(), direction, zone })
    }

    /// Without `GROUP BY time`, all times are in one bucket.
    pub(crate) fn bucket(&self, time: i64) -> TimeRange {
        self.buckets.as_ref().map_or(TimeRange { start: i64::MIN, end: i64::MAX }, |buckets| buckets.containing(time))
    }

    /// The time of the row for a bucket.
    pub(crate) fn row_time(&self, bucket_start: i64, range: TimeRange) -> i64 {
        match self.buckets {
            Some(_) => bucket_start,
            None if range.has_start() => range.start,
            None => 0,
        }
    }
}

fn interval_and_offset(select: &Select, context: &TimeContext) -> Result<Option<(i64, i64)>> {
    /// InfluxDB measures an offset that is a time from the year 1.
    const YEAR_1: i128 = -62_135_596_800_000_000_000;
    let mut calls = select.dimensions.iter().filter_map(|dimension| match dimension {
        Expr::Call(name, arguments) if name == "time" => Some(arguments.as_slice()),
        _ => None,
    });
    let Some(arguments) = calls.next() else { return Ok(None) };
    if calls.next().is_some() {
        bail!("multiple time dimensions not allowed");
    }
    let ([interval] | [interval, _]) = arguments else { bail!("time dimension expected 1 or 2 arguments") };
    let interval = match constant_duration(interval) {
        None => bail!("time dimension must have duration argument"),
        Some(..0) => bail!("time dimension must not be negative"),
        Some(0) => return Ok(None),
        Some(interval) => interval,
    };
    let offset = match arguments.get(1) {
        None => 0,
        Some(offset) if let Some(offset) = constant_duration(offset) => offset % interval,
        Some(time @ (Expr::Call(..) | Expr::Literal(Value::String(_)))) => {
            ((i128::from(context.evaluate(time)?) - YEAR_1) % i128::from(interval)) as i64
        }
        Some(_) => bail!("time dimension offset must be duration or now()"),
    };
    Ok(Some((interval, offset)))
}
