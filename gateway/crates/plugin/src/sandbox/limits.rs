//! Engine settings and resource limits for plugins.

use std::path::PathBuf;
use std::time::Duration;

use tidegate_base::config::{Config, PluginEngine};

/// Engine settings and resource limits for plugins. Unless noted otherwise, exceeding a limit ends the call with a
/// `PluginFault`.
#[derive(Clone, Debug)]
pub struct PluginLimits {
    /// The backend that runs WebAssembly.
    pub engine: PluginEngine,
    /// A directory with code that was compiled on another machine.
    pub compiled_dir: Option<PathBuf>,
    /// The budget for the instances, state, keys and tables of all plugins.
    pub total_memory_bytes: usize,
    /// The part of that budget which state and keys may take.
    pub state_memory_bytes: usize,
    /// The total linear memory of one instance. Exceeding it is `PluginFault::Memory`.
    pub memory_bytes: usize,
    /// Replaces `memory_bytes` for instances that run a script.
    pub script_memory_bytes: usize,
    /// The stack size of a call. Exceeding it is `PluginFault::Trap`.
    pub stack_bytes: usize,
    /// The CPU time for one message, enforced to within about 10 ms. Exceeding it is `PluginFault::Deadline`.
    pub call_ms: u64,
    /// The CPU time for instantiation and configuration. `call_ms` applies if it is larger.
    pub configure_ms: u64,
    /// The size of one body that a transform returns. Exceeding it is `PluginFault::Output`.
    pub output_bytes: usize,
    /// The objects or messages that a decoder or processor returns for one message.
    pub results_per_message: usize,
    /// The state of one source, or the value of one key.
    pub state_bytes: usize,
    /// Maximum size of a transformed notification, including its headers. Exceeding it is `PluginFault::Output`.
    pub frame_bytes: usize,
    /// How much the gateway copies out of a guest in one call. Exceeding it is `PluginFault::Output`.
    pub copy_bytes: usize,
    /// The size of the settings text. Longer settings are rejected with `PluginError::Settings`.
    pub settings_bytes: usize,
    /// Maximum core instances per component. Most components need one or three; those built from Python need more than
    /// 20. Exceeding it is `PluginFault::Trap`.
    pub core_instances: usize,
    /// The size of a component that is loaded or replaces a built-in one. Exceeding it is `PluginError::Component`.
    pub component_bytes: u64,
    /// The CPU time for compiling a component. Exceeding it is `PluginError::Component`.
    pub compile_seconds: u64,
    /// The memory of the compiler. Exceeding it is `PluginError::Component`.
    pub compile_bytes: u64,
    /// The number of failed calls, or of consecutively refused messages, within `quarantine_seconds` that puts a plugin
    /// version into quarantine for a tenant. Its messages then fail with `PluginFault::Quarantined`.
    pub quarantine_faults: u32,
    /// The time window for `quarantine_faults`.
    pub quarantine_seconds: u64,
    /// The limit on stateful instances. A subscription that would exceed it is rejected.
    ///
    /// Also limits the cached stateless instances. Above the limit, either the new instance or an instance of the
    /// tenant with the most instances is evicted, and recreated when needed.
    pub instances: usize,
    /// Seconds after which an unused live instance is dropped.
    pub idle_seconds: u64,
    /// The queue length of each worker thread, from 1 to 4096. Callers wait while the queue is full.
    pub queue_length: usize,
    /// The log lines that one plugin may write per second. Further lines are counted and dropped.
    pub log_lines_per_second: u32,
}

impl From<&Config> for PluginLimits {
    fn from(config: &Config) -> Self {
        let settings = &config.plugins;
        Self {
            engine: settings.engine,
            compiled_dir: settings.compiled_dir.clone(),
            total_memory_bytes: settings.total_memory_bytes,
            state_memory_bytes: settings.state_memory_bytes,
            memory_bytes: settings.memory_bytes,
            script_memory_bytes: settings.script_memory_bytes,
            stack_bytes: settings.stack_bytes,
            call_ms: settings.call_ms,
            configure_ms: settings.configure_ms,
            output_bytes: settings.output_bytes,
            results_per_message: settings.results_per_message,
            state_bytes: settings.state_bytes,
            frame_bytes: config.limits.frame_bytes,
            copy_bytes: settings.copy_bytes,
            settings_bytes: 32 << 10,
            core_instances: settings.max_instances,
            component_bytes: settings.max_bytes,
            compile_seconds: settings.compile_seconds,
            compile_bytes: settings.compile_bytes,
            quarantine_faults: settings.quarantine_faults,
            quarantine_seconds: settings.quarantine_seconds,
            instances: settings.instances,
            idle_seconds: settings.idle_seconds,
            queue_length: 64,
            log_lines_per_second: 10,
        }
    }
}

/// The limits of the default configuration.
impl Default for PluginLimits {
    fn default() -> Self {
        Self::from(&Config::default())
    }
}

impl PluginLimits {
    /// The limit on the memory of one instance, in bytes.
    pub(crate) fn memory_limit(&self, is_script: bool) -> usize {
        if is_script { self.script_memory_bytes } else { self.memory_bytes }
    }

    pub(crate) fn call_timeout(&self) -> Duration {
        Duration::from_millis(self.call_ms)
    }

    pub(crate) fn configure_timeout(&self) -> Duration {
        Duration::from_millis(self.configure_ms.max(self.call_ms))
    }

    pub(crate) fn idle_timeout(&self) -> Duration {
        Duration::from_secs(self.idle_seconds)
    }
}
