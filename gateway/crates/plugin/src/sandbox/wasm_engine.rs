//! The wasmtime engine that all plugins share, and the epoch ticker that enforces their deadlines.

use std::env::consts::ARCH;
use std::num::NonZeroUsize;
use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicUsize};
use std::thread::{self, JoinHandle, Thread};
use std::time::Duration;

use parking_lot::Mutex;
use tidegate_base::config::PluginEngine;
use tidegate_base::process::supervisor::supervised_thread;
use wasmtime::{Config, Engine, EngineWeak};

use crate::{PluginError, PluginLimits};

/// The resolution of deadlines.
const TICK: Duration = Duration::from_millis(5);
/// The address space reserved for each plugin memory on 64-bit ARM. Many ARM kernels give a process 512 GiB, which
/// wasmtime's default of 4 GiB exhausts after 40 scripts. The cost is a bounds check on each access.
const ARM_MEMORY_RESERVATION: u64 = 32 << 20;
/// The Pulley interpreter target for this machine's pointer width.
pub(crate) const INTERPRETER: &str = if cfg!(target_pointer_width = "64") { "pulley64" } else { "pulley32" };

/// Creates the gateway's engine. By default, wasmtime interprets on targets for which it cannot generate machine code.
pub(crate) fn create_engine(limits: &PluginLimits) -> Result<Engine, PluginError> {
    let target = (limits.engine == PluginEngine::Pulley).then_some(INTERPRETER);
    let engine = create_engine_for(target, limits.stack_bytes)?;
    // Check instead of naming this machine as the target, which would generate code for the baseline CPU.
    if limits.engine == PluginEngine::Cranelift && engine.is_pulley() {
        return Err(PluginError::Start("plugins.engine is cranelift, which has no backend for this machine".into()));
    }
    Ok(engine)
}

/// Creates an engine whose code gives the same results on every CPU, and that enables only the WebAssembly features
/// that Rust, C and QuickJS guests need. Without a target, it compiles for this machine.
pub(crate) fn create_engine_for(target: Option<&str>, stack_bytes: usize) -> Result<Engine, PluginError> {
    let start_error = |error: wasmtime::Error| PluginError::Start(error.root_cause().to_string());
    let mut config = Config::new();
    if let Some(target) = target {
        config.target(target).map_err(start_error)?;
    }
    if target.unwrap_or(ARCH).starts_with("aarch64") {
        config
            .memory_reservation(ARM_MEMORY_RESERVATION)
            .memory_reservation_for_growth(ARM_MEMORY_RESERVATION)
            .memory_guard_size(64 << 10);
    }
    config
        .epoch_interruption(true)
        .max_wasm_stack(stack_bytes)
        .concurrency_support(false)
        .shared_memory(false)
        .wasm_memory64(false)
        .wasm_relaxed_simd(false)
        .wasm_tail_call(false)
        .wasm_wide_arithmetic(false)
        .wasm_custom_page_sizes(false)
        .wasm_backtrace_max_frames(NonZeroUsize::new(16));
    #[cfg(feature = "compiler")]
    config.cranelift_nan_canonicalization(true);
    Engine::new(&config).map_err(start_error)
}

/// Advances the engine's epoch while calls run, and sleeps otherwise so that an idle machine is not woken.
pub(crate) struct EpochTicker {
    state: Arc<TickerState>,
    ticker: Thread,
    handle: Mutex<Option<JoinHandle<()>>>,
}

#[derive(Default)]
struct TickerState {
    running_calls: AtomicUsize,
    stopped: AtomicBool,
}

/// The ticker runs while this guard exists.
pub(crate) struct TickGuard<'a>(&'a TickerState);

impl EpochTicker {
    /// Starts the ticker thread. It ends on `stop`, or when the engine is dropped.
    pub(crate) fn start(engine: EngineWeak) -> std::io::Result<Self> {
        let state = Arc::new(TickerState::default());
        let shared = Arc::clone(&state);
        let handle = thread::Builder::new()
            .name("tidegate-epoch".into())
            .stack_size(128 << 10)
            .spawn(move || supervised_thread("plugin timer", || shared.run(&engine)))?;
        Ok(Self { state, ticker: handle.thread().clone(), handle: Mutex::new(Some(handle)) })
    }

    /// The guard must be held during every call into a guest.
    pub(crate) fn keep_ticking(&self) -> TickGuard<'_> {
        if self.state.running_calls.fetch_add(1, SeqCst) == 0 {
            self.ticker.unpark();
        }
        TickGuard(&self.state)
    }

    /// Stops the ticker. After this, deadlines no longer interrupt calls.
    pub(crate) fn stop(&self) {
        self.state.stopped.store(true, SeqCst);
        self.ticker.unpark();
        let handle = self.handle.lock().take();
        let _ = handle.map(JoinHandle::join);
    }

    /// The number of ticks that lasts at least `time`.
    pub(crate) fn ticks_for(time: Duration) -> u64 {
        let ticks = time.as_nanos().div_ceil(TICK.as_nanos());
        // Add one, because the current tick may end immediately.
        u64::try_from(ticks).unwrap_or(u64::MAX >> 1) + 1
    }
}

impl TickerState {
    fn run(&self, engine: &EngineWeak) {
        while !self.stopped.load(SeqCst) {
            if self.running_calls.load(SeqCst) == 0 {
                // If `unpark` was called after `running` was read, this returns immediately.
                thread::park();
                continue;
            }
            thread::sleep(TICK);
            match engine.upgrade() {
                Some(engine) => engine.increment_epoch(),
                None => return,
            }
        }
    }
}

impl Drop for TickGuard<'_> {
    fn drop(&mut self) {
        self.0.running_calls.fetch_sub(1, SeqCst);
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use super::*;

    #[test]
    fn deadlines_are_never_short() {
        assert_eq!(EpochTicker::ticks_for(Duration::ZERO), 1);
        assert_eq!(EpochTicker::ticks_for(Duration::from_millis(1)), 2);
        assert_eq!(EpochTicker::ticks_for(Duration::from_millis(50)), 11);
    }

    #[test]
    fn settings_and_wasmtime_agree_on_whether_plugins_are_interpreted() {
        for setting in [PluginEngine::Auto, PluginEngine::Pulley] {
            let engine = create_engine(&PluginLimits { engine: setting, ..PluginLimits::default() }).unwrap();
            assert_eq!(engine.is_pulley(), setting.is_interpreted(), "{setting:?}");
        }
    }

    #[test]
    fn ticker_stops_on_request() {
        let engine = create_engine(&PluginLimits::default()).unwrap();
        let ticker = EpochTicker::start(engine.weak()).unwrap();
        drop(ticker.keep_ticking());
        ticker.stop();
        ticker.stop();
    }
}
