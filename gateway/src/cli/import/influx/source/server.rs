//! Reads a running InfluxDB 1. Each `SELECT` of values covers one series, so that InfluxDB needs little memory.
//!
//! Its JSON does not tell 1.0 from 1, so each field is selected with a type. A field can have another type in each
//! shard, and is then selected once with each.

use std::collections::BTreeSet;
use std::ops::Range;

use anyhow::{anyhow, ensure};
use tidegate_influx::import::document::ImportedType;
use tidegate_influx::influxql::{AUTOGEN, parse_duration, quote};
use tidegate_influx::line_protocol::{Precision, parse_line};

use super::query_client::{QueryClient, ResponseTooLarge, Row, cell};
use super::survey::{SourceColumn, SourcePolicy, SourceSeries, Survey, ValueVisitor};
use crate::cli::import::influx::options::InfluxImportOptions;
use crate::cli::terminal::{Progress, eprint};

const PAGE_CELLS: usize = 100_000;
const MAX_PAGE_ROWS: usize = 20_000;

pub(crate) struct InfluxServer {
    client: QueryClient,
    period_ns: Range<i64>,
    /// The `FROM` and the start of the `WHERE` of each series, up to the conditions on time.
    clauses: Vec<String>,
}

/// A measurement in one retention policy.
struct Measurement<'a> {
    database: &'a str,
    policy: &'a str,
    name: &'a str,
    /// Its `FROM` clause.
    from: String,
}

impl InfluxServer {
    /// Adds the selected series to the survey.
    pub(super) async fn open(options: &InfluxImportOptions, survey: &mut Survey) -> anyhow::Result<Self> {
        let mut server =
            Self { client: QueryClient::new(options)?, period_ns: options.period_ns()?, clauses: Vec::new() };
        eprint(&format!("asking {} for its series", options.source));
        let mut databases = BTreeSet::from_iter(options.databases.iter().cloned());
        if databases.is_empty() {
            databases.extend(server.client.names("", "SHOW DATABASES").await?);
        }
        let mut progress = Progress::start();
        for database in databases.iter().filter(|name| options.selects_database(name)) {
            let Some(chosen) = server.choose_policy(database, options, survey).await? else { continue };
            let policy = &chosen.name;
            let names = server.client.names(database, "SHOW MEASUREMENTS").await?;
            for name in names.iter().filter(|name| options.selects_measurement(name)) {
                let from = format!("FROM {}.{}", quote(policy, '"'), quote(name, '"'));
                server.survey_measurement(&Measurement { database, policy, name, from }, survey, &mut progress).await?;
            }
            survey.policies.insert(database.clone(), chosen);
        }
        Ok(server)
    }

    async fn choose_policy(
        &self,
        database: &str,
        options: &InfluxImportOptions,
        survey: &mut Survey,
    ) -> anyhow::Result<Option<SourcePolicy>> {
        let mut chosen = None;
        let mut has_separate_autogen = false;
        for row in self.client.query(database, "SHOW RETENTION POLICIES").await? {
            let name: String = cell(&row, 0)?;
            let is_default: bool = cell(&row, row.len() - 1)?;
            if options.retention_policy.as_ref().map_or(is_default, |wanted| *wanted == name) {
                let duration_ns = parse_duration(&cell::<String>(&row, 1)?);
                chosen =
                    Some(SourcePolicy { name, duration_ns, is_known_default: is_default, ..SourcePolicy::default() });
            } else if self.has_points(database, &name).await? {
                has_separate_autogen |= name == AUTOGEN;
                if options.retention_policy.is_none() {
                    survey.other_policies.insert((database.to_owned(), name));
                }
            }
        }
        if let (None, Some(wanted)) = (&chosen, &options.retention_policy) {
            eprint(&format!(
                "warning: leaving out the database '{database}', which has no retention policy '{wanted}'"
            ));
        }
        Ok(chosen.map(|chosen| SourcePolicy { has_separate_autogen, ..chosen }))
    }

