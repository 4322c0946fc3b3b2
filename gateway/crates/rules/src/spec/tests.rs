#![allow(clippy::unwrap_used, reason = "tests")]

use std::collections::HashMap;

use proptest::prelude::*;
use serde_json::{Value, json};
use tidegate_base::json::InvalidInput;
use tidegate_base::spec;
use tidegate_plugin::DeviceValue;
use tidegate_server::mqtt::topics::filters_overlap;

use super::{ActionKind, Branch, Rule, RuleSpec, SafeState, ValueRef, Write, find_loop, find_shared_targets};

const LEASED_HEATER: &str = "then = [{ set = 'a/b', to = true, lease = '1m' }]; else = [{ set = 'a/b', to = false }]";

/// Parses TOML in which `;` also ends a line.
pub(crate) fn fields(text: &str) -> Value {
    toml::from_str(&text.replace(';', "\n")).unwrap()
}

pub(crate) fn parse(name: &str, fields: &Value) -> Result<Rule, InvalidInput> {
    Rule::new(name, &spec::parse(&fields.to_string())?)
}

/// The rules in the guide, by name.
pub(crate) fn guide_rules() -> serde_json::Map<String, Value> {
    let blocks = include_str!("../../../../../docs/guide/rules.md").split("```toml").skip(1);
    let site: String = blocks.map(|block| block.split_once("```").unwrap().0).collect();
    fields(&site)["rules"].as_object().unwrap().clone()
}

/// A valid rule with some fields replaced.
fn changed(changes: &str) -> Result<Rule, InvalidInput> {
    let mut rule = fields("values = { temp = 'a/t' }; when = 'temp'; then = [{ event = 'x' }]");
    rule.as_object_mut().unwrap().append(fields(changes).as_object_mut().unwrap());
    parse("rule", &rule)
}

#[test]
fn the_examples_of_the_guide_are_valid_together_and_are_exported_as_written() {
    let mut rules = Vec::new();
    for (name, written) in guide_rules() {
        assert_eq!(json!(spec::parse::<RuleSpec>(&written.to_string()).unwrap()), written);
        rules.push(parse(&name, &written).unwrap());
    }
    assert!(rules.len() >= 12);
    assert!(find_loop(&rules).is_none());
}

