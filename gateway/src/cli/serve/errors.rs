//! Collects the errors of independent steps of a start.

use anyhow::anyhow;

#[derive(Default)]
pub(super) struct StartErrors(Vec<anyhow::Error>);

impl StartErrors {
    pub(super) fn add(&mut self, error: anyhow::Error) {
        self.0.push(error);
    }

    /// Returns the value, or records the error.
    pub(super) fn check<T>(&mut self, result: anyhow::Result<T>) -> Option<T> {
        result.map_err(|error| self.add(error)).ok()
    }

    pub(super) fn into_result(mut self) -> anyhow::Result<()> {
        if self.0.len() <= 1 {
            return self.0.pop().map_or(Ok(()), Err);
        }
        let lines: Vec<_> = self.0.iter().map(|error| format!("  {error:#}")).collect();
        Err(anyhow!("cannot start because of these errors:\n{}", lines.join("\n")))
    }
}
