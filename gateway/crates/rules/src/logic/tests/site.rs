//! A simulated site. Times are minutes since a Monday's midnight in Berlin.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use futures_util::FutureExt as _;
use serde_json::{Value, json};
use tidegate_core::site::{Calendar, SiteSettings};
use tidegate_plugin::{ChosenAction, DeviceValue, PluginFault, RuleDecision, RuleSituation, RuleTrigger};

use crate::logic::evaluator::{Evaluated, Evaluator};
use crate::logic::values::{MINUTE_MS, Row, as_number};
use crate::logic::{
    CommandResult, DeliveryOptions, Doubt, Effect, Event, FinishedCommand, Firing, Freshness, InstanceKey, Limits,
    Report, RuleEngine, SlowCall, SlowRun, TimedEvent,
};
use crate::spec::tests::{fields, guide_rules, parse};
use crate::spec::{Name, Rule, ValueRef};

/// 2027-01-04T00:00+01:00.
const START_MS: i64 = 1_799_017_200_000;
pub(super) const DAY: i64 = 24 * 60;
pub(super) const LIMITS: Limits = Limits { instances: 100, timers: 100, firings_per_minute: 600 };

pub(super) fn ms(minute: i64) -> i64 {
    START_MS + minute * MINUTE_MS
}

/// Stands in for the sandbox. It knows expressions with one operator, their `&&` and `||`, and one plugin.
#[derive(Default)]
pub(super) struct FakeEvaluator {
    pub(crate) calls: usize,
    pub(crate) state_padding: usize,
    pub(crate) fault: Option<PluginFault>,
    pub(crate) slow_rules: Vec<&'static str>,
}

fn calculate(source: &str, rule: &Rule, row: &Row) -> Option<DeviceValue> {
    let names = || rule.reads().map(|(alias, _)| alias).chain(["hour", "weekday"]);
    let value = |word: &str| row[names().position(|name| name == word)?].clone();
    let number = |word: &str| word.parse().ok().or_else(|| as_number(&value(word)?));
    let truth = |source| calculate(source, rule, row)?.as_on_off();
    if let Some((left, right)) = source.split_once(" && ") {
        return Some(DeviceValue::OnOff(truth(left)? && truth(right)?));
    }
    if let Some((left, right)) = source.split_once(" || ") {
        return Some(DeviceValue::OnOff(truth(left)? || truth(right)?));
    }
    match source.split(' ').collect::<Vec<_>>()[..] {
        [left, ">", right] => Some(DeviceValue::OnOff(number(left)? > number(right)?)),
        [left, "<", right] => Some(DeviceValue::OnOff(number(left)? < number(right)?)),
        [left, "-", right] => Some(DeviceValue::Number(number(left)? - number(right)?)),
        _ => value(source),
    }
}

impl Evaluator for FakeEvaluator {
    async fn evaluate(&mut self, rows: &[(Arc<Rule>, Row)]) -> Vec<Evaluated> {
        self.calls += 1;
        let mut results = Vec::new();
        for (rule, row) in rows {
            for (_, expression) in rule.expressions() {
                let result = calculate(expression.source(), rule, row).ok_or(PluginFault::Refused("TypeError".into()));
                results.push(self.fault.clone().map_or(result, Err));
            }
        }
        results
    }

    /// Counts its calls, and chooses `report` with the count five minutes after the first.
    async fn decide(&mut self, situation: RuleSituation) -> Result<RuleDecision, PluginFault> {
        self.fault.clone().map_or(Ok(()), Err)?;
        let count = situation.state.first().copied().unwrap_or(0);
        if situation.trigger == RuleTrigger::Timer {
            let action = ChosenAction { name: "report".to_owned(), value: Some(DeviceValue::Number(count.into())) };
            return Ok(RuleDecision { actions: vec![action], state: Bytes::new(), wake_at_ms: None });
        }
        let wake_at_ms = situation.wake_at_ms.or(Some(situation.now_ms + 5 * MINUTE_MS));
        Ok(RuleDecision { actions: Vec::new(), state: vec![count + 1; 1 + self.state_padding].into(), wake_at_ms })
    }

    fn is_slow(&self, rule: &Rule) -> bool {
        self.slow_rules.contains(&&*rule.name)
    }
}

pub(super) fn report(minute: i64, address: &str, value: impl Into<Value>, origin: Freshness) -> Report {
    let (device, name) = address.split_once('/').unwrap();
    let values = vec![(name.into(), serde_json::from_value(value.into()).unwrap())];
    Report::new(device.into(), values, ms(minute), origin)
}

