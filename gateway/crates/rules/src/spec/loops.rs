//! Finds rules that would trigger each other without a pause.
//!
//! Rules and values are the nodes of one graph, so that its size stays linear when thousands of rules share a value.
//! Feedback is often intended, and is left to the rate limit in two cases: a duration slows it down, or it must settle,
//! as with an interlock that only ever switches a pump off.

use std::collections::HashMap;
use std::fmt;

use tidegate_base::text::shorten;
use tidegate_plugin::DeviceValue;

use super::action::{ActionKind, Operand};
use super::rule::Rule;
use super::trigger::Trigger;
use super::values::{Name, ValueRef};

/// Rules of which each triggers the next, and the last the first.
#[derive(Debug)]
pub struct RuleLoop {
    /// In the order in which they trigger each other.
    pub rules: Vec<Name>,
}

impl fmt::Display for RuleLoop {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let names: Vec<&str> = self.rules.iter().chain(self.rules.first()).map(|name| &**name).collect();
        write!(
            formatter,
            "the rules form a loop, in which each changes a value that triggers the next: {}; name the triggering \
             value in `on`, or slow the loop down with `for`, `cooldown` or `after`",
            shorten(&names.join(" → "), 400)
        )
    }
}

/// Returns one loop among the enabled rules.
pub fn find_loop<'a>(rules: impl IntoIterator<Item = &'a Rule>) -> Option<RuleLoop> {
    let rules: Vec<_> = rules.into_iter().filter(|rule| rule.enabled && reacts_at_once(rule)).collect();
    let is_cyclic = Graph::new(&rules, |_| true).cyclic_nodes();
    let suspects: Vec<_> = rules.into_iter().zip(is_cyclic).filter(|pair| pair.1).map(|pair| pair.0).collect();
    let constants = constant_targets(&suspects);
    let cycle = Graph::new(&suspects, |target| constants[target].is_none()).find_cycle()?;
    let members = cycle.into_iter().filter_map(|node| suspects.get(node));
    Some(RuleLoop { rules: members.map(|rule| rule.name.clone()).collect() })
}

fn reacts_at_once(rule: &Rule) -> bool {
    let durations = [rule.hold_ms, rule.cooldown_ms, rule.min_on_ms, rule.min_off_ms];
    matches!(rule.trigger, Trigger::Condition | Trigger::Arrival(_)) && durations.iter().all(Option::is_none)
}

fn immediate_writes(rule: &Rule) -> impl Iterator<Item = (&ValueRef, &Operand)> {
    rule.actions.iter().filter(|action| action.after_ms.is_none()).filter_map(|action| match &action.kind {
        ActionKind::Set { target, to } | ActionKind::Store { target, to, .. } => Some((target, to)),
        _ => None,
    })
}

/// For each target, its only value if all rules write the same constant, and only when their state changes.
fn constant_targets<'a>(rules: &[&'a Rule]) -> HashMap<&'a ValueRef, Option<&'a DeviceValue>> {
    let mut constants = HashMap::new();
    for rule in rules {
        for (target, operand) in immediate_writes(rule) {
            let constant = match operand {
                Operand::Constant(value) if rule.trigger.has_state() => Some(value),
                _ => None,
            };
            let known = constants.entry(target).or_insert(constant);
            *known = known.filter(|known| constant.is_some_and(|constant| known.matches(constant)));
        }
    }
    constants
}

#[derive(PartialEq, Eq, Hash)]
enum ValueNode<'a> {
    Exact(&'a ValueRef),
    /// Leads from all writers of a name to its readers with `*`.
    AnyWriter(&'a str),
    /// Leads from the writers with `*` to all readers of a name.
    AnyReader(&'a str),
}

/// The first nodes are the rules, in their order.
struct Graph {
    successors: Vec<Vec<usize>>,
    predecessors: Vec<Vec<usize>>,
}

impl Graph {
    fn new(rules: &[&Rule], can_oscillate: impl Fn(&ValueRef) -> bool) -> Self {
        let mut numbers = HashMap::new();
        let mut number = |node| {
            let next = rules.len() + numbers.len();
            *numbers.entry(node).or_insert(next)
        };
        let mut edges = Vec::new();
        for (index, rule) in rules.iter().enumerate() {
            for (_, (_, read)) in rule.reads().enumerate().filter(|(value, _)| rule.trigger.reacts_to(*value)) {
                let node = if read.is_wildcard() { ValueNode::AnyWriter(&read.value) } else { ValueNode::Exact(read) };
                edges.push((number(node), index));
                edges.push((number(ValueNode::AnyReader(&read.value)), index));
            }
            for (to, _) in immediate_writes(rule).filter(|(target, _)| can_oscillate(target)) {
                let node = if to.is_wildcard() { ValueNode::AnyReader(&to.value) } else { ValueNode::Exact(to) };
                edges.push((index, number(node)));
                edges.push((index, number(ValueNode::AnyWriter(&to.value))));
            }
        }
        let unconnected = vec![Vec::new(); rules.len() + numbers.len()];
        let mut graph = Self { successors: unconnected.clone(), predecessors: unconnected };
        for (from, to) in edges {
            graph.successors[from].push(to);
            graph.predecessors[to].push(from);
        }
        graph
    }

    /// Whether each node is on a cycle, or between two cycles.
    fn cyclic_nodes(&self) -> Vec<bool> {
        let before = reaches_cycle(&self.successors, &self.predecessors);
        let after = reaches_cycle(&self.predecessors, &self.successors);
        before.into_iter().zip(after).map(|(before, after)| before && after).collect()
    }

    fn find_cycle(&self) -> Option<Vec<usize>> {
        let is_cyclic = self.cyclic_nodes();
        let mut positions = vec![None; is_cyclic.len()];
        let mut path = Vec::new();
        let mut node = is_cyclic.iter().position(|is_cyclic| *is_cyclic)?;
        while positions[node].is_none() {
            positions[node] = Some(path.len());
            path.push(node);
            node = *self.successors[node].iter().find(|next| is_cyclic[**next])?;
        }
        Some(path.split_off(positions[node]?))
    }
}

/// Removes dead ends until none is left (Kahn's algorithm), and returns whether each node remains.
fn reaches_cycle(successors: &[Vec<usize>], predecessors: &[Vec<usize>]) -> Vec<bool> {
    let mut degrees: Vec<_> = successors.iter().map(Vec::len).collect();
    let mut dead_ends: Vec<_> = (0..degrees.len()).filter(|node| degrees[*node] == 0).collect();
    while let Some(node) = dead_ends.pop() {
        for &previous in &predecessors[node] {
            degrees[previous] -= 1;
            if degrees[previous] == 0 {
                dead_ends.push(previous);
            }
        }
    }
    degrees.into_iter().map(|degree| degree > 0).collect()
}