    /// Unlike series, fields are listed by policy.
    async fn has_points(&self, database: &str, policy: &str) -> anyhow::Result<bool> {
        let statement = format!("SHOW FIELD KEYS FROM {}./.*/ LIMIT 1", quote(policy, '"'));
        Ok(!self.client.query(database, &statement).await?.is_empty())
    }

    async fn survey_measurement(
        &mut self,
        measurement: &Measurement<'_>,
        survey: &mut Survey,
        progress: &mut Progress,
    ) -> anyhow::Result<()> {
        let Measurement { database, policy, name, from } = measurement;
        let columns = self.read_columns(measurement).await?;
        if columns.is_empty() {
            return Ok(());
        }
        let tag_keys = self.client.names(database, &format!("SHOW TAG KEYS FROM {}", quote(name, '"'))).await?;
        let keys = self.client.names(database, &format!("SHOW SERIES {from}")).await?;
        for key in BTreeSet::from_iter(keys) {
            progress.show(&format!("counting: {} series", survey.series.len()));
            let line = format!("{key} f=1");
            let line = parse_line(line.as_bytes(), Precision::NANOSECONDS)
                .map_err(|reason| anyhow!("the series {key}: {reason}; select others with --measurement"))?;
            let mut series = SourceSeries::new(self.clauses.len(), database, policy, &line);
            series.measurement = (*name).to_owned();
            let mut clause = format!("{from} WHERE");
            for key in BTreeSet::from_iter(tag_keys.iter().chain(series.tags.keys())) {
                let value = series.tags.get(key).map_or("", String::as_str);
                clause += &format!(" {}::tag = {} AND", quote(key, '"'), quote(value, '\''));
            }
            self.survey_series(series, clause, &columns, survey).await?;
        }
        Ok(())
    }

    /// The columns are sorted by field and type.
    async fn read_columns(&self, measurement: &Measurement<'_>) -> anyhow::Result<Vec<SourceColumn>> {
        let Measurement { database, from, .. } = measurement;
        let mut keys = BTreeSet::new();
        for row in self.client.query(database, &format!("SHOW FIELD KEYS {from}")).await? {
            keys.insert((cell(&row, 0)?, cell(&row, 1)?));
        }
        let mut columns = Vec::from_iter(keys.into_iter().map(|(field, field_type)| SourceColumn {
            field,
            field_type,
            last_ns: i64::MIN,
        }));
        for types in columns.chunk_by_mut(|a, b| a.field == b.field).filter(|types| types.len() > 1) {
            let newest = format!("SELECT {} {from} ORDER BY time DESC", select_list(types));
            let Some(last_ns) = self.first_time(database, &newest).await? else { continue };
            // Only the plan of a query shows which type a shard has.
            let explain = format!("EXPLAIN SELECT {} {from} WHERE time = {last_ns}", quote(&types[0].field, '"'));
            let plan = self.client.names(database, &explain).await?;
            for column in types {
                if plan.iter().any(|line| line.ends_with(&format!("::{}", column.field_type.name()))) {
                    column.last_ns = last_ns;
                }
            }
        }
        Ok(columns)
    }

    /// Adds a series unless it has no value in the period.
    async fn survey_series(
        &mut self,
        mut series: SourceSeries,
        clause: String,
        all_columns: &[SourceColumn],
        survey: &mut Survey,
    ) -> anyhow::Result<()> {
        let scope = format!("{clause} time >= {} AND time <= {}", self.period_ns.start, self.period_ns.end - 1);
        let counts = Vec::from_iter(all_columns.iter().map(|column| format!("count({})", selector(column))));
        let rows = self.client.query(&series.database, &format!("SELECT {} {scope}", counts.join(","))).await?;
        let Some(row) = rows.first() else { return Ok(()) };
        let mut columns: Vec<SourceColumn> = Vec::new();
        for (index, column) in all_columns.iter().enumerate() {
            let Some(count @ 1..) = cell::<Option<u32>>(row, index + 1)? else { continue };
            if !columns.last().is_some_and(|previous| are_casts(previous, column)) {
                series.value_count += u64::from(count);
            }
            columns.push(SourceColumn { field: column.field.clone(), ..*column });
        }
        if columns.is_empty() {
            return Ok(());
        }
        let select = format!("SELECT {} {scope}", select_list(&columns));
        let first_ns = self.first_time(&series.database, &select).await?;
        let last_ns = self.first_time(&series.database, &format!("{select} ORDER BY time DESC")).await?;
        let Some((first_ns, last_ns)) = first_ns.zip(last_ns) else { return Ok(()) };
        self.clauses.push(clause);
        let index = survey.add_series(SourceSeries { first_ns, last_ns, ..series })?;
        columns.into_iter().try_for_each(|column| survey.add_column(index, column))
    }

