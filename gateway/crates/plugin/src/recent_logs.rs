//! The lines that each plugin has recently logged, and its faults. They are only in memory.

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;

use parking_lot::Mutex;
use tidegate_base::message::{SourceId, Tenant};

use crate::{LogLine, PluginId, World};

const MAX_PLUGIN_BYTES: usize = 256 << 10;
const MAX_TOTAL_BYTES: usize = 2 << 20;

/// A line or a fault of a plugin.
#[derive(Clone, Debug)]
pub struct LogEntry {
    /// Counts the entries of all versions of the plugin, from 1.
    pub number: u64,
    /// Milliseconds since 1970.
    pub time_ms: i64,
    /// The plugin and its version.
    pub plugin: PluginId,
    /// The kind of plugin, which says what `user` and `source` are.
    pub world: World,
    /// The id of the subscription, input or rule.
    pub user: u64,
    /// The source of the message, unless the call was for several or none.
    pub source: Option<SourceId>,
    /// For a rule with `*`, the device that it stands for.
    pub rule_device: Option<Box<str>>,
    /// The level and the text.
    pub line: LogLine,
    /// The call stack of a fault.
    pub stack: Option<Box<str>>,
}

impl LogEntry {
    fn bytes(&self) -> usize {
        let source_bytes = self.source.as_ref().map_or(0, |source| source.as_str().len());
        let device_bytes = self.rule_device.as_deref().map_or(0, str::len);
        size_of::<Self>()
            + source_bytes
            + device_bytes
            + self.line.text.len()
            + self.stack.as_deref().map_or(0, str::len)
    }
}

/// The entries of one plugin that are still kept.
#[derive(Clone, Debug, Default)]
pub struct RecentLog {
    /// Oldest first.
    pub entries: Vec<LogEntry>,
    /// How many of the requested entries have been dropped to stay within the limits.
    pub dropped: u64,
    /// The number of the plugin's newest entry, or 0.
    pub last_number: u64,
}

#[derive(Default)]
pub(crate) struct RecentLogs(Mutex<AllLogs>);

#[derive(Default)]
struct AllLogs {
    by_plugin: HashMap<(Tenant, Arc<str>), LogBuffer>,
    bytes: usize,
}

#[derive(Default)]
struct LogBuffer {
    entries: VecDeque<LogEntry>,
    bytes: usize,
    last_number: u64,
}

impl LogBuffer {
    /// Drops the oldest entries until at most `limit` bytes are left. Returns the freed bytes.
    fn shrink_to(&mut self, limit: usize) -> usize {
        let before = self.bytes;
        while self.bytes > limit
            && let Some(oldest) = self.entries.pop_front()
        {
            self.bytes -= oldest.bytes();
        }
        self.entries.shrink_to(2 * self.entries.len());
        before - self.bytes
    }
}

impl RecentLogs {
    pub(crate) fn push(&self, tenant: &Tenant, entry: LogEntry) {
        let mut logs = self.0.lock();
        let AllLogs { by_plugin, bytes } = &mut *logs;
        let log = by_plugin.entry((tenant.clone(), entry.plugin.name.clone())).or_default();
        log.last_number += 1;
        log.bytes += entry.bytes();
        *bytes += entry.bytes();
        log.entries.push_back(LogEntry { number: log.last_number, ..entry });
        *bytes -= log.shrink_to(MAX_PLUGIN_BYTES);
        // The plugin that logs most gives way, so that it cannot displace the only error of another.
        while *bytes > MAX_TOTAL_BYTES
            && let Some(largest) = by_plugin.values_mut().max_by_key(|log| log.bytes)
        {
            *bytes -= largest.shrink_to(largest.bytes / 4 * 3);
        }
    }

    /// The entries whose number is above `after`. A number from before a restart, which may be too high, counts as 0.
    pub(crate) fn read(&self, tenant: &Tenant, plugin: &str, after: u64) -> RecentLog {
        let logs = self.0.lock();
        let Some(log) = logs.by_plugin.get(&(tenant.clone(), plugin.into())) else { return RecentLog::default() };
        let after = if after > log.last_number { 0 } else { after };
        let entries: Vec<LogEntry> = log.entries.iter().filter(|entry| entry.number > after).cloned().collect();
        RecentLog { dropped: log.last_number - after - entries.len() as u64, last_number: log.last_number, entries }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn push(logs: &RecentLogs, plugin: &str, count: usize) {
        let line = LogLine { level: "info".into(), text: "x".repeat(500).into() };
        let plugin = PluginId::built_in(plugin);
        let entry = LogEntry {
            number: 0,
            time_ms: 0,
            plugin,
            world: World::Filter,
            user: 1,
            source: None,
            rule_device: None,
            line,
            stack: None,
        };
        (0..count).for_each(|_| logs.push(&"t".into(), entry.clone()));
    }

    #[test]
    fn noisy_plugins_drop_only_their_own_lines() {
        let logs = RecentLogs::default();
        push(&logs, "quiet", 2);
        (0..20).for_each(|number| push(&logs, &format!("noisy-{number}"), 1_000));
        assert!(logs.0.lock().bytes <= MAX_TOTAL_BYTES);
        let read = |plugin, after| logs.read(&"t".into(), plugin, after);
        assert_eq!((read("quiet", 0).entries.len(), read("quiet", 0).dropped), (2, 0));
        let noisy = read("noisy-19", 0);
        assert!(noisy.dropped > 500 && noisy.dropped + noisy.entries.len() as u64 == 1_000, "{}", noisy.dropped);
        assert_eq!((read("noisy-19", 999).entries.len(), read("noisy-19", 999).dropped), (1, 0));
        assert_eq!(read("quiet", 70).entries.len(), 2);
        assert!(logs.read(&"other".into(), "quiet", 0).entries.is_empty());
    }
}
