//! The defaults that depend on other settings.

use std::net::Ipv4Addr;

use super::allowed_values::{KIB, MIB};
use super::complete::Config;
use super::listen_addr::ListenAddr;
use super::settings::PluginEngine;

impl Config {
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
        const SCRIPT_INSTANCE_BYTES: usize = 512 * KIB as usize;
        const MAX_DEFAULT: usize = 4_000 * MIB as usize;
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
}
