//! Rules whose plugin or expression is slow.

use tidegate_base::time::timestamps::format_ms;

use super::site::{Site, ms, report};
use crate::logic::{Doubt, Event, Freshness, TimedEvent};
use crate::runtime::FiringRecord;
use crate::spec::tests::{fields, guide_rules};

const ALL: usize = usize::MAX;
const ECHO: &str = "values.x = '*/x'; on = 'x'; when = 'x > 0'; then = [{ event = '{device} {x}' }]";
const COUNT: &str = "values.x = 'a/x'; plugin.plugin = 'count'; actions.report.store = 'a/count'";
const GUARD: &str = "values.t = 'a/t'; when = 't > 30'; else = [{ set = 'plug/POWER', to = true }]
    then = [{ set = 'plug/POWER', to = false }, { alarm = 'Hot {t}' }, { event = 'at {t}' }]";

fn with_slow_rule(text: &str) -> Site {
    let mut site = Site::with(text);
    site.evaluator.slow_rules = vec!["rule"];
    site
}

fn with_slow_guide_rule(name: &'static str) -> Site {
    let mut site = Site::from_guide(&[name]);
    site.evaluator.slow_rules = vec![name];
    site
}

fn problem(site: &Site, minute: i64, rule: &str) -> String {
    site.status(minute, rule)["problem"].as_str().unwrap_or_default().to_owned()
}

#[test]
fn other_rules_go_on_and_the_slow_one_gets_each_reading_across_a_restart() {
    let mut site = with_slow_rule(ECHO);
    site.put(0, "heat", &guide_rules()["heat"]);
    site.read("a/x", &[(0, 1), (0, 0), (0, 2)]);
    site.read("b/x", &[(0, 3)]);
    site.read("inside/temperature", &[(0, 18)]);
    site.expect(0, &["0 heater on"]);
    site.finish_slow_calls(ms(0), 1);
    site.restart(1);
    site.expect(1, &["0 a 1"]);
    assert!(problem(&site, 1, "rule").contains("is 1m and 3 evaluations behind"));
    site.finish_slow_calls(ms(1), ALL);
    site.expect(1, &["0 a 2", "0 b 3"]);
    assert_eq!(problem(&site, 1, "rule"), "");
    assert!(site.waiting.is_empty());
}

#[test]
fn a_late_firing_is_shown_with_the_time_at_which_it_ran() {
    let mut site = with_slow_rule(ECHO);
    site.read("a/x", &[(0, 1)]);
    site.finish_slow_calls(ms(1), ALL);
    let shown = Vec::from_iter(site.firings.iter().map(|firing| FiringRecord::new(firing).time));
    assert_eq!(shown, [format_ms(ms(1))]);
    site.expect(1, &["0 a 1"]);
}

#[test]
fn a_rule_that_is_quick_again_catches_up_in_order_and_stores_no_more_readings() {
    let mut site = with_slow_rule(ECHO);
    site.read("a/x", &[(0, 1), (0, 2), (0, 3)]);
    site.evaluator.slow_rules.clear();
    site.read("a/x", &[(0, 4)]);
    site.finish_slow_calls(ms(0), 1);
    site.read("a/x", &[(0, 5)]);
    site.expect(0, &["0 a 1", "0 a 2", "0 a 3", "0 a 4", "0 a 5"]);
    assert!(site.waiting.is_empty());
}

#[test]
fn a_condition_holds_by_the_times_of_its_readings() {
    let mut site =
        with_slow_rule("values.x = 'a/x'; when = 'x'; for = '3m'; maxLate = '1h'; then = [{ event = 'held' }]");
    site.read("a/x", &[(0, 1), (1, 1), (2, 0)]);
    site.finish_slow_calls(ms(2), 1);
    site.finish_slow_calls(ms(9), ALL);
    site.expect(9, &[]);
    site.read("a/x", &[(10, 1)]);
    site.finish_slow_calls(ms(11), ALL);
    site.expect(13, &[]);
    site.finish_slow_calls(ms(13), ALL);
    site.expect(13, &["13 held"]);
}

#[test]
fn a_delayed_off_counts_from_the_real_on_and_does_not_wait_in_the_queue() {
    let mut site = with_slow_guide_rule("hall");
    site.read("hall/occupancy", &[(0, true), (0, false)]);
    site.finish_slow_calls(ms(1), 1);
    site.expect(9, &["0 lamp on", "6 lamp off"]);
}

#[test]
fn a_minimum_time_counts_from_the_real_switching() {
    let mut site = with_slow_guide_rule("heat");
    site.read("inside/temperature", &[(0, 18), (1, 25)]);
    site.finish_slow_calls(ms(1), ALL);
    site.expect(6, &["0 heater on"]);
    site.finish_slow_calls(ms(6), ALL);
    site.expect(6, &["6 heater off"]);
}

