//! The sections `rules` and `commands`.

use crate::settings;

settings! {
    /// Limits on [rules](rules.md). The counts are for the whole gateway, and a tenant other than `edge` can use a
    /// quarter of each.
    pub struct RulesConfig as "rules" {
        /// Maximum rules.
        pub max_rules: usize = 20_000, Number(1..=1_000_000),
            small(2_000, "110 MB → 11 MB (5.5 KB each, with one instance)", "Fewer rules.");
        /// Maximum instances of all rules. A rule with `*` has one for each device, and any other rule has one.
        pub max_instances: usize = 50_000, Number(1..=1_000_000),
            small(5_000, "A tenth", "Rules with `*` cover fewer devices.");
        /// Maximum waiting delayed actions of all rules.
        pub max_timers: usize = 100_000, Number(1..=10_000_000),
            small(10_000, "A tenth", "Fewer delayed actions.");
        /// Maximum firings per minute of one instance. This stops loops that pass through devices.
        pub firings_per_minute: u32 = 600, Number(1..=1_000_000);
    }
}

settings! {
    /// These keys apply to the commands that [set values](devices.md#setting-values).
    pub struct CommandsConfig as "commands" {
        /// Maximum commands that wait for a confirmation. A tenant other than `edge` can use a quarter.
        pub max_pending: usize = 10_000, Number(1..=1_000_000);
        /// Maximum new commands per second of one tenant.
        pub per_second: u32 = 1_000, Number(1..=1_000_000);
        /// How long a device has to confirm a command, unless the command or the decoder sets a timeout.
        pub timeout_seconds: u64 = 30, Number(1..=86_400);
    }
}
