//! Reads the line protocol that `influx_inspect export` and `influxd inspect export-lp` write.

use std::collections::BTreeSet;
use std::io::Read;
use std::ops::Range;

use anyhow::{Context as _, ensure};
use tidegate_base::fast_hash::FastHashMap;
use tidegate_influx::import::document::ImportedType;
use tidegate_influx::influxql::{self, AUTOGEN};
use tidegate_influx::line_protocol::{Line, name_length, parse_line, series_key};

use super::declarations::PolicyDeclarations;
use super::line_reader::{LineReader, UNREADABLE};
use super::spool::Spool;
use super::survey::{SourceColumn, SourceSeries, Survey};
use crate::cli::import::influx::options::InfluxImportOptions;
use crate::cli::terminal::Progress;

const LINES_PER_PROGRESS: usize = 100_000;
const EXCERPT_BYTES: usize = 100;

/// Reads the selected values into a spool, and their series into the survey.
pub(super) fn read(input: Box<dyn Read>, options: &InfluxImportOptions, survey: &mut Survey) -> anyhow::Result<Spool> {
    let mut reader = ExportReader {
        options,
        period_ns: options.period_ns()?,
        survey,
        spool: Spool::create(&options.create_work_dir()?)?,
        database: options.databases.first().or(options.into.as_ref()).cloned(),
        context_policy: None,
        policy: options.retention_policy.clone(),
        declarations: PolicyDeclarations::default(),
        named_databases: BTreeSet::new(),
        series_indexes: FastHashMap::default(),
        last_series: None,
        last_column: 0,
    };
    let mut lines = LineReader::new(input)?;
    let mut progress = Progress::start();
    let mut shortened = Vec::new();
    while let Some(line) = lines.next().context(UNREADABLE)? {
        if let Some(comment) = line.strip_prefix(b"#") {
            reader.read_comment(&String::from_utf8_lossy(comment))?;
        } else if line.starts_with(b"CREATE ") && parse_line(line, options.precision).is_err() {
            let statement = String::from_utf8_lossy(line).into_owned();
            reader.read_statement(&statement, lines.number)?;
        } else if let Err(reason) = reader.read_point(line, &mut shortened)? {
            let excerpt = String::from_utf8_lossy(&line[..line.len().min(EXCERPT_BYTES)]).replace('\n', "\\n");
            reader
                .survey
                .bad_lines
                .add(lines.covered_lines(), || format!("line {}, '{excerpt}': {reason}", lines.number));
        }
        if lines.number.is_multiple_of(LINES_PER_PROGRESS) {
            progress.show(&format!("reading: {} lines", lines.number));
        }
    }
    reader.survey.checksum = lines.checksum();
    reader.choose_policies()?;
    reader.spool.flush()?;
    Ok(reader.spool)
}

struct ExportReader<'a> {
    options: &'a InfluxImportOptions,
    period_ns: Range<i64>,
    survey: &'a mut Survey,
    spool: Spool,
    database: Option<String>,
    /// The policy that the last comment has named.
    context_policy: Option<String>,
    /// The policy of the next points, if the file or an option names it. Otherwise they count as `autogen`.
    policy: Option<String>,
    declarations: PolicyDeclarations,
    /// The databases that have selected points in a named policy.
    named_databases: BTreeSet<String>,
    /// By database, policy and series key, on a line each.
    series_indexes: FastHashMap<String, usize>,
    /// The start of the last point's line up to its fields, and its series. The next line usually starts the same.
    last_series: Option<(Vec<u8>, usize)>,
    last_column: usize,
}

