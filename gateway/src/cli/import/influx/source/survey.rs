//! What a source contains, as far as the options select it.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::ensure;
use tidegate_influx::import::document::ImportedType;
use tidegate_influx::line_protocol::{Line, series_key};

/// Limits the estimated memory for all series and their fields.
const MAX_NAME_BYTES: usize = 64 << 20;
const COLUMN_BYTES: usize = 200;

/// Receives the time, the index of the column, and the JSON of each value. A later value replaces an earlier one.
pub(crate) type ValueVisitor<'a> = dyn FnMut(i64, usize, &str) + 'a;

/// The values of one type in a field of a series.
pub(crate) struct SourceColumn {
    pub(crate) field: String,
    pub(crate) field_type: ImportedType,
    /// Among the types of a measurement's field, the one that was written last has the highest time.
    pub(crate) last_ns: i64,
}

pub(crate) struct SourceSeries {
    /// Identifies the series to its source.
    pub(crate) id: usize,
    pub(crate) database: String,
    pub(crate) policy: String,
    /// The measurement and the tags, as in line protocol.
    pub(crate) key: String,
    pub(crate) measurement: String,
    pub(crate) tags: BTreeMap<String, String>,
    pub(crate) columns: Vec<SourceColumn>,
    pub(crate) value_count: u64,
    pub(crate) first_ns: i64,
    pub(crate) last_ns: i64,
}

impl SourceSeries {
    /// The series of a line, without values.
    pub(super) fn new(id: usize, database: &str, policy: &str, line: &Line<'_>) -> Self {
        Self {
            id,
            database: database.to_owned(),
            policy: policy.to_owned(),
            key: series_key(&line.measurement, &line.tags),
            measurement: line.measurement.to_string(),
            tags: line.tags.iter().map(|(key, value)| (key.to_string(), value.to_string())).collect(),
            columns: Vec::new(),
            value_count: 0,
            first_ns: i64::MAX,
            last_ns: i64::MIN,
        }
    }
}

/// The retention policy of a database that is imported.
#[derive(Debug, Default, PartialEq)]
pub(crate) struct SourcePolicy {
    pub(crate) name: String,
    /// If the source gives it. 0 means forever.
    pub(crate) duration_ns: Option<i64>,
    /// Whether a server has said that it is the default. An export does not say that.
    pub(crate) is_known_default: bool,
    /// Whether the database also has points in another policy that is called `autogen`.
    pub(crate) has_separate_autogen: bool,
}

/// What was left out because it is faulty.
#[derive(Default)]
pub(crate) struct ErrorTally {
    pub(crate) count: u64,
    /// Describes the first one.
    pub(crate) first: Option<String>,
}

impl ErrorTally {
    pub(crate) fn add(&mut self, count: usize, describe: impl FnOnce() -> String) {
        self.count += count as u64;
        self.first.get_or_insert_with(describe);
    }
}

#[derive(Default)]
pub(crate) struct Survey {
    pub(crate) series: Vec<SourceSeries>,
    pub(crate) bad_lines: ErrorTally,
    /// The statements in an export that have no effect here.
    pub(crate) skipped_statements: ErrorTally,
    /// By database. Plain line protocol has no entry, and can be imported into any policy.
    pub(crate) policies: BTreeMap<String, SourcePolicy>,
    /// The retention policies that are left out without the user's choice, each after its database.
    pub(crate) other_policies: BTreeSet<(String, String)>,
    /// Tells an export from another one of the same name.
    pub(crate) checksum: u32,
    max_series: usize,
    name_bytes: usize,
}

impl Survey {
    pub(crate) fn new(max_series: usize) -> Self {
        Self { max_series, ..Self::default() }
    }

    /// Returns the index of the series.
    pub(super) fn add_series(&mut self, series: SourceSeries) -> anyhow::Result<usize> {
        ensure!(
            self.series.len() < self.max_series,
            "there are more than {} series, such as {}; select fewer with --measurement, or raise \
             influx.series_per_tenant",
            self.max_series,
            series.key
        );
        self.name_bytes += 3 * (series.key.len() + series.database.len() + series.policy.len());
        self.series.push(series);
        Ok(self.series.len() - 1)
    }

    pub(super) fn add_column(&mut self, series: usize, column: SourceColumn) -> anyhow::Result<()> {
        self.name_bytes += COLUMN_BYTES + 3 * column.field.len();
        ensure!(
            self.name_bytes <= MAX_NAME_BYTES,
            "there are too many fields for one run; select fewer with --measurement"
        );
        self.series[series].columns.push(column);
        Ok(())
    }
}
