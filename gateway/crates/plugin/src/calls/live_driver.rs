//! The instance of a driver that talks to the equipment of one input.
//!
//! Its state is in its memory, and a new instance in the middle of a dialogue could take an answer for that of another
//! request. So it bypasses the cache of instances, retries and quarantine: the input owns it, lends it to a worker
//! thread for each call, and learns of its end through a fault.
//!
//! A driver chooses how often it is called, so the time limit of a call does not protect the other plugins on its
//! thread. While it is slow, or needs more than its share of the CPU, it runs on the workers for slow uses.

use std::slice;
use std::sync::Arc;
use std::time::{Duration, Instant};

use tidegate_base::clock::Clock;

use super::caller::PluginCaller;
use super::driver;
use super::driver::{DriverEvent, DriverStep, WaitingCommand};
use crate::sandbox::cpu_time::CpuStopwatch;
use crate::sandbox::guest::LiveInstance;
use crate::workers::thread::{JobKind, Worker};
use crate::{DriverHost, LogLine, PluginFault, PluginInstance, Plugins};

/// A driver may use one part in this many of a shared worker's time.
const CPU_SHARE_DIVISOR: u32 = 10;
/// The time over which that share is averaged.
const CPU_SHARE_PERIOD: Duration = Duration::from_secs(1);

/// A running driver. Dropping it frees the instance.
pub struct LiveDriver {
    plugins: Plugins,
    instance: PluginInstance,
    /// `None` during a call, and for good if the call fails or is cancelled.
    live: Option<Box<LiveInstance>>,
    cpu_share: CpuShare,
    is_serial: bool,
    log: Vec<LogLine>,
}

impl Plugins {
    /// Creates a live instance that nobody else uses. The instance must be a driver.
    ///
    /// # Errors
    /// If the plugin is not loaded, fails on its settings, or the gateway is stopping.
    pub async fn start_driver(&self, instance: &PluginInstance) -> Result<LiveDriver, PluginFault> {
        if let Some(fault) = instance.plugin().load_fault() {
            return Err(fault.clone());
        }
        let live = self.0.pool.run_on_own_worker(instance, |Worker { caller, .. }, instance| {
            instance.0.usage.record_instantiation();
            let live = caller.instantiate(instance, caller.limits.configure_timeout());
            let live = live.and_then(|mut live| settle_memory(&mut live).map(|()| live));
            live.map(Box::new).inspect_err(|fault| report_fault(caller, instance, fault))
        });
        let live = Some(live.await??);
        let cpu_share = CpuShare { used_until: Instant::now() };
        Ok(LiveDriver {
            plugins: self.clone(),
            instance: instance.clone(),
            live,
            cpu_share,
            is_serial: false,
            log: Vec::new(),
        })
    }
}

impl LiveDriver {
    /// Gives the driver the address, the key and the secrets of an input.
    #[must_use]
    pub fn with_host(mut self, host: Arc<dyn DriverHost>) -> Self {
        if let Some(live) = &mut self.live {
            live.store.data_mut().driver.host = Some(host);
        }
        self
    }