#[test]
fn a_reading_that_has_waited_too_long_switches_off_but_not_on() {
    for doubt in [None, Some(Doubt::AnyValue)] {
        let mut site = with_slow_guide_rule("humid");
        let read_and_restart = |site: &mut Site, minute: i64, humidity: i32| {
            site.read("bath/humidity", &[(minute, humidity)]);
            let start = minute + if doubt.is_some() { 0 } else { 5 };
            site.start(start, doubt.unwrap_or(Doubt::None));
            site.finish_slow_calls(ms(start), ALL);
            let effects = site.firings.drain(..).flat_map(|firing| firing.effects);
            effects.map(|effect| effect.switches_off()).collect::<Vec<_>>()
        };
        assert!(!read_and_restart(&mut site, 0, 80).contains(&false));
        assert!(problem(&site, 5, "humid").contains("waited too long"));
        site.read("bath/humidity", &[(10, 80)]);
        site.finish_slow_calls(ms(10), ALL);
        site.expect(10, &["10 extractor on"]);
        assert_eq!(read_and_restart(&mut site, 20, 60).last(), Some(&true));
    }
}

#[test]
fn a_rule_that_cannot_keep_up_takes_the_newest_reading_of_each_device_first() {
    let mut site = with_slow_rule(ECHO);
    site.read("a/x", &[(0, 1), (0, 2)]);
    site.read("b/x", &[(0, 3), (1, 4)]);
    site.read("a/x", &[(1, 5)]);
    site.finish_slow_calls(ms(1) + 1, ALL);
    site.expect(2, &["0 a 1", "1 a 5", "1 b 4", "0 b 3", "0 a 2"]);
    assert!(problem(&site, 2, "rule").contains("skipped readings"));
    assert_eq!(site.faults, ["too_slow"]);
}

#[test]
fn a_skipped_excursion_gets_its_alarm_and_switches_nothing_also_after_a_restart() {
    let with_end = [(0, 20), (0, 21), (0, 35), (0, 36), (0, 22), (1, 23)];
    let without_end = [(0, 20), (0, 35), (1, 23)];
    for readings in [&with_end[..], &without_end] {
        let mut site = with_slow_rule(GUARD);
        site.read("a/t", readings);
        site.finish_slow_calls(ms(1) + 1, 2);
        site.restart(2);
        site.expect(2, &[]);
        site.finish_slow_calls(ms(2), ALL);
        site.expect(2, &["0 MAJOR Hot 35", "0 clear rule:rule", "0 at 35"]);
        assert!(site.waiting.is_empty());
    }
}

#[test]
fn a_rule_without_a_state_gets_one_alarm_for_a_skipped_excursion() {
    let mut site = with_slow_rule("values.t = 'a/t'; on = 't'; when = 't > 30'; then = [{ alarm = 'Hot {t}' }]");
    site.read("a/t", &[(0, 20), (0, 35), (0, 36), (1, 23)]);
    site.finish_slow_calls(ms(1) + 1, ALL);
    site.expect(2, &["0 MAJOR Hot 35", "0 clear rule:rule"]);
}

#[test]
fn a_plugin_reviews_its_skipped_readings_with_a_copy_of_its_state() {
    let mut site = with_slow_rule(&format!("{COUNT}; actions.note.event = 'note'"));
    site.read("a/x", &[(0, 1), (0, 1), (0, 1), (1, 1)]);
    site.finish_slow_calls(ms(1) + 1, 2);
    assert_eq!(site.waiting.len(), 2);
    site.finish_slow_calls(ms(2), ALL);
    assert!(site.waiting.is_empty());
    site.expect(5, &[]);
    site.finish_slow_calls(ms(5), ALL);
    site.expect(5, &["5 count=2"]);
}

#[test]
fn the_newest_reading_switches_off_first_and_its_alarm_stays_open() {
    let mut site = with_slow_rule(GUARD);
    site.read("a/t", &[(0, 20), (0, 35), (0, 22), (0, 36), (1, 37)]);
    site.finish_slow_calls(ms(1) + 1, 2);
    site.expect(2, &["1 plug off", "1 MAJOR Hot 37", "1 at 37"]);
    site.finish_slow_calls(ms(2), ALL);
    site.expect(2, &["0 at 35"]);
}

#[test]
fn a_plugin_that_only_notifies_skips_nothing() {
    let mut site = with_slow_rule(&COUNT.replace("store = 'a/count'", "event = 'count'"));
    site.read("a/x", &[(0, 1), (0, 1), (0, 1)]);
    site.finish_slow_calls(ms(3), ALL);
    site.expect(5, &[]);
    site.finish_slow_calls(ms(5), ALL);
    site.expect(5, &["5 3"]);
}