    async fn first_time(&self, database: &str, select: &str) -> anyhow::Result<Option<i64>> {
        let rows = self.client.query(database, &format!("{select} LIMIT 1")).await?;
        rows.first().map(|row| cell(row, 0)).transpose()
    }

    pub(super) fn read<'a>(&'a self, series: &'a SourceSeries, from_ns: i64) -> ServerReader<'a> {
        let page_rows = (PAGE_CELLS / series.columns.len()).clamp(1, MAX_PAGE_ROWS);
        ServerReader { server: self, series, from_ns, page_rows }
    }
}

pub(crate) struct ServerReader<'a> {
    server: &'a InfluxServer,
    series: &'a SourceSeries,
    from_ns: i64,
    page_rows: usize,
}

impl ServerReader<'_> {
    /// Visits the values of the next points, and returns whether there may be more.
    pub(super) async fn read_page(&mut self, visit: &mut ValueVisitor<'_>) -> anyhow::Result<bool> {
        let SourceSeries { id, database, columns, last_ns, .. } = self.series;
        let Self { server, from_ns, page_rows, .. } = *self;
        let select = format!("SELECT {} {}", select_list(columns), server.clauses[*id]);
        let statement = format!("{select} time >= {from_ns} AND time <= {last_ns} LIMIT {page_rows}");
        let rows = match server.client.query(database, &statement).await {
            Err(error) if error.is::<ResponseTooLarge>() && page_rows > 1 => {
                self.page_rows = page_rows.div_ceil(4);
                return Ok(true);
            }
            rows => rows?,
        };
        for row in &rows {
            let time_ns: i64 = cell(row, 0)?;
            ensure!(
                time_ns >= self.from_ns,
                "InfluxDB repeats a time of {}; import an export instead",
                self.series.key
            );
            self.from_ns = time_ns.saturating_add(1);
            visit_row(time_ns, columns, row, visit);
        }
        Ok(!rows.is_empty() && self.from_ns <= *last_ns)
    }
}

fn visit_row(time_ns: i64, columns: &[SourceColumn], row: &Row, visit: &mut ValueVisitor<'_>) {
    let mut cells =
        row[1..].iter().map(|cell| cell.get()).zip(0..columns.len()).filter(|(json, _)| *json != "null").peekable();
    while let Some((mut json, mut column)) = cells.next() {
        // The integer has all digits, unless it is a truncated float.
        while let Some((integer, next)) = cells.next_if(|(_, next)| are_casts(&columns[column], &columns[*next])) {
            if columns[column].field_type == ImportedType::Float && json.parse::<f64>() == integer.parse() {
                (json, column) = (integer, next);
            }
        }
        visit(time_ns, column, json);
    }
}

/// Whether InfluxDB returns the same numbers in both columns, converted to their types.
fn are_casts(a: &SourceColumn, b: &SourceColumn) -> bool {
    a.field == b.field && a.field_type.is_number() && b.field_type.is_number()
}

fn selector(column: &SourceColumn) -> String {
    format!("{}::{}", quote(&column.field, '"'), column.field_type.name())
}

fn select_list(columns: &[SourceColumn]) -> String {
    Vec::from_iter(columns.iter().map(selector)).join(",")
}