fn new_engine() -> RuleEngine {
    let site = SiteSettings {
        time_zone: Some("Europe/Berlin".into()),
        latitude: Some(52.52),
        longitude: Some(13.4),
        ..SiteSettings::default()
    };
    RuleEngine::new(Calendar::new(&site).unwrap(), LIMITS)
}

pub(super) struct Site {
    pub(crate) engine: RuleEngine,
    pub(crate) evaluator: FakeEvaluator,
    pub(crate) firings: Vec<Firing>,
    pub(crate) faults: Vec<&'static str>,
    pub(crate) stored: BTreeMap<(Name, Name), Bytes>,
    pub(crate) desired: BTreeMap<String, Bytes>,
    pub(crate) waiting: BTreeMap<u64, Bytes>,
    slow_calls: VecDeque<SlowCall>,
    pub(crate) writes: usize,
    /// The devices that have several addresses.
    pub(crate) addresses: Vec<Vec<Name>>,
    run_refusal: Option<String>,
    pub(crate) slow_run: Option<SlowRun>,
    rules: BTreeMap<Name, Arc<Rule>>,
    current: BTreeMap<(Name, Name), Report>,
}

impl Site {
    pub(super) fn from_guide(names: &[&str]) -> Self {
        let mut site = Self {
            engine: new_engine(),
            evaluator: FakeEvaluator::default(),
            firings: Vec::new(),
            faults: Vec::new(),
            stored: BTreeMap::new(),
            desired: BTreeMap::new(),
            waiting: BTreeMap::new(),
            slow_calls: VecDeque::new(),
            writes: 0,
            addresses: Vec::new(),
            run_refusal: None,
            slow_run: None,
            rules: BTreeMap::new(),
            current: BTreeMap::new(),
        };
        let rules = guide_rules();
        names.iter().for_each(|name| site.put(0, name, &rules[*name]));
        site
    }

    /// A site with one rule, which is called `rule`.
    pub(super) fn with(text: &str) -> Self {
        let mut site = Self::from_guide(&[]);
        site.put(0, "rule", &fields(text));
        site
    }

    pub(super) fn put(&mut self, minute: i64, name: &str, fields: &Value) {
        let rule = self.define(name, fields);
        self.engine.insert_rule(rule, Vec::new(), ms(minute));
        self.seed(minute, None);
    }

    /// Stores the rule that the next start loads.
    pub(super) fn define(&mut self, name: &str, fields: &Value) -> Arc<Rule> {
        let rule = Arc::new(parse(name, fields).unwrap());
        self.rules.insert(rule.name.clone(), rule.clone());
        rule
    }

    pub(super) fn delete(&mut self, minute: i64, name: &str) {
        self.rules.remove(name);
        self.firings.extend(self.engine.remove_rule(name, ms(minute)));
        self.process(&[], ms(minute));
    }

    /// The gateway has been down since the last call.
    pub(super) fn restart(&mut self, minute: i64) {
        self.start(minute, Doubt::None);
    }

    pub(super) fn start(&mut self, minute: i64, doubt: Doubt) {
        self.engine = new_engine();
        self.engine.restore_desired(self.desired.values(), ms(minute));
        for (name, rule) in &self.rules {
            let own = self.stored.iter().filter(|(key, _)| key.0 == *name);
            let states = own.map(|(key, bytes)| (key.1.clone(), bytes.clone())).collect();
            self.engine.insert_rule(rule.clone(), states, ms(minute));
        }
        self.engine.restore_waiting(&self.waiting);
        self.slow_calls.clear();
        self.seed(minute, Some(Event::Started { doubt, is_clock_trusted: true }));
    }

    fn seed(&mut self, minute: i64, start: Option<Event>) {
        let stored = self.current.values().map(|report| Report { origin: Freshness::Stored, ..report.clone() });
        let inputs: Vec<_> =
            stored.map(Event::Report).chain(start).map(|event| TimedEvent { at_ms: ms(minute), event }).collect();
        self.process(&inputs, ms(minute));
    }

    pub(super) fn process(&mut self, inputs: &[TimedEvent], until_ms: i64) {
        let outcome = self.engine.process(inputs, until_ms, &mut self.evaluator).now_or_never().unwrap();
        assert!(self.engine.next_wake_ms().is_none_or(|wake_ms| wake_ms > until_ms));
        self.firings.extend(outcome.firings);
        self.faults.extend(outcome.faults);
        self.run_refusal = outcome.run_refusal;
        self.slow_run = self.slow_run.take().or(outcome.slow_run);
        for change in self.engine.take_changes() {
            self.writes += 1;
            self.stored.insert((change.rule, change.instance), change.bytes);
        }
        self.stored.retain(|_, bytes| !bytes.is_empty());
        self.desired.extend(self.engine.take_desired_changes());
        self.desired.retain(|_, bytes| !bytes.is_empty());
        for (number, bytes) in self.engine.take_waiting_changes() {
            if bytes.is_empty() {
                self.waiting.remove(&number);
            } else {
                self.waiting.insert(number, bytes);
            }
        }
        self.slow_calls.extend(outcome.slow_calls);
    }

