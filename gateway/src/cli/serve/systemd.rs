//! `sd_notify` support, for systemd or any other service manager that sets `NOTIFY_SOCKET`. Does nothing without one.

use std::time::Duration;

use sd_notify::NotifyState;
use tidegate_engine::writer::Writer;
use tokio::task::JoinHandle;

/// Each notification extends the startup timeout to this long from now.
const STARTUP_EXTENSION_MICROS: u32 = 60_000_000;
const EXTEND_INTERVAL: Duration = Duration::from_secs(1);

/// Keeps extending the startup timeout until dropped, because migrating a large database takes minutes.
pub(super) struct StartupGuard(JoinHandle<()>);

impl StartupGuard {
    /// The watchdog is already running if the gateway has restarted itself.
    pub(super) fn begin(is_restart: bool) -> Self {
        Self(tokio::spawn(async move {
            loop {
                notify(&[NotifyState::ExtendTimeoutUsec(STARTUP_EXTENSION_MICROS)]);
                if is_restart {
                    notify(&[NotifyState::Watchdog]);
                }
                tokio::time::sleep(EXTEND_INTERVAL).await;
            }
        }))
    }

    /// Reports that the listeners accept connections. `status` appears in `systemctl status`.
    pub(super) fn notify_ready(self, status: &str) {
        drop(self);
        notify(&[NotifyState::Ready, NotifyState::Status(status)]);
    }
}

impl Drop for StartupGuard {
    fn drop(&mut self) {
        self.0.abort();
    }
}

/// Pings the service manager's watchdog, if it is enabled, for as long as the runtime and the writer are responsive.
/// The manager restarts the gateway if the pings stop.
pub(super) async fn run_watchdog(writer: Writer) {
    let Some(watchdog_timeout) = sd_notify::watchdog_enabled().filter(|watchdog_timeout| !watchdog_timeout.is_zero())
    else {
        return;
    };
    loop {
        writer.wait_until_written().await;
        notify(&[NotifyState::Watchdog]);
        tokio::time::sleep(watchdog_timeout / 4).await;
    }
}

/// Reports the start of a reload, with the timestamp that managers need in order to wait for its end.
pub(super) fn notify_reloading() {
    match NotifyState::monotonic_usec_now() {
        Ok(now) => notify(&[NotifyState::Reloading, now]),
        Err(error) => tracing::warn!(%error, "cannot notify the service manager of the reload"),
    }
}

pub(super) fn notify_reloaded() {
    notify(&[NotifyState::Ready]);
}

pub(super) fn notify_stopping() {
    notify(&[NotifyState::Stopping]);
}

fn notify(states: &[NotifyState<'_>]) {
    if let Err(error) = sd_notify::notify(states) {
        tracing::warn!(%error, "cannot notify the service manager");
    }
}
