//! Forwards a guest's log lines to the gateway's log, to the plugin's recent lines, and to a trial's result.

use std::time::Instant;

use tidegate_base::clock::Clock;
use tidegate_base::message::SourceId;
use wasmtime::Result;

use super::functions::{HostState, truncate};
use crate::sandbox::bindings::filter::tidegate::plugin::log;
use crate::{LogEntry, LogLine, PluginFault};

/// The limit on log lines that are collected per call, for trials.
const MAX_CALL_LINES: usize = 20;
const MAX_STACK_BYTES: usize = 4 << 10;

impl HostState {
    /// Adds a fault to the plugin's recent lines, with the stack that the guest has reported.
    pub(crate) fn log_fault(&mut self, fault: &PluginFault, source: Option<SourceId>) {
        let stack = self.log.stack.take().filter(|stack| !stack.is_empty()).map(|stack| {
            let stack = self.driver.redact(stack);
            stack[..stack.floor_char_boundary(MAX_STACK_BYTES)].into()
        });
        let text = self.driver.redact(fault.to_string());
        self.add_recent_line(LogLine { level: "error".into(), text: text.into() }, stack, source);
    }

    fn add_recent_line(&self, line: LogLine, stack: Option<Box<str>>, source: Option<SourceId>) {
        let Some(user) = self.log.user else { return };
        let time_ms = Clock::system().now_ms();
        let entry = LogEntry {
            number: 0,
            time_ms,
            plugin: self.plugin.clone(),
            world: self.world,
            user,
            source,
            rule_device: self.log.rule_device.clone(),
            line,
            stack,
        };
        self.services.logs.push(&self.tenant, entry);
    }
}

impl log::Host for HostState {
    fn write(&mut self, level: log::Level, text: String) -> Result<()> {
        let text = self.driver.redact(text);
        let text = truncate(&text);
        let name = match level {
            log::Level::Debug => "debug",
            log::Level::Info => "info",
            log::Level::Warn => "warn",
            log::Level::Error => "error",
        };
        let line = LogLine { level: name.into(), text: text.into() };
        if self.log.lines.len() < MAX_CALL_LINES {
            self.log.lines.push(line.clone());
        }
        self.add_recent_line(line, None, self.source.clone());
        let Some(suppressed) = self.log.throttle.try_pass(Instant::now()) else {
            return Ok(());
        };
        let (plugin, tenant) = (&self.plugin, &self.tenant);
        // Log with `Debug` formatting, so that a guest cannot forge log lines.
        match level {
            log::Level::Debug => tracing::debug!(%plugin, %tenant, ?text, suppressed, "plugin"),
            log::Level::Info => tracing::info!(%plugin, %tenant, ?text, suppressed, "plugin"),
            log::Level::Warn => tracing::warn!(%plugin, %tenant, ?text, suppressed, "plugin"),
            log::Level::Error => tracing::error!(%plugin, %tenant, ?text, suppressed, "plugin"),
        }
        Ok(())
    }
}
