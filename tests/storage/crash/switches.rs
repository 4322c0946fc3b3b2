//! Switches faults on and off in a running gateway. Only debug builds react.

use std::fs;
use std::path::PathBuf;

use tempfile::TempDir;

use crate::harness::{Gateway, GatewayBuilder, eventually};

/// The fault switches of one gateway. They keep their positions when it restarts.
pub(crate) struct FaultSwitches(TempDir);

impl FaultSwitches {
    pub(crate) fn new() -> Self {
        Self(tempfile::tempdir().unwrap())
    }

    /// A gateway that obeys these switches.
    pub(crate) fn gateway(&self) -> GatewayBuilder {
        Gateway::builder().env("TIDEGATE_FAULT_SWITCHES", self.0.path().to_str().unwrap())
    }

    /// Makes the gateway wait at a fault point until [`Self::release`].
    pub(crate) fn hold(&self, point: &str) {
        fs::write(self.hold_file(point), "").unwrap();
    }

    /// Waits until the gateway has arrived at a held point.
    pub(crate) async fn reached(&self, point: &str) {
        let is_reached = || fs::metadata(self.hold_file(point)).unwrap().len() > 0;
        eventually(&format!("the gateway reaches {point}"), async || is_reached().then_some(())).await;
    }

    pub(crate) fn release(&self, point: &str) {
        fs::remove_file(self.hold_file(point)).unwrap();
    }

    /// Makes commits fail as on a read-only disk, including one that is held at `before-commit`.
    pub(crate) fn fail_commits(&self) {
        fs::write(self.0.path().join("fail-commits"), "").unwrap();
    }

    pub(crate) fn allow_commits(&self) {
        fs::remove_file(self.0.path().join("fail-commits")).unwrap();
    }

    fn hold_file(&self, point: &str) -> PathBuf {
        self.0.path().join(format!("hold-{point}"))
    }
}
