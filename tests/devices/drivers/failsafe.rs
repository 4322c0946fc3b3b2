//! A rule limits a SunSpec inverter while the meter is silent, and the inverter keeps losing that limit.
#![cfg(debug_assertions)]

use serde_json::{Value, json};

use super::guide::{House, LIMIT_ENABLED_REGISTER, LIMIT_REGISTER, apply, telegram, wait_for_connections};
use super::wait_for_device;
use crate::devices::inputs::{create_input, with_fields};
use crate::harness::{Gateway, eventually};
use crate::rules::{MINUTE_MS, StoppedClock, put_rule, rule_status, wait_for_alarm, wait_for_rule};

struct SolarSite {
    gateway: Gateway,
    clock: StoppedClock,
    house: House,
    /// How many times the limit has been enabled.
    writes: usize,
}

impl SolarSite {
    async fn start() -> Self {
        let clock = StoppedClock::at("2027-07-01T12:00:00Z");
        let gateway = clock.gateway().start().await;
        Self { gateway, clock, house: House::new().await, writes: 0 }
    }

    /// Returns once a rule without `safe`, `enforce` or `refresh` has set the limit.
    async fn with_active_failsafe(fields: &Value) -> Self {
        let mut site = Self::start().await;
        let units = json!([{"id": 1, "device": "inverter", "writable": true}]);
        let settings = json!({"seconds": 0.1, "writeSeconds": 0, "timeoutMs": 20_000, "units": units});
        let input =
            json!({"connect": site.house.inverter.url(), "driver": {"plugin": "sunspec", "settings": settings}});
        create_input(&site.gateway, "solar", &input).await;
        site.wait_for_inverter(100, false).await;
        let actions = json!([{"set": "inverter/power_limit", "to": 10}, {"alarm": "The meter is silent"}]);
        let rule = json!({"values": {"grid": "meter/power"}, "silent": "3s", "then": actions});
        put_rule(&site.gateway, "failsafe", &with_fields(rule, fields)).await.expect(201);
        site.clock.advance(3_000);
        site.expect_write("the fail-safe limits the inverter", 10).await;
        site
    }

    async fn wait_for_inverter(&self, percent: u16, is_enabled: bool) {
        let values = json!({"power_limit": {"value": percent}, "power_limit_enabled": {"value": is_enabled}});
        wait_for_device(&self.gateway, "inverter", &json!({"values": values})).await;
    }

    /// Waits until the limit has been written and enabled once more, and the gateway has nothing more to write.
    async fn expect_write(&mut self, description: &str, percent: u16) {
        self.writes += 1;
        let is_written = async || (self.house.written(LIMIT_ENABLED_REGISTER).len() >= self.writes).then_some(());
        eventually(description, is_written).await;
        assert_eq!(self.house.limit(), percent, "{description}");
        self.wait_for_inverter(percent, true).await;
        eventually("the command has ended", async || {
            let finished = self.gateway.metric("tidegate_commands_finished_total").await;
            (finished >= self.writes as f64).then_some(())
        })
        .await;
        assert_eq!(self.house.written(LIMIT_REGISTER).len(), self.writes, "{description}");
    }

    /// The inverter keeps the percentage, as it does when its revert timer expires.
    fn disable_limit(&self) {
        self.house.inverter.set(1, LIMIT_ENABLED_REGISTER, &[0]);
    }

    async fn acknowledge_alarm(&self) {
        let alarm = wait_for_alarm(&self.gateway, "rule:failsafe", &json!({"status": "ACTIVE"})).await;
        let path = format!("/alarm/alarms/{}", alarm["id"].as_str().unwrap());
        self.gateway.put(&path, &json!({"status": "ACKNOWLEDGED"})).await.expect(200);
    }
}

#[tokio::test]
async fn limit_is_set_again_after_the_inverter_has_restarted() {
    let mut site = SolarSite::with_active_failsafe(&json!({})).await;
    site.house.inverter.set_reachable(false);
    wait_for_device(&site.gateway, "inverter", &json!({"online": false})).await;
    site.disable_limit();
    site.clock.advance(MINUTE_MS);
    site.house.inverter.set_reachable(true);
    site.expect_write("the limit is enabled again", 10).await;
}

#[tokio::test]
async fn limit_is_set_again_each_time_the_revert_timer_expires() {
    let mut site = SolarSite::with_active_failsafe(&json!({})).await;
    for _ in 0..4 {
        site.clock.advance(MINUTE_MS);
        site.disable_limit();
        site.expect_write("the limit is enabled again", 10).await;
    }
    let alarms = site.gateway.get("/alarm/alarms?type=rule-command:failsafe").await.json();
    assert_eq!(alarms["alarms"], json!([]), "an inverter that keeps its limit for a minute does not refuse it");
}

#[tokio::test]
async fn acknowledging_the_alarm_does_not_stop_the_repeated_limit() {
    let mut site = SolarSite::with_active_failsafe(&json!({"repeat": "3s"})).await;
    site.acknowledge_alarm().await;
    for _ in 0..3 {
        site.clock.advance(3_000);
        site.expect_write("the limit is repeated", 10).await;
    }
    let actions = rule_status(&site.gateway, "failsafe").await["firings"][0]["actions"].take();
    assert_eq!(actions.as_array().unwrap().len(), 1, "the alarm is no longer repeated: {actions}");
}

#[tokio::test(flavor = "multi_thread")]
async fn recipe_of_the_guide_holds_a_limit_with_and_without_the_meter() {
    let mut site = SolarSite::start().await;
    let replacements = [
        ("/dev/ttyUSB1", site.house.meter.path.to_str().unwrap()),
        ("tcp://192.168.1.21:502", &site.house.inverter.url()),
        ("seconds = 5", "timeoutSeconds = 600"),
        ("seconds = 2", "seconds = 0.1, writeSeconds = 0, timeoutMs = 20000"),
    ];
    apply(&site.gateway, &["[rules.failsafe]"], &replacements);
    wait_for_connections(&site.gateway, "grid", 1).await;
    site.house.step(&site.gateway, 4000, 1020).await;
    site.expect_write("export is limited", 21).await;
    wait_for_rule(&site.gateway, "limit-export", "/nextTimer/reason", &json!("refresh")).await;
    site.clock.advance(30_000);
    site.expect_write("the limit is refreshed", 21).await;

    site.clock.advance(30_000);
    site.expect_write("the fail-safe takes over", 10).await;
    site.acknowledge_alarm().await;
    wait_for_rule(&site.gateway, "failsafe", "/nextTimer/reason", &json!("refresh")).await;
    site.clock.advance(30_000);
    site.expect_write("the fail-safe is refreshed", 10).await;
    site.clock.advance(1_000);
    site.house.inverter.set(1, LIMIT_REGISTER, &[100]);
    site.expect_write("the fail-safe is enforced", 10).await;

    site.clock.advance(1_000);
    wait_for_rule(&site.gateway, "limit-export", "/instances/0/missing", &json!(["meter/power"])).await;
    // The mock still reports 4,000 W.
    site.house.meter.write(telegram(500).as_bytes()).await;
    site.expect_write("the export rule takes over again", 90).await;
    wait_for_alarm(&site.gateway, "rule:failsafe", &json!({"status": "CLEARED"})).await;
    for rule in ["failsafe", "limit-export"] {
        assert_eq!(rule_status(&site.gateway, rule).await["problem"], Value::Null, "{rule}");
    }
}
