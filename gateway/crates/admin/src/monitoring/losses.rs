//! What the gateway has given up in order to keep running. Each loss stays a problem until a person acknowledges it.
//!
//! The losses are lines in a file, because they concern the database and must be recorded before it is replaced.

use std::path::{Path, PathBuf};
use std::{fs, io};

use axum::extract::State;
use hyper::StatusCode;
use parking_lot::Mutex;
use serde_json::json;
use tidegate_base::process::data_dir::{UNSEEN_LOSSES_FILE, write_private_file};
use tidegate_base::text::text_encoding::read_small_text;
use tidegate_core::error::ApiError;
use tidegate_engine::audit;
use tidegate_engine::writer::WriteError;
use tidegate_server::access::Role;
use tidegate_server::http::openapi::Operation;
use tidegate_server::http::route_access::Access;
use tidegate_server::http::routes::HttpRoute;

use crate::{AdminRoute, AdminStateExtractor};

/// The path that acknowledges the losses.
pub const LOSSES_PATH: &str = "/tidegate/v1/losses";
/// Older losses are only in the log.
const MAX_LOSSES: usize = 20;

/// The losses that nobody has acknowledged, oldest first.
pub struct UnacknowledgedLosses {
    file: PathBuf,
    lines: Mutex<Vec<String>>,
}

impl UnacknowledgedLosses {
    /// Reads the losses of earlier runs.
    #[must_use]
    pub fn load(data_dir: &Path) -> Self {
        let file = data_dir.join(UNSEEN_LOSSES_FILE);
        let text = match read_small_text(&file) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => String::new(),
            text => text.unwrap_or_else(|error| format!("{UNSEEN_LOSSES_FILE} is unreadable: {error}")),
        };
        Self { file, lines: Mutex::new(text.lines().map(str::to_owned).collect()) }
    }

    /// Logs and records a loss, which is one line. It blocks.
    pub fn add(&self, loss: String) {
        tracing::error!("{loss}");
        let mut lines = self.lines.lock();
        lines.retain(|earlier| *earlier != loss);
        lines.push(loss);
        let excess = lines.len().saturating_sub(MAX_LOSSES);
        lines.drain(..excess);
        if let Err(error) = write_private_file(&self.file, (lines.join("\n") + "\n").as_bytes()) {
            tracing::warn!(%error, "cannot write {UNSEEN_LOSSES_FILE}, so the next start will not show this loss");
        }
    }

    pub(crate) fn list(&self) -> Vec<String> {
        self.lines.lock().clone()
    }

    fn acknowledge(&self) -> io::Result<Vec<String>> {
        let mut lines = self.lines.lock();
        match fs::remove_file(&self.file) {
            Err(error) if error.kind() != io::ErrorKind::NotFound && !lines.is_empty() => Err(error),
            _ => Ok(std::mem::take(&mut lines)),
        }
    }
}

pub(crate) fn routes() -> Vec<AdminRoute> {
    vec![HttpRoute::new(LOSSES_PATH).delete(Access::Role(Role::TidegateOperator), acknowledge, describe_acknowledge)]
}

fn describe_acknowledge() -> Operation {
    Operation::new("Operation of the gateway", "Acknowledge the losses in the status")
        .description("Ends the `lost` problems that report a recovered database or a replaced key.")
        .empty_response(204, "The losses are no longer problems.")
}

async fn acknowledge(State(app): AdminStateExtractor) -> Result<StatusCode, ApiError> {
    let losses = app.losses.acknowledge().map_err(|_| WriteError::Unwritable)?;
    audit::action("acknowledge", "losses", "all", || json!({"losses": losses}));
    Ok(StatusCode::NO_CONTENT)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use super::*;

    #[test]
    fn the_newest_losses_last_until_they_are_acknowledged() {
        let dir = tempfile::tempdir().unwrap();
        for number in (0..=MAX_LOSSES).chain([MAX_LOSSES]) {
            UnacknowledgedLosses::load(dir.path()).add(number.to_string());
        }
        let expected: Vec<_> = (1..=MAX_LOSSES).map(|number| number.to_string()).collect();
        assert_eq!(UnacknowledgedLosses::load(dir.path()).acknowledge().unwrap(), expected);
        assert_eq!(UnacknowledgedLosses::load(dir.path()).list(), [""; 0]);
    }
}
