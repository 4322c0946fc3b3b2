//! Reads the current values of the plugins' metrics when `/metrics` is scraped.

use crate::calls::outcome::PluginFault;
use crate::manager::Plugins;
use crate::metrics;

/// Records the metrics of all plugins. A built-in plugin's series are aggregated over all tenants. An uploaded plugin's
/// series are removed when it is deleted.
pub fn observe_metrics(plugins: &Plugins) {
    let (used_bytes, total_bytes) = plugins.memory().used_and_total_bytes();
    metrics::PLUGIN_BUDGET_USED_BYTES.set(used_bytes as f64);
    metrics::PLUGIN_BUDGET_LIMIT_BYTES.set(total_bytes as f64);
    metrics::PLUGIN_QUARANTINED.set(plugins.quarantine().list(None).len() as f64);
    metrics::PLUGIN_INSTANCES.set(plugins.live_instances() as f64);
    for (plugin, usage) in plugins.usages() {
        let (tenant, version) = match &plugin.tenant {
            Some(tenant) => (tenant.as_str(), plugin.version.to_string()),
            None => ("", String::new()),
        };
        let labels = [&*plugin.name, tenant, &version];
        metrics::PLUGIN_CALLS.with(&labels).absolute(usage.calls);
        metrics::PLUGIN_INSTANCES_MADE.with(&labels).absolute(usage.instances);
        metrics::PLUGIN_MESSAGES.with(&labels).absolute(usage.messages);
        metrics::PLUGIN_MESSAGES_DROPPED.with(&labels).absolute(usage.dropped);
        metrics::PLUGIN_MESSAGES_LATE.with(&labels).absolute(usage.late);
        let microseconds = u64::try_from(usage.cpu_time.as_micros()).unwrap_or(u64::MAX);
        metrics::PLUGIN_PROCESSOR_MICROSECONDS.with(&labels).absolute(microseconds);
        metrics::PLUGIN_MEMORY_BYTES.with(&labels).set(usage.memory_bytes as f64);
        for (kind, faults) in PluginFault::KINDS.into_iter().zip(usage.faults) {
            metrics::PLUGIN_FAULTS.with(&[&plugin.name, tenant, &version, kind]).absolute(faults);
        }
    }
}
