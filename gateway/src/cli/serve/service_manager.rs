//! `sd_notify` support, for systemd or any other service manager that sets `NOTIFY_SOCKET`. Does nothing without one.

use std::time::Duration;

use sd_notify::NotifyState;
use tokio::task::JoinHandle;

use crate::engine::writer::Writer;

/// Each notification extends the startup timeout to this long from now.
const MORE_TIME: u32 = 60_000_000;
const ASK_EVERY: Duration = Duration::from_secs(1);

/// Keeps extending the startup timeout until dropped, because migrating a large database takes minutes.
pub(super) struct Starting(JoinHandle<()>);

impl Starting {
    pub(super) fn begin() -> Self {
        Self(tokio::spawn(async {
            loop {
                tell(&[NotifyState::ExtendTimeoutUsec(MORE_TIME)]);
                tokio::time::sleep(ASK_EVERY).await;
            }
        }))
    }

    /// Reports that the listeners accept connections. `status` appears in `systemctl status`.
    pub(super) fn ready(self, status: &str) {
        drop(self);
        tell(&[NotifyState::Ready, NotifyState::Status(status)]);
    }
}

impl Drop for Starting {
    fn drop(&mut self) {
        self.0.abort();
    }
}

/// Pings the service manager's watchdog, if it is enabled, for as long as the runtime and the writer are responsive.
/// The manager restarts the gateway if the pings stop.
pub(super) async fn say_it_lives(writer: Writer) {
    let Some(patience) = sd_notify::watchdog_enabled().filter(|patience| !patience.is_zero()) else { return };
    loop {
        writer.wait_until_written().await;
        tell(&[NotifyState::Watchdog]);
        tokio::time::sleep(patience / 4).await;
    }
}

/// Reports the start of a reload, with the timestamp that managers need in order to wait for its end.
pub(super) fn reloads() {
    match NotifyState::monotonic_usec_now() {
        Ok(now) => tell(&[NotifyState::Reloading, now]),
        Err(error) => tracing::warn!(%error, "cannot notify the service manager of the reload"),
    }
}

pub(super) fn has_reloaded() {
    tell(&[NotifyState::Ready]);
}

pub(super) fn stops() {
    tell(&[NotifyState::Stopping]);
}

fn tell(news: &[NotifyState<'_>]) {
    if let Err(error) = sd_notify::notify(news) {
        tracing::warn!(%error, "cannot notify the service manager");
    }
}