#[test]
fn a_mistake_is_refused_with_its_field_and_a_way_out() {
    let many_values: String = (0..65).map(|index| format!("values.v{index} = 'a/b';")).collect();
    let many_actions = format!("then = [{}]", "{ event = 'x' },".repeat(65));
    let many_placeholders = format!("then = [{{ event = '{}' }}]", "{temp}".repeat(129));
    for (changes, field, reason) in [
        ("untill = 'x'", "untill", "did you mean 'until'"),
        ("for = 120", "for", "such as \"90s\""),
        ("values = { t = 'temperature' }", "values.t", "DEVICE/VALUE"),
        ("values = { t = 'plug-*/t' }", "values.t", "use it alone"),
        ("values = { 'a-b' = 'a/b' }", "values.a-b", "must be an alias"),
        ("values.t = { value = 'a/b', rate = '1m', increase = 'day' }", "values.t.increase", "second alias"),
        ("values = {}", "when", "needs `values`"),
        ("on = 'tmep'", "on", "did you mean 'temp'"),
        ("on = 'temp'; at = '07:00'", "at", "one rule for each trigger"),
        ("on = 'temp'; for = '1m'", "for", "only trigger"),
        ("label = ' '", "label", "one line"),
        ("pinned = true", "pinned", "whether it is active"),
        ("pinned = true; on = 'temp'; values.temp = '*/t'", "pinned", "which device"),
        ("days = ['mon']", "days", "needs `at`"),
        ("every = '1ms'", "every", "at least 100ms"),
        ("maxAge = '1m'; onUnknown = 'else'; else = [{ set = 'a/b', compute = '0' }]", "else[0].compute", "use `to`"),
        ("manualOverride = '1h'", "manualOverride", "needs a `set`"),
        ("plugin = { plugin = 'p' }", "when", "`actions`"),
        ("then = []", "then", "needs an action"),
        ("else = [{ set = 'a/b' }]", "else[0].to", "is missing"),
        ("then = [{ set = '*/b', to = 1 }]", "then[0].set", "only if `values`"),
        ("then = [{ set = 'a/b', to = 1, alarm = 'x' }]", "then[0].alarm", "its own braces"),
        ("then = [{ set = 'a/b', to = 1, timeout = '8d' }]", "then[0].timeout", "at most 7d"),
        ("then = [{ alarm = '{tmep}' }]", "then[0].alarm", "did you mean 'temp'"),
        ("then = [{ publish = 'a/#' }]", "then[0].publish", "wildcards"),
        ("then = [{ publish = 's/us' }]", "then[0].publish", "reserved"),
        ("then = [{ publish = 'a', payload = '{t:{temp}}' }]", "then[0].payload", "like JSON"),
        ("then = [{ event = '{temp.toFixed(1)}' }]", "then[0].event", "{temp:.1f} to round"),
        ("safe = true", "safe", "then"),
        ("safe = 'else'", "safe", "a `set` or a `publish`"),
        ("then = [{ alarm = 'x', safe = true }]", "then[0].safe", "needs `set` or `publish`"),
        ("then = [{ publish = 'a', enforce = true }]", "then[0].enforce", "needs `set`"),
        ("then = [{ store = 'a/b', to = 1, refresh = '1m' }]", "then[0].refresh", "needs `set`"),
        ("then = [{ publish = 'a', lease = '1m' }]", "then[0].lease", "needs `set`"),
        ("then = [{ set = 'a/b', to = 1, refresh = '999ms' }]", "then[0].refresh", "at least 1s"),
        ("then = [{ set = 'a/b', to = 1, refresh = 30 }]", "then[0].refresh", "such as \"90s\""),
        ("then = [{ set = 'a/b', to = true, lease = '1s' }]", "then[0].lease", "from 2s to 1d"),
        ("then = [{ set = 'a/b', to = true, lease = '25h' }]", "then[0].lease", "from 2s to 1d"),
        ("then = [{ set = 'a/b', to = true, lease = '1m', refresh = '1m' }]", "then[0].lease", "renews a lease"),
        ("then = [{ set = 'a/b', to = 50, lease = '1m' }]", "then[0].lease", "`to = true`"),
        ("then = [{ set = 'a/b', compute = 'temp', lease = '1m' }]", "then[0].lease", "`to = true`"),
        ("then = [{ set = 'a/b', to = true, lease = '1m' }]", "then[0].lease", "safe state"),
        (&format!("{LEASED_HEATER}; safe = 'then'"), "then[0].lease", "safe state"),
        ("maxAge = '1m'; safe = 'else'; else = [{ set = 'a/b', compute = '0' }]", "else[0].compute", "use `to`"),
        (&many_values, "values", "at most 64"),
        (&many_actions, "then", "at most 64"),
        (&many_placeholders, "then[0].event", "at most 128"),
    ] {
        let error = changed(changes).unwrap_err();
        assert!(error.field == field && error.reason.contains(reason), "{changes}: {error}");
    }
    for (without_trigger, field) in [
        ("values.t = 'a/t'; then = [{ set = 'a/b', to = 1 }]", "when"),
        ("values.t = '*/t'; then = [{ event = '{t}' }]", "when"),
        ("manualOverride = '1h'; then = [{ set = 'a/b', to = 1 }]", "manualOverride"),
        ("plugin = { plugin = 'p' }; actions.a = { event = 'x' }", "plugin"),
    ] {
        assert_eq!(parse("rule", &fields(without_trigger)).unwrap_err().field, field, "{without_trigger}");
    }
}

