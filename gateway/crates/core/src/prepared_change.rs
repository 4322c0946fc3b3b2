//! The life cycle that lets changes of different items share one commit.
//!
//! ```text
//! prepare: pass the gate, load plugins ─▶ pause ─▶ commit the rows ─▶ finish: activate the change, or drop it
//! ```
//!
//! Device settings and inputs decide what rules read, so a site file commits them together with its rules.

use futures_util::future::BoxFuture;
use tidegate_engine::tables::PreparedTables;
use tidegate_engine::writer::Change;

use crate::App;
use crate::error::ApiError;

/// A change of the set-up that has passed the gate.
pub trait PreparedChange: Send {
    /// Stops the work that must not run between the commit and [`PreparedChange::finish`]. Even after an error, `finish`
    /// must follow.
    fn pause(&mut self) -> BoxFuture<'_, Result<(), ApiError>> {
        Box::pin(async { Ok(()) })
    }

    /// Returns the rows for the task's next commit, and describes them to the audit log.
    fn audit_and_build_rows(&self) -> Change;

    /// Activates the change in memory if it is committed. The lock of the rules may be held, so this cannot wait.
    fn finish(&mut self, is_committed: bool);
}

/// Commits and activates a change. The future must run to completion.
pub fn commit<'a>(app: &'a App, change: &'a mut dyn PreparedChange) -> BoxFuture<'a, Result<(), ApiError>> {
    Box::pin(async move {
        let committed = async {
            change.pause().await?;
            let rows = change.audit_and_build_rows();
            if !rows.statements.is_empty() {
                app.writer.commit(rows).await?;
            }
            Ok(())
        };
        let result = committed.await;
        change.finish(result.is_ok());
        result
    })
}

/// Several changes, which are committed together.
impl<const N: usize> PreparedChange for [&mut dyn PreparedChange; N] {
    fn pause(&mut self) -> BoxFuture<'_, Result<(), ApiError>> {
        Box::pin(async move {
            for part in self {
                part.pause().await?;
            }
            Ok(())
        })
    }

    fn audit_and_build_rows(&self) -> Change {
        let mut rows = Change::default();
        for part in self {
            rows.join_rows(part.audit_and_build_rows());
        }
        rows
    }

    fn finish(&mut self, is_committed: bool) {
        for part in self {
            part.finish(is_committed);
        }
    }
}

impl PreparedChange for PreparedTables<'_> {
    fn audit_and_build_rows(&self) -> Change {
        PreparedTables::audit_and_build_rows(self)
    }

    fn finish(&mut self, is_committed: bool) {
        if is_committed {
            self.activation()();
        }
    }
}