impl ExportReader<'_> {
    fn read_comment(&mut self, comment: &str) -> anyhow::Result<()> {
        match comment.split_once(':').map(|(key, name)| (key.trim(), name.trim())) {
            Some(("CONTEXT-DATABASE", name)) => self.database = Some(name.to_owned()),
            Some(("CONTEXT-RETENTION-POLICY", name)) => {
                self.context_policy = (!name.is_empty()).then(|| name.to_owned());
                if let Some(database) = self.database.as_ref().filter(|name| self.options.selects_database(name)) {
                    self.declarations.add_section(database, name)?;
                }
            }
            _ => return Ok(()),
        }
        self.update_policy();
        Ok(())
    }

    fn read_statement(&mut self, text: &str, line_number: usize) -> anyhow::Result<()> {
        match influxql::parse(text, None) {
            Ok(query) => {
                for change in query.changes().filter(|change| self.options.selects_database(&change.database)) {
                    self.declarations.add_statement(change)?;
                }
                self.update_policy();
            }
            Err(error) => self.survey.skipped_statements.add(1, || format!("line {line_number}: {error}")),
        }
        Ok(())
    }

    fn update_policy(&mut self) {
        let declared = || self.declarations.default_policy(self.database.as_ref()?).map(str::to_owned);
        self.policy = self.context_policy.clone().or_else(declared).or_else(|| self.options.retention_policy.clone());
        self.last_series = None;
    }

    /// The inner error says why the line is bad. `shortened` is only a buffer.
    fn read_point(&mut self, text: &[u8], shortened: &mut Vec<u8>) -> anyhow::Result<Result<(), &'static str>> {
        let options = self.options;
        let is_selected = self.database.as_ref().is_none_or(|database| options.selects_database(database))
            && (options.retention_policy.is_none() || options.retention_policy == self.policy);
        if text.is_empty() || !is_selected {
            return Ok(Ok(()));
        }
        let known =
            self.last_series.as_ref().and_then(|(start, series)| Some((text.strip_prefix(&start[..])?, *series)));
        if let Some((fields, _)) = known {
            // Parsing the same tags again would take most of the time.
            shortened.clear();
            shortened.extend_from_slice(b"m ");
            shortened.extend_from_slice(fields);
        }
        let line = match parse_line(if known.is_some() { shortened } else { text }, options.precision) {
            Ok(line) => line,
            Err(reason) => return Ok(Err(reason)),
        };
        let Some(time_ns) = line.time_ns else { return Ok(Err("missing timestamp")) };
        let series = match known {
            _ if !self.period_ns.contains(&time_ns) => return Ok(Ok(())),
            Some((_, series)) => series,
            None if options.selects_measurement(&line.measurement) => self.find_series(text, &line)?,
            None => return Ok(Ok(())),
        };
        self.add_values(series, time_ns, &line).map(Ok)
    }

    fn find_series(&mut self, text: &[u8], line: &Line<'_>) -> anyhow::Result<usize> {
        let database = self.database.as_deref().context("it names no database; add --into NAME")?;
        let policy = self.policy.as_deref().unwrap_or(AUTOGEN);
        let key = [database, policy, &series_key(&line.measurement, &line.tags)].join("\n");
        let next_index = self.survey.series.len();
        let index = *self.series_indexes.entry(key).or_insert(next_index);
        if index == next_index {
            self.survey.add_series(SourceSeries::new(index, database, policy, line))?;
            if self.policy.is_some() {
                self.named_databases.insert(database.to_owned());
            }
        }
        self.last_series = Some((text[..=name_length(text, |byte| byte == b' ')].to_vec(), index));
        Ok(index)
    }

    fn add_values(&mut self, index: usize, time_ns: i64, line: &Line<'_>) -> anyhow::Result<()> {
        for field in &line.fields {
            let field_type = field.field_type.into();
            let column = self.find_column(index, &field.key, field_type)?;
            let series = &mut self.survey.series[index];
            series.value_count += 1;
            series.first_ns = series.first_ns.min(time_ns);
            series.last_ns = series.last_ns.max(time_ns);
            series.columns[column].last_ns = series.columns[column].last_ns.max(time_ns);
            if field_type == ImportedType::String {
                self.spool.push(index, column, time_ns, &serde_json::to_string(&field.value)?)?;
            } else {
                self.spool.push(index, column, time_ns, &field.value)?;
            }
        }
        Ok(())
    }

    fn find_column(&mut self, series: usize, field: &str, field_type: ImportedType) -> anyhow::Result<usize> {
        /// More than the gateway allows in a measurement.
        const MAX_COLUMNS: usize = 10_000;
        let SourceSeries { columns, key, .. } = &self.survey.series[series];
        // It is usually the last column again, or the one after it.
        let start = self.last_column.min(columns.len());
        let is_match = |index: &usize| columns[*index].field == field && columns[*index].field_type == field_type;
        let found = (start..columns.len()).chain(0..start).find(is_match);
        self.last_column = found.unwrap_or(columns.len());
        if found.is_none() {
            ensure!(columns.len() < MAX_COLUMNS, "{key} has too many fields; select others with --measurement");
            self.survey.add_column(series, SourceColumn { field: field.to_owned(), field_type, last_ns: i64::MIN })?;
        }
        Ok(self.last_column)
    }

    /// Keeps one policy of each database. Averages from another one would mix with the raw points.
    fn choose_policies(&mut self) -> anyhow::Result<()> {
        for database in &self.named_databases {
            let of_database = self.survey.series.iter().filter(|series| series.database == *database);
            let mut policies = BTreeSet::from_iter(of_database.map(|series| series.policy.clone()));
            let only = policies.first().filter(|_| policies.len() == 1).map(String::as_str);
            let chosen = only.or(self.declarations.default_policy(database)).unwrap_or(AUTOGEN).to_owned();
            ensure!(
                policies.remove(&chosen),
                "the database {database} has the retention policies {}; choose one with --retention-policy",
                Vec::from_iter(policies.iter().map(String::as_str)).join(", ")
            );
            self.survey.series.retain(|series| series.database != *database || series.policy == chosen);
            self.survey.other_policies.extend(policies.into_iter().map(|policy| (database.clone(), policy)));
            self.survey.policies.insert(database.clone(), self.declarations.describe(database, &chosen));
        }
        Ok(())
    }
}
