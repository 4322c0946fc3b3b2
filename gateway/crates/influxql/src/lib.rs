//! InfluxQL, as InfluxDB 1.6 answers it, over any [`Storage`].
//!
//! ```text
//! text ─▶ syntax ─▶ plan ─▶ executor ─▶ response
//! ```
//!
//! Everything here is synchronous, so call it on a thread that may block.
//!
//! # Invariants
//!
//! - What is not supported is refused by name, with another way to do the job.
//!   `docs/compatibility/influxdb/influxql.md` lists the differences.
//! - Only nesting causes recursion, and the parser limits it.
//! - Every buffer that grows with the data counts against the statement's memory limit.

mod budget;
mod executor;
mod options;
mod plan;
mod policy;
mod quoting;
mod response;
mod storage;
mod syntax;
#[cfg(test)]
mod tests;
mod value;

use std::io;

pub use jiff::tz::TimeZone;

pub use self::options::{Epoch, QueryLimits, QueryOptions, ResponseFormat};
pub use self::policy::{AUTOGEN, ChangeKind, DatabaseChange, PolicyNames, duration_warning};
pub use self::quoting::quote;
use self::response::ResponseWriter;
use self::storage::bail;
pub use self::storage::{
    Block, BlockCursor, Column, Direction, FieldKey, FieldSummary, FieldType, PointBlock, QueryError, ScanRequest,
    SeriesKey, Storage, SummaryBlock,
};
use self::syntax::ast::Statement;
pub use self::syntax::lexer::duration as parse_duration;
pub use self::syntax::unsupported::FLUX_REFUSAL;

/// The maximum length of a query together with its parameters.
pub const MAX_QUERY_BYTES: usize = 256 << 10;

/// The statements of one request.
#[derive(Debug)]
pub struct Query {
    statements: Vec<Statement>,
}

impl Query {
    /// Whether there is a `SELECT` or a `SHOW`.
    #[must_use]
    pub fn reads_data(&self) -> bool {
        self.changes().count() < self.statements.len()
    }

    /// The statements that create a database or change its retention policy.
    pub fn changes(&self) -> impl Iterator<Item = &DatabaseChange> {
        self.statements.iter().filter_map(|statement| match statement {
            Statement::Change(change) => Some(change),
            _ => None,
        })
    }
}

/// Fails as [`parse`] does for a query that is too long, but takes no time.
pub fn check_length(text: &str, params: Option<&str>) -> Result<(), QueryError> {
    if text.len() + params.map_or(0, str::len) > MAX_QUERY_BYTES {
        bail!("error parsing query: it is longer than {MAX_QUERY_BYTES} bytes; split it");
    }
    Ok(())
}

/// Parses a query. `params` is a JSON object with the values of `$name`. An error is meant for a 400 response.
pub fn parse(text: &str, params: Option<&str>) -> Result<Query, QueryError> {
    check_length(text, params)?;
    let params = params.unwrap_or_default();
    let parameters = match serde_json::from_str::<Option<_>>(params) {
        Err(error) if !params.is_empty() => bail!("error parsing query parameters: {error}"),
        parameters => parameters.ok().flatten().unwrap_or_default(),
    };
    match syntax::parse_statements(text, &parameters) {
        Ok(statements) => Ok(Query { statements }),
        Err(error) => bail!("error parsing query: {error}"),
    }
}

/// Writes the body of a 200 response, in large pieces. The error of a statement is part of the body, and keeps the
/// following statements from running. This function fails only if `out` does.
pub fn execute(
    query: &Query,
    options: &QueryOptions,
    storage: &dyn Storage,
    out: &mut dyn io::Write,
) -> io::Result<()> {
    let mut writer = ResponseWriter::new(options, out);
    let mut error = None;
    for statement in &query.statements {
        writer.start_statement();
        let mut warnings = Vec::new();
        error = match error {
            None => executor::run(statement, options, storage, &mut writer, &mut warnings).err(),
            Some(_) => Some(QueryError("not executed".to_owned())),
        };
        warnings.extend(storage.take_warnings());
        writer.end_statement(&warnings, error.as_ref())?;
    }
    writer.finish()
}