#[test]
fn an_edit_of_the_values_and_units_keeps_the_waiting_readings() {
    let mut site =
        with_slow_rule("values.x = 'a/x'; units.'a/x' = 'kW'; on = 'x'; when = 'x > 0'; then = [{ event = '{x}' }]");
    site.read("b/limit", &[(0, 1500)]);
    site.read("a/x", &[(0, 1), (0, 3), (0, 2)]);
    let edited = "values = { limit = 'b/limit', power = 'a/x' }; units.'a/x' = 'W'; on = 'power'
        when = 'power > limit'; then = [{ event = '{power}' }]";
    site.put(0, "rule", &fields(edited));
    site.restart(0);
    site.finish_slow_calls(ms(0), ALL);
    site.expect(0, &["0 3000", "0 2000"]);
}

#[test]
fn a_run_by_hand_is_evaluated_outside_the_engine_with_the_values_that_it_began_with() {
    let mut site =
        with_slow_rule("values.t = 'room/t'; then = [{ set = 'valve/level', compute = 't - 1' }, { event = '{t}' }]");
    site.read("room/t", &[(0, 20)]);
    assert_eq!(site.run(0, "rule"), None);
    assert_eq!(site.evaluator.calls, 0);
    site.read("room/t", &[(0, 30)]);
    site.expect(0, &[]);
    assert_eq!(site.run(0, "rule"), None);
    site.expect(0, &["0 valve 19", "0 20"]);
}

#[test]
fn a_flood_is_limited_and_costs_another_slow_rule_nothing() {
    let mut site = with_slow_rule(ECHO);
    site.put(0, "modest", &fields(&ECHO.replace("*/x", "*/y")));
    site.evaluator.slow_rules.push("modest");
    site.read("b/y", &[(0, 1), (0, 2), (0, 3)]);
    let reading = |number| Event::Report(report(0, "a/x", if number == 25_004 { 7 } else { 0 }, Freshness::Live));
    let inputs: Vec<_> = (0..25_005).map(|number| TimedEvent { at_ms: ms(0), event: reading(number) }).collect();
    site.process(&inputs, ms(0));
    assert!(site.waiting.len() < 15_020, "{}", site.waiting.len());
    assert!(problem(&site, 0, "rule").contains("will never evaluate them"));
    site.finish_slow_calls(ms(0), ALL);
    site.expect(0, &["0 b 1", "0 b 2", "0 b 3", "0 a 7"]);
    assert!(site.waiting.is_empty());
}

#[test]
fn a_slow_plugin_keeps_its_readings_and_its_timer_across_restarts_and_edits() {
    let mut site = with_slow_rule(COUNT);
    site.read("a/x", &[(0, 1), (0, 1), (0, 1)]);
    site.finish_slow_calls(ms(0), 1);
    site.restart(0);
    site.put(0, "rule", &fields(&COUNT.replace("'count';", "'faster';")));
    site.finish_slow_calls(ms(1), ALL);
    // The call for the timer is in flight.
    site.expect(5, &[]);
    site.restart(6);
    site.finish_slow_calls(ms(6), ALL);
    site.expect(20, &["6 count=3"]);
}

#[test]
fn an_edit_of_the_values_does_not_lose_the_reading_that_switches_off() {
    let mut site = Site::from_guide(&["humid"]);
    site.read("bath/humidity", &[(0, 80)]);
    site.evaluator.slow_rules = vec!["humid"];
    site.read("bath/humidity", &[(1, 60)]);
    let mut edited = guide_rules()["humid"].clone();
    edited["values"] = serde_json::json!({"level": "bath/humidity"});
    edited["when"] = "level > 70".into();
    site.evaluator.slow_rules.clear();
    site.put(1, "humid", &edited);
    site.expect(2, &["0 extractor on", "1 extractor off"]);
    assert!(site.waiting.is_empty());
}

#[test]
fn a_deleted_rule_or_device_and_a_manual_change_end_what_waits() {
    let mut site = with_slow_rule(ECHO);
    site.read("a/x", &[(0, 1)]);
    site.read("b/x", &[(0, 2), (0, 3)]);
    site.engine.remove_device("a", ms(0));
    site.finish_slow_calls(ms(0), 2);
    site.delete(0, "rule");
    site.finish_slow_calls(ms(0), ALL);
    site.expect(0, &["0 b 2"]);
    assert!(site.waiting.is_empty());

    let mut site = with_slow_guide_rule("humid");
    site.read("bath/humidity", &[(0, 80)]);
    site.send(0, Event::ManualSet(report(0, "extractor/POWER", false, Freshness::Live)));
    site.finish_slow_calls(ms(0), ALL);
    site.expect(59, &[]);
}