    /// Makes up to `count` calls of slow rules, one after the other.
    pub(super) fn finish_slow_calls(&mut self, time_ms: i64, count: usize) {
        for _ in 0..count {
            let Some(call) = self.slow_calls.pop_front() else { return };
            let result = call.run(&mut self.evaluator).now_or_never().flatten().unwrap();
            self.process(&[TimedEvent { at_ms: time_ms, event: Event::SlowCallFinished(Box::new(result)) }], time_ms);
        }
    }

    /// Says whether `DEVICE/VALUE` is stale, and from which minute.
    pub(super) fn set_stale(&mut self, minute: i64, address: &str, since: Option<i64>) {
        let (device, value) = address.split_once('/').unwrap();
        let report = crate::logic::QualityReport {
            addresses: vec![device.into()],
            value: value.into(),
            stale_since_ms: since.map(ms),
            known_until_ms: ms(minute),
            is_stored: false,
        };
        self.send(minute, Event::Quality(report));
    }

    pub(super) fn send(&mut self, minute: i64, event: Event) {
        self.process(&[TimedEvent { at_ms: ms(minute), event }], ms(minute));
    }

    /// Runs a rule by hand, and returns why it has refused. For a slow rule, only a second call does the run.
    pub(super) fn run(&mut self, minute: i64, rule: &str) -> Option<String> {
        let evaluated = self.slow_run.take().map(|run| {
            Box::new(run.evaluate(&self.rules[rule], &mut self.evaluator).now_or_never().flatten().unwrap())
        });
        self.send(minute, Event::Run { rule: rule.into(), devices: self.addresses.clone(), evaluated });
        self.run_refusal.take()
    }

    pub(super) fn deliver(&mut self, minute: i64, report: Report) {
        self.current.insert((report.device.clone(), report.readings[0].name.clone()), report.clone());
        self.send(minute, Event::Report(report));
    }

    /// Delivers live readings, each at its minute.
    pub(super) fn read<V: Into<Value> + Copy>(&mut self, address: &str, readings: &[(i64, V)]) {
        for &(minute, value) in readings {
            self.deliver(minute, report(minute, address, value, Freshness::Live));
        }
    }

    /// Ends a command for the device's `POWER`.
    pub(super) fn finish(&mut self, minute: i64, rule: &str, device: &str, is_on: bool, result: CommandResult) {
        let target = ValueRef::new(device, "POWER");
        let to = DeviceValue::OnOff(is_on);
        let options = DeliveryOptions { is_safe: !is_on, ..DeliveryOptions::default() };
        self.finish_command(minute, rule, Effect::Set { target, to, unit: None, timeout_ms: None, options }, result);
    }

    pub(super) fn finish_command(&mut self, minute: i64, rule: &str, command: Effect, result: CommandResult) {
        let owner = InstanceKey { rule: rule.into(), instance: "".into() };
        self.send(minute, Event::CommandFinished(Box::new(FinishedCommand { owner, command, result, traits: None })));
    }

    pub(super) fn status(&self, minute: i64, rule: &str) -> Value {
        json!(self.engine.status(rule, ms(minute), 10).unwrap())
    }

    /// Runs until `minute`, and checks the effects since the last check.
    #[track_caller]
    pub(super) fn expect(&mut self, minute: i64, expected: &[&str]) {
        self.process(&[], ms(minute));
        let mut lines = Vec::new();
        for firing in self.firings.drain(..) {
            let minute = (firing.time_ms - START_MS) / MINUTE_MS;
            lines.extend(firing.effects.iter().map(|effect| format!("{minute} {}", describe(effect))));
        }
        assert_eq!(lines, expected);
    }
}

fn describe(effect: &Effect) -> String {
    match effect {
        Effect::Set { target, to, .. } => format!("{} {to}", target.device),
        Effect::Store { target, to, .. } => format!("{}={to}", target.value),
        Effect::Publish { topic, payload, .. } => format!("{topic} {payload}"),
        Effect::Alarm { device, kind, .. } if kind.starts_with("rule-command:") => format!("{device} failed"),
        Effect::Alarm { severity, text, .. } => format!("{} {text}", severity.as_str()),
        Effect::ClearAlarm { kind, .. } => format!("clear {kind}"),
        Effect::Event { text, .. } => text.clone(),
    }
}