    /// Passes one event to the driver. See `handle` in `wit/plugin.wit`.
    ///
    /// # Errors
    /// Any fault ends the instance, as does dropping the future. All later calls then fail.
    pub async fn handle(
        &mut self,
        event: DriverEvent,
        elapsed_ms: u64,
        commands: Vec<WaitingCommand>,
    ) -> Result<DriverStep, PluginFault> {
        let mut live = self.live.take().ok_or_else(|| PluginFault::Unavailable("its instance has ended".into()))?;
        if let DriverEvent::Opened { baud } = event {
            self.is_serial = baud.is_some();
        }
        // Neither a command nor the timing of a serial line should wait for the polls of other drivers.
        let kind = if self.is_serial || !commands.is_empty() { JobKind::Ordinary } else { JobKind::Poll };
        let call = move |Worker { caller, .. }: &mut Worker, instance: &PluginInstance| {
            let stopwatch = CpuStopwatch::start_cached();
            live.begin_call(stopwatch, caller.limits.call_timeout());
            live.store.data_mut().set_clock(|| Clock::system().now_ms());
            let step = driver::handle(&mut live, &event, elapsed_ms, &commands);
            live.store.data_mut().limiter.stop_meter();
            let step = settle_memory(&mut live).and(step);
            let host = live.store.data_mut();
            host.flush_wasi_output(step.is_err());
            if let Err(fault) = &step {
                host.log_fault(fault, None);
            }
            let now = Instant::now();
            let cpu_time = stopwatch.stop(now);
            instance.plugin_use().pace.record(cpu_time, 1, now);
            (live, step.inspect_err(|fault| report_fault(caller, instance, fault)), cpu_time)
        };
        let is_isolated = self.cpu_share.is_exceeded(Instant::now());
        let (mut live, step, cpu_time) =
            self.plugins.0.pool.run_on_worker(&self.instance, is_isolated, kind, call).await?;
        self.record_usage(cpu_time, live.memory_bytes());
        self.log = live.take_log();
        self.live = step.is_ok().then_some(live);
        step
    }

    /// The lines that the driver logged during its last call.
    #[must_use]
    pub fn log(&self) -> &[LogLine] {
        &self.log
    }

    /// Whether the driver said during its last call that it could not verify this command.
    #[must_use]
    pub fn is_unconfirmed(&self, id: u64) -> bool {
        self.live.as_ref().is_some_and(|live| live.store.data().control.unconfirmed.contains(&id))
    }

    /// Whether the driver asked during its last call for a second connection.
    #[must_use]
    pub fn wants_reconnect(&self) -> bool {
        self.live.as_ref().is_some_and(|live| live.store.data().driver.call.wants_reconnect)
    }

    fn record_usage(&mut self, cpu_time: Duration, memory_bytes: usize) {
        self.cpu_share.charge(cpu_time, Instant::now());
        let key = &self.instance.0;
        key.usage.record_call();
        key.usage.record_memory(memory_bytes);
        key.usage.record_cpu_time(cpu_time);
        key.plugin_use.counters.record_cpu_time(cpu_time);
    }
}

/// Fails if the driver has grown so much that it must give way to other plugins.
fn settle_memory(live: &mut LiveInstance) -> Result<(), PluginFault> {
    if live.charge_mut().settle_driver() { Ok(()) } else { Err(PluginFault::Memory) }
}

fn report_fault(caller: &PluginCaller, instance: &PluginInstance, fault: &PluginFault) {
    instance.mark_slow_if_over_limits(fault, slice::from_ref(instance.plugin_use()));
    instance.plugin_use().record_fault(fault);
    caller.report_fault(instance, fault);
}

/// A leaky bucket of CPU time.
struct CpuShare {
    /// The driver has used up its share of the time until then.
    used_until: Instant,
}

impl CpuShare {
    fn charge(&mut self, cpu_time: Duration, now: Instant) {
        let used_until = self.used_until.max(now) + cpu_time * CPU_SHARE_DIVISOR;
        // A driver that has calmed down should not pay for hours.
        self.used_until = used_until.min(now + 2 * CPU_SHARE_PERIOD);
    }

    fn is_exceeded(&self, now: Instant) -> bool {
        self.used_until > now + CPU_SHARE_PERIOD
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_lasting_load_exceeds_the_cpu_share() {
        for (cpu_ms, calls, is_exceeded) in [(9, 1000, false), (45, 2, false), (45, 4, true), (12, 1000, true)] {
            let mut now = Instant::now();
            let mut share = CpuShare { used_until: now };
            for _ in 0..calls {
                now += Duration::from_millis(100);
                share.charge(Duration::from_millis(cpu_ms), now);
            }
            assert_eq!(share.is_exceeded(now), is_exceeded, "{calls} calls of {cpu_ms} ms");
            assert!(!share.is_exceeded(now + CPU_SHARE_PERIOD));
        }
    }
}
