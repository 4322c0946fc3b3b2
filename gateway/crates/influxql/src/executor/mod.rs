//! Runs statements. A `SELECT` produces one series of its result after another, each through this pipeline:
//!
//! ```text
//!            ┌─▶ fold ───────────────┬─▶ fill ─┐
//! readers ───┤           ┌─▶ collect ┘         ├─▶ transforms ─▶ limit ─▶ join by time ─▶ formulas
//!            └─▶ merge ──┴─▶ integral ─────────┘
//! ```
//!
//! A statement without functions goes from the merge to the limit. A series of a subquery's result is read like a
//! stored series.

mod functions;
mod groups;
mod merge;
mod reader;
mod rows;
mod select;
mod show;

use crate::budget::Budget;
use crate::options::QueryOptions;
use crate::response::ResponseWriter;
use crate::storage::{Result, Storage};
use crate::syntax::ast::Statement;

pub(crate) fn run(
    statement: &Statement,
    options: &QueryOptions,
    storage: &dyn Storage,
    out: &mut ResponseWriter<'_>,
) -> Result<()> {
    storage.check()?;
    let budget = Budget::new(storage, options.limits);
    match statement {
        Statement::Select(select) => select::run(select, options, &budget, out),
        Statement::Show(show) => show::run(show, options, &budget, out),
        Statement::ShowDatabases => show::databases(storage, out),
        Statement::CreateDatabase(name) => storage.create_database(name),
    }
}
