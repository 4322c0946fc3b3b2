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
use crate::policy::{DatabaseChange, duration_warning};
use crate::response::ResponseWriter;
use crate::storage::{Result, Storage};
use crate::syntax::ast::Statement;

pub(crate) fn run(
    statement: &Statement,
    options: &QueryOptions,
    storage: &dyn Storage,
    out: &mut ResponseWriter<'_>,
    warnings: &mut Vec<String>,
) -> Result<()> {
    storage.check()?;
    let budget = Budget::new(storage, options.limits);
    match statement {
        Statement::Select(select) => select::run(select, options, &budget, out),
        Statement::Show(show) => show::run(show, options, &budget, out, warnings),
        Statement::ShowDatabases => show::databases(storage, out),
        Statement::Change(change) => change_database(change, storage, warnings),
    }
}

fn change_database(change: &DatabaseChange, storage: &dyn Storage, warnings: &mut Vec<String>) -> Result<()> {
    let before = storage.policy_names(&change.database);
    storage.change_database(change)?;
    warnings.extend(change.duration_ns.and_then(|duration_ns| duration_warning(duration_ns, storage.retention_days())));
    // After `DROP`, only the earlier names explain why the points are still there.
    let after = storage.policy_names(&change.database);
    let names = [after, before].into_iter().flatten().find(|names| names.contains(&change.policy));
    warnings.extend(names.and_then(|names| names.warning()));
    Ok(())
}