#[test]
fn the_safe_state_is_declared_or_else_guessed() {
    let pulse = "then = [{ publish = 'a', payload = 'go' }, { publish = 'a', payload = 'halt', after = '1s' }]";
    let switch = "then = [{ set = 'a/b', to = true }, { event = 'x' }]; else = [{ set = 'a/b', to = false }]";
    let with_button = "safe = 'else'; else = [{ set = 'a/b', to = 30 }, { set = 'a/beep', to = true, safe = false }]";
    for (changes, expected) in [
        (LEASED_HEATER, (false, Some(Branch::Else), "else[0]")),
        (pulse, (false, None, "then[1]")),
        (&format!("{switch}; safe = 'then'"), (true, Some(Branch::Then), "then[0]")),
        (&switch.replace("true", "true, safe = true"), (true, Some(Branch::Then), "then[0]")),
        (with_button, (true, Some(Branch::Else), "else[0]")),
    ] {
        let SafeState { declared, branch, actions } = changed(changes).unwrap().safe_state().unwrap();
        assert_eq!((declared, branch, &*actions.join(" ")), expected, "{changes}");
    }
    assert!(
        changed("then = [{ set = 'a/b', to = 50, enforce = true, refresh = '1s' }]").unwrap().safe_state().is_none()
    );
}

