//! The task of an input with `connect`: starts its driver, connects, and repeats both after failures.
//!
//! Much equipment closes connections that are idle or old. So the end of a connection that has given messages is no
//! outage: the task reconnects, shows no error, and leaves the devices online. The same holds for further connections
//! while the driver has nothing to ask.

use std::future::pending;
use std::time::Duration;

use tidegate_base::net::backoff::ExponentialBackoff;
use tidegate_plugin::{PluginFault, PluginInstance};
use tokio::time::{Instant, sleep, timeout};

use super::address::ConnectAddress;
use super::offline::mark_devices_offline;
use super::session::{RunningDriver, SessionEnd};
use crate::sources::kind::ReaderContext;

const MIN_RETRY_DELAY: Duration = Duration::from_secs(1);
const BACKOFF: ExponentialBackoff = ExponentialBackoff::new(MIN_RETRY_DELAY, Duration::from_secs(30));
/// A driver that has run this long is restarted with the shortest delay again.
const STABLE_AFTER: Duration = Duration::from_secs(60);
/// How long a slow decoder or disk may hold up the next attempt.
const MARK_OFFLINE_TIMEOUT: Duration = Duration::from_secs(5);

/// Runs until `reader.stop` is cancelled.
pub(super) async fn run(address: ConnectAddress, reader: ReaderContext) {
    let link = &reader.queue.driver;
    let mut plugins = link.plugin.subscribe();
    while !reader.stop.is_cancelled() {
        let Some(plugin) = plugins.borrow_and_update().clone() else { return };
        reader.queue.set_connection_error(None);
        // They could not be replayed with the new settings.
        link.clear_frames();
        link.status.lock().problems.clear();
        let mut supervisor = DriverSupervisor { address: &address, reader: &reader, are_devices_offline: false };
        tokio::select! {
            biased;
            () = reader.stop.cancelled() => {}
            _ = plugins.changed() => {}
            () = supervisor.run(&plugin) => {}
        }
        link.queries.fail_started("the input was changed or stopped");
    }
}

struct DriverSupervisor<'a> {
    address: &'a ConnectAddress,
    reader: &'a ReaderContext,
    /// Whether the devices have been marked offline since the driver's last message.
    are_devices_offline: bool,
}

impl DriverSupervisor<'_> {
    /// Never returns. Dropping the future closes the connection.
    async fn run(&mut self, plugin: &PluginInstance) {
        let ReaderContext { context, queue, .. } = self.reader;
        let mut backoff = BACKOFF;
        loop {
            let started = Instant::now();
            let fault = match context.app.plugins.start_driver(plugin).await {
                Ok(instance) => self.connect_until_fault(RunningDriver::new(instance, queue)).await,
                Err(fault) => fault,
            };
            if matches!(fault, PluginFault::Loading | PluginFault::Stopped) {
                return pending().await;
            }
            if started.elapsed() >= STABLE_AFTER {
                backoff.reset();
            }
            queue.driver.status.lock().restarts += 1;
            self.back_off(format!("the driver has stopped, and is restarted: {fault}"), &mut backoff).await;
        }
    }

    async fn connect_until_fault(&mut self, mut driver: RunningDriver<'_>) -> PluginFault {
        let mut backoff = BACKOFF;
        loop {
            let (end, has_messages) = driver.connect_and_serve(self.address).await;
            self.are_devices_offline &= !has_messages;
            match end {
                SessionEnd::Fault(fault) => return fault,
                SessionEnd::Closed(reason) => {
                    self.reader.queue.driver.queries.fail_started(&reason);
                    backoff.reset();
                    sleep(MIN_RETRY_DELAY).await;
                }
                SessionEnd::Outage(reason) => self.back_off(reason, &mut backoff).await,
            }
        }
    }

    /// Shows an outage, and waits for the next attempt.
    async fn back_off(&mut self, reason: String, backoff: &mut ExponentialBackoff) {
        let ReaderContext { context, queue, .. } = self.reader;
        queue.driver.queries.fail_all(&reason);
        queue.set_connection_error(Some(reason));
        queue.driver.status.lock().problems.clear();
        if !self.are_devices_offline {
            // After a failure, which the writer logs, this is repeated with the next attempt.
            let marked = timeout(MARK_OFFLINE_TIMEOUT, mark_devices_offline(context, queue)).await;
            self.are_devices_offline = matches!(marked, Ok(Ok(())));
        }
        sleep(MIN_RETRY_DELAY).await;
        // An operator who has just fixed the cable should not have to wait for the backoff.
        let _ = timeout(backoff.delay() - MIN_RETRY_DELAY, queue.driver.queries.wait_for_new()).await;
        backoff.grow();
    }
}
