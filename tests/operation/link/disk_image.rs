//! Copies of a gateway's data directory, as from an SD card.

use std::fs;
use std::path::Path;
use std::process::Command;

use tempfile::TempDir;

use crate::harness::Gateway;

pub(crate) struct DiskImage(TempDir);

impl DiskImage {
    /// The gateway must be stopped.
    pub(crate) fn take(gateway: &Gateway) -> Self {
        let image = tempfile::tempdir().unwrap();
        copy(&gateway.data_dir(), &image.path().join("data"));
        Self(image)
    }

    /// Stops the gateway for the copy, and starts it again.
    pub(crate) async fn take_during_restart(gateway: &mut Gateway) -> Self {
        gateway.stop().await;
        let image = Self::take(gateway);
        gateway.start_process().await;
        image
    }

    /// Kills the gateway, and replaces its data.
    pub(crate) fn write_to(&self, gateway: &mut Gateway) {
        gateway.kill9();
        fs::remove_dir_all(gateway.data_dir()).unwrap();
        copy(&self.0.path().join("data"), &gateway.data_dir());
    }

    pub(crate) async fn restore(&self, gateway: &mut Gateway) {
        self.write_to(gateway);
        gateway.start_process().await;
    }
}

fn copy(from: &Path, to: &Path) {
    assert!(Command::new("cp").arg("-a").arg(from).arg(to).status().unwrap().success());
}
