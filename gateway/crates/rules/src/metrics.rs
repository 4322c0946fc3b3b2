//! The metrics of rules.

use tidegate_base::declare_metrics;

declare_metrics! {
    section "rules and commands" {
        pub(crate) RULE_FIRINGS: Counter = "tidegate_rule_firings_total", labels: [], unit: "firings",
            at_zero: [],
            help: "Firings of all rules.";
        pub(crate) RULE_FAULTS: Counter = "tidegate_rule_faults_total", labels: [reason], unit: "faults",
            at_zero: [
                "expression", "plugin", "action", "late_reading", "missed_time", "rate_limit", "timer_limit",
                "instance_limit", "chain_limit", "too_slow", "store_full"
            ],
            help: "Times that a rule failed, or dropped or postponed something. `reason` is `expression`, `plugin`, \
                `action`, `late_reading`, `missed_time`, `rate_limit`, `timer_limit`, `instance_limit`, `chain_limit`, \
                `too_slow` or `store_full`.",
            alert: "Any increase: `tidegate status` names the rule.";
    }
}
