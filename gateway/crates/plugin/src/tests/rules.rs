//! Rule plugins, as a component and as scripts.

use tidegate_base::time::timestamps;

use super::*;

/// Runs its value as code.
const EVALUATING_RULE: &str = "export function decide({ t }, context) { return eval(t); }";

fn situation(rule: &str, value: Option<DeviceValue>) -> RuleSituation {
    RuleSituation {
        rule: rule.into(),
        trigger: RuleTrigger::Values(vec!["t".into()]),
        values: vec![("t".into(), value)],
        device: Some("plug".into()),
        state: Bytes::new(),
        // It is 06:30 in Berlin, but only with daylight saving time.
        now_ms: timestamps::parse("2027-07-01T04:30:00Z").unwrap(),
        time_zone: "Europe/Berlin".into(),
        wake_at_ms: None,
    }
}

fn with_code(rule: &str, code: &str) -> RuleSituation {
    situation(rule, Some(DeviceValue::Text(code.into())))
}

async fn evaluating_rule(plugins: &Plugins) -> PluginInstance {
    configure(plugins, &script(plugins, World::Rule, EVALUATING_RULE).await.unwrap(), "{}").await
}

#[tokio::test]
async fn a_component_gets_its_values_state_timer_and_local_time() {
    let plugins = start(&default_limits());
    let plugin = load(&plugins, &component("faulty/rule-template")).await.unwrap();
    assert_eq!(plugin.world(), World::Rule);
    let instance = configure(&plugins, &plugin, r#"{"limit":25}"#).await;
    let fan = |is_on| [ChosenAction { name: "fan".into(), value: Some(DeviceValue::OnOff(is_on)) }];
    let reading = |t| situation("fan", Some(DeviceValue::Number(t)));
    for mode in [RuleMode::Live, RuleMode::Trial] {
        let decide = |situation| plugins.decide(&instance, mode, situation);
        let started = decide(reading(30.0)).await.unwrap();
        assert_eq!(started.actions, fan(true));
        assert_eq!(started.wake_at_ms, Some(reading(30.0).now_ms + 600_000));
        assert_eq!(decide(reading(24.0)).await.unwrap().actions, []);
        assert_eq!(decide(RuleSituation { state: started.state, ..reading(24.0) }).await.unwrap().actions, fan(true));
        let unknown = RuleSituation { wake_at_ms: Some(7), ..situation("fan", None) };
        assert_eq!(decide(unknown).await.unwrap().wake_at_ms, Some(7));
        let due = RuleSituation { trigger: RuleTrigger::Timer, ..reading(30.0) };
        assert_eq!(decide(due).await.unwrap().actions, fan(false));

        let in_zone = |zone: &str| decide(RuleSituation { time_zone: zone.into(), ..reading(30.0) });
        assert_eq!(in_zone("Europe/London").await.unwrap().actions, [], "it is still night there");
        assert!(in_zone("Berlin").await.unwrap_err().to_string().contains("did you mean \"Europe/Berlin\""));
    }
}

#[tokio::test]
async fn decisions_are_limited_and_errors_cause_no_quarantine() {
    let plugins = start(&PluginLimits { quarantine_faults: 1, state_bytes: 100, ..default_limits() });
    let instance = evaluating_rule(&plugins).await;
    let decide = |code| plugins.decide(&instance, RuleMode::Live, with_code("a", code));
    for (code, expected) in [
        ("throw new Error('no pump')", "no pump"),
        ("Array(65).fill('a')", "65 actions, above the limit of 64"),
        ("({a: 'x'.repeat(16384)})", "16385 bytes of actions"),
        ("context.state.a = 'x'.repeat(100); []", "plugins.state_bytes"),
    ] {
        let fault = decide(code).await.unwrap_err().to_string();
        assert!(fault.contains(expected), "{code}: {fault}");
        let logged = plugins.recent_log(instance.tenant(), "script", 0).entries.pop().unwrap();
        assert_eq!(logged.rule_device.as_deref(), Some("plug"), "{code}");
    }
    let decision = decide("Array(64).fill(`${context.device} ${context.changed} ${context.localTime.hour}`)").await;
    assert_eq!(decision.unwrap().actions, vec![ChosenAction { name: "plug t 6".into(), value: None }; 64]);
}

#[tokio::test]
async fn a_trial_does_not_share_the_global_variables_of_a_live_rule() {
    let plugins = start(&default_limits());
    let instance = evaluating_rule(&plugins).await;
    for (mode, calls) in [(RuleMode::Live, "1"), (RuleMode::Trial, "1"), (RuleMode::Live, "2"), (RuleMode::Trial, "2")]
    {
        let counting = with_code("a", "[String(globalThis.calls = (globalThis.calls ?? 0) + 1)]");
        let decision = plugins.decide(&instance, mode, counting).await.unwrap();
        assert_eq!(decision.actions[0].name, calls, "{mode:?}");
    }
}

#[tokio::test]
async fn a_rule_is_still_called_after_timeouts_which_do_not_count_in_trials() {
    let plugins = start(&PluginLimits {
        call_ms: SHORT_CALL_MS,
        quarantine_faults: 1,
        quarantine_seconds: 1,
        ..default_limits()
    });
    let instance = evaluating_rule(&plugins).await;
    let fault_of = async |mode, rule, code| {
        plugins.decide(&instance, mode, with_code(rule, code)).await.err().map(|fault| fault.kind())
    };
    for _ in 0..3 {
        assert_eq!(fault_of(RuleMode::Trial, "good", "for (;;);").await, Some("deadline"));
    }
    assert_eq!(instance.plugin_use().usage().last_fault, None);
    assert_eq!(fault_of(RuleMode::Live, "rule", "[]").await, None);
    assert_eq!(fault_of(RuleMode::Live, "rule", "for (;;);").await, Some("deadline"));
    assert!(instance.plugin_use().quarantine().is_some());
    // These use up the share of the time that a subscription's plugin would get.
    for _ in 0..2 {
        assert_eq!(fault_of(RuleMode::Live, "rule", "for (;;);").await, Some("deadline"));
    }
    assert_eq!(fault_of(RuleMode::Live, "rule", "[]").await, None);
    assert_eq!(instance.plugin_use().quarantine(), None);
}
