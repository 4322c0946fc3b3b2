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
        self.attach(Gateway::builder())
    }

    /// Like [`Self::gateway`], for a gateway that already has other settings.
    pub(crate) fn attach(&self, builder: GatewayBuilder) -> GatewayBuilder {
        builder.env("TIDEGATE_FAULT_SWITCHES", self.0.path().to_str().unwrap())
    }

    /// Makes the gateway wait at a fault point until [`Self::release`].
    pub(crate) fn hold(&self, point: &str) {
        fs::write(self.hold_file(point), "").unwrap();
    }

    /// Like [`Self::hold`], but the gateway first passes the point this often.
    pub(crate) fn hold_after(&self, point: &str, passes: usize) {
        fs::write(self.0.path().join(format!("skip-{point}")), ".".repeat(passes)).unwrap();
        self.hold(point);
    }

    /// Waits until the gateway has arrived at a held point.
    pub(crate) async fn reached(&self, point: &str) {
        eventually(&format!("the gateway reaches {point}"), async || self.is_reached(point).then_some(())).await;
    }

    pub(crate) fn is_reached(&self, point: &str) -> bool {
        fs::metadata(self.hold_file(point)).unwrap().len() > 0
    }

    pub(crate) fn release(&self, point: &str) {
        fs::remove_file(self.hold_file(point)).unwrap();
    }

    /// Waits until a periodic job has passed a point twice, so that a whole run of it lies after this call.
    pub(crate) async fn wait_for_full_run(&self, point: &str) {
        let file = self.0.path().join(format!("count-{point}"));
        fs::write(&file, "").unwrap();
        let passes = || fs::metadata(&file).unwrap().len();
        eventually(&format!("the gateway passes {point} twice"), async || (passes() >= 2).then_some(())).await;
    }

    /// Makes commits fail as on a read-only disk, including one that is held at `before-commit`.
    pub(crate) fn fail_commits(&self) {
        fs::write(self.0.path().join("fail-commits"), "").unwrap();
    }

    pub(crate) fn allow_commits(&self) {
        fs::remove_file(self.0.path().join("fail-commits")).unwrap();
    }

    /// Gives the database's disk a fault: `read-only`, `full`, `failing-flush` or `hanging-flush`. An empty one ends it.
    pub(crate) fn set_disk_fault(&self, fault: &str) {
        fs::write(self.0.path().join("disk-fault"), fault).unwrap();
    }

    fn hold_file(&self, point: &str) -> PathBuf {
        self.0.path().join(format!("hold-{point}"))
    }
}
