//! The task of an input with `connect`: starts its driver, connects, and repeats both after failures.
//!
//! Much equipment closes connections that are idle or old. So the end of a connection that has given messages is no
//! outage: the task reconnects, shows no error, and leaves the devices online. The same holds for further connections
//! while the driver has nothing to ask.
//!
//! To its driver, a disabled input is in an outage. So rules learn that the values are unavailable.

use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use tidegate_base::net::backoff::ExponentialBackoff;
use tidegate_plugin::PluginFault;
use tokio::time::{Instant, sleep, timeout};

use super::address::ConnectAddress;
use super::offline::mark_devices_offline;
use super::session::{RunningDriver, SessionEnd};
use crate::driver::host::InputDriverHost;
use crate::driver::identity;
use crate::driver::memory::DriverMemory;
use crate::sources::kind::ReaderContext;

const MIN_RETRY_DELAY: Duration = Duration::from_secs(1);
const BACKOFF: ExponentialBackoff = ExponentialBackoff::new(MIN_RETRY_DELAY, Duration::from_secs(30));
/// A driver that has run this long is restarted with the shortest delay again.
const STABLE_AFTER: Duration = Duration::from_secs(60);
/// How long a slow decoder or disk may hold up the next attempt.
const MARK_OFFLINE_TIMEOUT: Duration = Duration::from_secs(5);

/// Runs until `reader.stop` is cancelled.
pub(super) async fn run(address: ConnectAddress, reader: ReaderContext) {
    let memory = DriverMemory::default();
    let saving = memory.keep_saving(&reader.context.app, &reader.queue, &reader.stop);
    tokio::join!(run_each_setup(&address, &reader, &memory), saving);
}

async fn run_each_setup(address: &ConnectAddress, reader: &ReaderContext, memory: &DriverMemory) {
    let link = &reader.queue.driver;
    let mut setups = link.setup.subscribe();
    while !reader.stop.is_cancelled() {
        let Some(setup) = setups.borrow_and_update().clone() else { return };
        let host = Arc::new(InputDriverHost::new(reader.queue.clone(), setup, memory.clone()));
        reader.queue.set_connection_error(None);
        // They could not be replayed with the new settings.
        link.clear_frames(host.secret_filter.clone());
        link.status.lock().problems.clear();
        let mut supervisor = DriverSupervisor { address, reader, host, are_devices_offline: false };
        tokio::select! {
            biased;
            () = reader.stop.cancelled() => {}
            _ = setups.changed() => {}
            () = supervisor.run() => {}
        }
        link.queries.fail_started("the input was changed or stopped");
    }
}

struct DriverSupervisor<'a> {
    address: &'a ConnectAddress,
    reader: &'a ReaderContext,
    host: Arc<InputDriverHost>,
    /// Whether the devices have been marked offline since the driver's last message.
    are_devices_offline: bool,
}

impl DriverSupervisor<'_> {
    /// Never returns. Dropping the future closes the connection.
    async fn run(&mut self) {
        let ReaderContext { context, queue, .. } = self.reader;
        let mut backoff = BACKOFF;
        loop {
            let started = Instant::now();
            let fault = match context.app.plugins.start_driver(&self.host.setup.plugin).await {
                Ok(instance) => {
                    let instance = instance.with_host(self.host.clone());
                    let next_commit = context.app.writer.deferred_commit_at();
                    let origin = queue.budget.driver_clock.origin(Instant::now(), next_commit);
                    self.connect_until_fault(RunningDriver::new(instance, queue, origin)).await
                }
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
            let (end, has_messages) = match self.prepare_connection().await {
                Ok(()) => driver.connect_and_serve(self.address).await,
                Err(reason) => (driver.start_outage(reason).await.unwrap_or_else(SessionEnd::Fault), false),
            };
            self.are_devices_offline &= !has_messages;
            match end {
                SessionEnd::Fault(fault) => return fault,
                SessionEnd::Closed(reason) if !self.host.is_delayed() => {
                    self.reader.queue.driver.queries.fail_started(&reason);
                    backoff.reset();
                    sleep(MIN_RETRY_DELAY).await;
                }
                SessionEnd::Closed(reason) | SessionEnd::Outage(reason) => self.back_off(reason, &mut backoff).await,
                SessionEnd::Reconnect => self.back_off("the driver keeps reconnecting".to_owned(), &mut backoff).await,
            }
        }
    }

    /// Loads the input's memory and key if the driver needs them. Fails if the driver must not connect now.
    async fn prepare_connection(&self) -> Result<(), String> {
        let ReaderContext { context, queue, .. } = self.reader;
        let host = &self.host;
        if host.setup.plugin.plugin().imports_interface("connection") {
            let loaded = host.memory.load(&context.app, queue).await;
            loaded.map_err(|error| format!("the driver's stored state is unavailable: {error}"))?;
        }
        if host.identity.get().is_none() && host.setup.plugin.plugin().imports_interface("cryptography") {
            let loaded = identity::load_or_create(&context.app, queue).await;
            let loaded = loaded.map_err(|error| format!("the input's key is unavailable: {error}"))?;
            host.identity.get_or_init(|| loaded);
        }
        if !host.setup.is_enabled {
            return Err("the input is disabled".to_owned());
        }
        if host.is_delayed() {
            // The refusal that has caused the delay.
            return Err(queue.inspect(|state| state.statistics.connection_error.clone()).unwrap_or_default());
        }
        Ok(())
    }

    /// Shows an outage, and waits for the next attempt.
    async fn back_off(&mut self, reason: String, backoff: &mut ExponentialBackoff) {
        let ReaderContext { context, queue, .. } = self.reader;
        queue.driver.queries.fail_all(&reason);
        queue.set_connection_error(self.host.setup.is_enabled.then_some(reason));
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
