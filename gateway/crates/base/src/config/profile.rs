//! Sets of defaults for devices of different sizes, and for a local network.

use std::net::Ipv4Addr;

use serde::{Deserialize, Serialize};

use super::defaults::{KIB, MIB};
use super::{Config, ListenAddr, PluginEngine};

/// The class of device that the defaults are chosen for.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(rename_all = "lowercase")]
pub enum Profile {
    /// Devices with 1 GB of memory or more.
    #[default]
    Standard,
    /// Devices with 128 to 256 MB of memory.
    Small,
}

impl Config {
    /// The defaults of a profile.
    #[must_use]
    pub(crate) fn for_profile(profile: Profile) -> Self {
        match profile {
            Profile::Standard => Self::default(),
            Profile::Small => Self::small(),
        }
    }

    /// Applies the defaults of `plugins.engine`. With the time limits of machine code, a small box that interprets
    /// plugins could not even check a rule's expressions.
    pub(super) fn adapt_to_engine(&mut self, engine: PluginEngine) {
        const INTERPRETER_SLOWDOWN: u64 = 20;
        if engine.is_interpreted() {
            self.plugins.call_ms *= INTERPRETER_SLOWDOWN;
            self.plugins.configure_ms *= INTERPRETER_SLOWDOWN;
        }
    }

    /// Raises the default of `plugins.total_memory_bytes`, so that a limit within it still has its effect if it is set
    /// above its own default. `explicit` returns the value of a key that is set.
    pub(super) fn adapt_to_plugin_limits(&mut self, explicit: impl Fn(&str) -> Option<usize>) {
        /// The budget reserves only about half of its memory for uses.
        const BUDGET_PER_BYTE: usize = 2;
        const SCRIPT_INSTANCE_BYTES: usize = 512 * KIB;
        const MAX_DEFAULT: usize = 4_000 * MIB;
        let plugins = &mut self.plugins;
        let increase = |key, default: usize| explicit(key).unwrap_or(0).saturating_sub(default);
        let per_instance = increase("plugins.memory_bytes", plugins.memory_bytes)
            .max(increase("plugins.script_memory_bytes", plugins.script_memory_bytes));
        let increases = [
            // One such instance must fit beside the overdraft for another.
            per_instance.saturating_add(per_instance / 2),
            increase("plugins.state_memory_bytes", plugins.state_memory_bytes),
            increase("plugins.instances", plugins.instances).saturating_mul(SCRIPT_INSTANCE_BYTES / BUDGET_PER_BYTE),
        ];
        let add = |total: usize, bytes: usize| total.saturating_add(bytes.saturating_mul(BUDGET_PER_BYTE));
        plugins.total_memory_bytes = increases.into_iter().fold(plugins.total_memory_bytes, add).min(MAX_DEFAULT);
    }

    /// Applies the defaults of `network.lan`. IPv6 stays closed, because its addresses are often public.
    pub(super) fn open_to_lan(&mut self) {
        let on_all_interfaces = |port: u16| ListenAddr::At((Ipv4Addr::UNSPECIFIED, port).into());
        self.http.addr = on_all_interfaces(8080);
        self.http.allow_plain = true;
        self.mqtt.addr = Some(on_all_interfaces(1883));
        self.mqtt.allow_plain = true;
    }

    /// Applies the defaults of `network.tls`. On a LAN, an address is enough to open plain MQTT as well.
    pub(super) fn enable_tls(&mut self, is_lan: bool) {
        let ip = if is_lan { Ipv4Addr::UNSPECIFIED } else { Ipv4Addr::LOCALHOST };
        self.http.https_addr = ListenAddr::At((ip, 8443).into());
        self.mqtt.mqtts_addr = Some(ListenAddr::At((ip, 8883).into()));
        self.mqtt.allow_plain = is_lan;
    }

    /// Lowers every limit that bounds memory use.
    fn small() -> Self {
        let mut config = Self::default();
        let limits = &mut config.limits;
        limits.profile = Profile::Small;
        limits.bulk_bytes = 2 * MIB;
        limits.json_nodes = 200_000;
        limits.connections = 512;
        limits.objects_per_tenant = 10_000;
        limits.links_per_tenant = 20_000;
        limits.subscriptions_per_tenant = 2_000;
        limits.input_messages = 60_000;
        limits.announcement_bytes = 16 * MIB;
        limits.unsent_bytes = 4 * MIB;
        config.mqtt.memory_bytes = 32 * MIB;
        config.mqtt.retained_bytes = 4 * MIB;
        config.mqtt.sessions_per_tenant = 1_000;
        config.mqtt.queue_bytes = MIB;
        config.backlog.tail_bytes = MIB;
        config.plugins.total_memory_bytes = 96 * MIB;
        config.plugins.instances = 100;
        config.plugins.memory_bytes = 16 * MIB;
        config.plugins.script_memory_bytes = 8 * MIB;
        config.plugins.max_bytes = 4 * MIB as u64;
        config.plugins.tenant_bytes = 64 * MIB as u64;
        config.plugins.state_memory_bytes = 48 * MIB;
        // Compiling the JavaScript engine allocates 160 MiB, of which half is used.
        config.plugins.compile_bytes = 192 * MIB as u64;
        config.rules.max_rules = 2_000;
        config.rules.max_instances = 5_000;
        config.rules.max_timers = 10_000;
        config.dsh.latest_bytes = 4 * MIB;
        config.kafka.spool_bytes = 16 * MIB;
        config.influx.series_per_tenant = 5_000;
        config.influx.query_bytes = 8 * MIB;
        config.store.cache_bytes = 512 * KIB as u64;
        config
    }
}
