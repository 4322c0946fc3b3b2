//! Restarts the gateway within its process id, so that it needs no service manager to leave the degraded mode.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::os::unix::process::CommandExt as _;
use std::process::Command;

use serde::{Deserialize, Serialize};
use tidegate_base::process::current_process::executable_path;
use tidegate_store::DiskFault;

const VARIABLE: &str = "TIDEGATE_RESTART";

/// What a run passes on to the next one.
#[derive(Default, Serialize, Deserialize)]
pub(super) struct Restart {
    /// The number of recent restarts.
    pub(super) count: u32,
    /// Why the next run must begin in the degraded mode.
    pub(super) fault: Option<DiskFault>,
    /// The bound addresses, as in the ready file.
    pub(super) addresses: BTreeMap<String, SocketAddr>,
}

impl Restart {
    /// The default unless this process has restarted itself.
    pub(super) fn inherited() -> Self {
        let Ok(json) = std::env::var(VARIABLE) else { return Self::default() };
        // Linux has named the process after the link `/proc/self/exe`.
        #[cfg(target_os = "linux")]
        let _ = nix::sys::prctl::set_name(c"tidegate");
        serde_json::from_str(&json).unwrap_or_default()
    }

    /// Gives a listener with port 0 the port that its clients know.
    pub(super) fn keep_port(&self, listener: &str, mut addr: SocketAddr) -> SocketAddr {
        if let Some(bound) = self.addresses.get(listener).filter(|_| addr.port() == 0) {
            addr.set_port(bound.port());
        }
        addr
    }

    /// Replaces this process. Returns only if that fails.
    pub(super) fn exec(&self) -> anyhow::Result<()> {
        let mut arguments = std::env::args_os();
        let mut command = Command::new(executable_path()?);
        command.arg0(arguments.next().unwrap_or_default()).args(arguments);
        let error = command.env(VARIABLE, serde_json::to_string(self)?).exec();
        Err(anyhow::Error::new(error).context("cannot restart the gateway"))
    }
}
