//! Finds what is valid in a rule, but rarely what its author means.

use tidegate_base::json::InvalidInput;
use tidegate_rules::spec::{Branch, Rule};

pub(super) fn likely_mistakes(rule: &Rule) -> Vec<InvalidInput> {
    let mut mistakes = Vec::new();
    let switches_back = rule.actions.iter().any(|action| action.branch == Branch::Else || action.after_ms.is_some());
    if rule.until.is_some() && rule.set_targets().next().is_some() && !switches_back {
        mistakes.push(InvalidInput::new("until", "clears the rule, but sets nothing back; add `else` for that"));
    }
    for (name, example) in [("hour", "7.5 for 07:30"), ("weekday", "1 for Monday")] {
        if let Some(field) = comparison_with_text(rule, name).filter(|_| rule.reads().all(|(alias, _)| alias != name)) {
            mistakes.push(InvalidInput::new(field, format!("compares `{name}` with a text; write {example}")));
        }
    }
    mistakes
}

/// The first field whose expression has something like `name == 'ON'`.
pub(super) fn comparison_with_text<'a>(rule: &'a Rule, name: &str) -> Option<&'a str> {
    let found = rule.expressions().iter().find(|(_, expression)| compares_with_text(expression.source(), name));
    found.map(|(field, _)| field.as_str())
}

fn compares_with_text(source: &str, name: &str) -> bool {
    const OPERATOR: [char; 4] = ['=', '!', '<', '>'];
    source.match_indices(name).any(|(start, _)| {
        let is_suffix = source[..start].ends_with(|char: char| char.is_alphanumeric() || "_.'\"".contains(char));
        let rest = source[start + name.len()..].trim_start();
        let operand = rest.trim_start_matches(OPERATOR).trim_start();
        !is_suffix && rest.starts_with(OPERATOR) && operand.starts_with(['\'', '"'])
    })
}