#[test]
fn a_publication_that_switches_differs_from_one_that_informs() {
    for (changes, expected) in [
        ("then = [{ publish = 'a', payload = '1' }]", true),
        (r#"then = [{ publish = 'a', payload = '{"state":"ON","t":{temp}}' }]"#, true),
        ("then = [{ publish = 'a', payload = 'open' }]; else = [{ publish = 'a', payload = 'close' }]", true),
        ("then = [{ publish = 'a', payload = 'open' }, { publish = 'a', payload = 'close', after = '1m' }]", true),
        (r#"then = [{ publish = 'a', payload = '{"zone":1,"office":{temp}}' }]"#, false),
        ("then = [{ publish = 'a', payload = 'day' }]; else = [{ publish = 'b', payload = 'night' }]", false),
    ] {
        let rule = changed(changes).unwrap();
        assert_eq!(rule.publishes_switch(&rule.actions[0]), expected, "{changes}");
    }
}

#[test]
fn rules_with_one_target_conflict_only_if_they_enforce_different_values() {
    let device_ids = HashMap::from([("fan".into(), 7), ("id:7".into(), 7), ("pump".into(), 8)]);
    let on = "then = [{ set = 'fan/p', to = true, enforce = true }]";
    let off = &on.replace("true,", "false,");
    let computed = &on.replace("to = true", "compute = 'temp'");
    let both =
        "then = [{ set = 'fan/p', to = 'ON', enforce = true }]; else = [{ set = 'fan/p', to = 0, enforce = true }]";
    let each = |rule: &str| format!("values.temp = '*/t'; {}", rule.replace("fan", "*"));
    let publish = |topic: &str| format!("then = [{{ publish = '{topic}' }}]");
    for (first, second, expected) in [
        (on, &**off, Some(("then[0].enforce", true))),
        (on, &off.replace("fan", "id:7"), Some(("then[0].enforce", true))),
        (&on.replace("fan", "new"), &off.replace("fan", "new"), Some(("then[0].enforce", true))),
        (computed, computed, Some(("then[0].enforce", true))),
        (on, both, Some(("else[0].enforce", true))),
        (both, on, Some(("then[0].enforce", true))),
        (&each(on), &each(off), Some(("then[0].enforce", true))),
        (&each(on), off, Some(("then[0].set", false))),
        (on, &each(off), Some(("then[0].set", false))),
        (on, on, Some(("then[0].set", false))),
        (on, &off.replace("enforce = true", "refresh = '1m'"), Some(("then[0].set", false))),
        (&publish("x/a"), &publish("x/{device}"), Some(("then[0].publish", false))),
        (&publish("x/{temp}"), &publish("x/{temp}"), None),
        (on, &off.replace("fan", "pump"), None),
        (&format!("{on}; enabled = false"), off, None),
    ] {
        let found = find_shared_targets(&[&changed(first).unwrap(), &changed(second).unwrap()], &device_ids);
        let found: Vec<_> = found.iter().map(|shared| (&*shared.explanation.field, shared.is_conflict)).collect();
        assert_eq!(found, expected.as_slice(), "{first} and {second}");
    }
    let rule = changed(on).unwrap();
    assert_eq!(find_shared_targets(&vec![&rule; 20_000], &device_ids).len(), 19_999);
}

#[test]
fn an_address_is_split_at_the_last_slash_unless_it_has_two_fields() {
    let rule = changed("values = { a = 'x/y/t.t', b = { device = 'x', value = 'km/h' } }").unwrap();
    assert_eq!(rule.watches(), [&ValueRef::new("x", "km/h"), &ValueRef::new("x/y", "t")]);
}

#[test]
fn a_value_cannot_complete_a_reserved_topic() {
    let rule = changed("then = [{ publish = '{device}/us' }]").unwrap();
    let ActionKind::Publish { topic, .. } = &rule.actions[0].kind else { unreachable!() };
    assert!(topic.render_topic("s", &[None]).unwrap_err().contains("reserved"));
}

proptest! {
    #[test]
    fn texts_from_devices_stay_text(text in "[\"\\\\/+#{}$,:a\\x00\\n\u{ffff}ü]{0,12}") {
        let action = r#"{ publish = 'a/x{temp}/{device}', payload = '{"a\"":"<{temp}>","b":{temp},"c":[{device}]}' }"#;
        let rule = changed(&format!("then = [{action}]")).unwrap();
        let ActionKind::Publish { topic, payload } = &rule.actions[0].kind else { unreachable!() };
        let values = [Some(DeviceValue::Text(text.as_str().into()))];
        let rendered: Value = serde_json::from_str(&payload.render(&text, &values)).unwrap();
        prop_assert_eq!(rendered, json!({"a\"": format!("<{text}>"), "b": text, "c": [text]}));
        prop_assert_eq!(rule.writes(), [("then[0].publish".to_owned(), Write::Publish("a/+/+".to_owned()))]);
        prop_assert!(filters_overlap("a/+/+", &topic.render_topic(&text, &values).unwrap()));
    }
}

fn loop_among(rules: &[&str]) -> Option<String> {
    let rules = rules.iter().enumerate().map(|(index, text)| parse(&index.to_string(), &fields(text)).unwrap());
    find_loop(&rules.collect::<Vec<_>>()).map(|found| found.rules.join(" "))
}

#[test]
fn loops_are_found_but_intended_feedback_is_allowed() {
    let copy = |from: &str, to: &str| format!("values.x = '{from}'; then = [{{ store = '{to}', compute = 'x' }}]");
    assert_eq!(loop_among(&[&copy("z/v", "a/v"), &copy("a/v", "b/v"), &copy("b/v", "a/v")]).unwrap(), "1 2");
    assert_eq!(loop_among(&[&copy("*/v", "sum/v")]).unwrap(), "0");
    assert_eq!(loop_among(&[&copy("*/v", "*/w"), &copy("a/w", "a/v")]).unwrap(), "0 1");
    assert_eq!(loop_among(&[&copy("a/v", "b/v"), &copy("b/v", "c/v")]), None);

    let interlock = "values.x = 'pump/on'; when = 'x'; then = [{ set = 'pump/on', to = false }]";
    let restart = "values.x = 'pump/on'; when = '!x'; then = [{ set = 'pump/on', to = true }]";
    let toggle =
        "values = { b = 'button/action', x = 'pump/on' }; on = 'b'; then = [{ set = 'pump/on', compute = '!x' }]";
    assert_eq!(loop_among(&[interlock, interlock, toggle]), None);
    assert!(loop_among(&[interlock, restart]).is_some());
    assert_eq!(loop_among(&[interlock, &format!("{restart}; for = '1m'")]), None);
    assert_eq!(loop_among(&[interlock, &format!("{restart}; enabled = false")]), None);
}

#[test]
fn a_loop_of_ten_thousand_rules_is_found() {
    let link = |index: usize| {
        let action = json!({"store": format!("{}/v", (index + 1) % 10_000), "to": 1});
        let spec = serde_json::from_value(json!({"values": {"x": format!("{index}/v")}, "then": [action]}));
        Rule::new(&index.to_string(), &spec.unwrap()).unwrap()
    };
    let rules: Vec<_> = (0..10_000).map(link).collect();
    let found = find_loop(&rules).unwrap();
    assert_eq!(found.rules.len(), 10_000);
    assert!(found.to_string().len() < 1000);
    assert!(find_loop(&rules[1..]).is_none());
}
