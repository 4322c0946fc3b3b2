//! The part of Jinja that announcements use to pick a value: paths, some filters, and `if` on a path.
//!
//! This covers every template that Zigbee2MQTT generates for the supported entities. A whole engine would be most of
//! the component, and its fuel would not bound memory, so one template could stop all entities of a topic. Here, work
//! and memory follow from the template's length, and whatever is not supported is known when it is announced.

mod datum;
mod expression;

use readings::document::{Kind, Value};
use readings::text::excerpt;

pub(crate) use self::datum::{Datum, MAX_TEXT_BYTES};
use self::expression::{Expression, Variables};

/// The template of an entity that has none.
pub(crate) const IDENTITY: &str = "{{value}}";
const MAX_EXPRESSIONS: usize = 8;

pub(crate) enum Template<'a> {
    /// Expressions, each with the text before it, and the text after the last one.
    Sequence(Vec<(&'a str, Expression<'a>)>, &'a str),
    /// `{% if condition %}text{% else %}text{% endif %}`.
    Choice(Expression<'a>, &'a str, &'a str),
}

impl<'a> Template<'a> {
    pub(crate) fn parse(source: &'a str) -> Result<Self, String> {
        let source = source.trim();
        let template = if source.contains("{%") { Self::parse_choice(source) } else { Self::parse_sequence(source) };
        let template = template.filter(|_| !source.contains("{#"));
        template.ok_or_else(|| format!("the template {} needs more than paths and simple filters", excerpt(source)))
    }

    fn parse_sequence(mut rest: &'a str) -> Option<Self> {
        let mut parts = Vec::new();
        while let Some((text, tail)) = rest.split_once("{{") {
            let (expression, tail) = tail.split_once("}}")?;
            parts.push((text, Expression::parse(expression)?));
            rest = tail;
        }
        (parts.len() <= MAX_EXPRESSIONS).then_some(Self::Sequence(parts, rest))
    }

    fn parse_choice(source: &'a str) -> Option<Self> {
        let split_tag = |block: &'a str| block.split_once("%}").map(|(tag, text)| (tag.trim(), text));
        let blocks: Vec<_> = source.strip_prefix("{%")?.split("{%").map(split_tag).collect::<Option<_>>()?;
        let [(tag, if_true), ("else", if_false), ("endif", "")] = blocks[..] else { return None };
        let condition = Expression::parse(tag.strip_prefix("if ")?)?;
        (!source.contains("{{")).then_some(Self::Choice(condition, if_true.trim(), if_false.trim()))
    }

    /// Returns the value in a state message, or `None` if the message does not have it.
    pub(crate) fn read(&self, text: &str, json: Value<'_>) -> Result<Option<Datum>, String> {
        let variables = Variables { value: (Kind::Unquoted, text), json: Some(json) };
        let rendered = self.render(variables)?;
        let is_blank = rendered.as_ref().is_none_or(|datum| datum.text.is_empty());
        // After filters, a field without a value looks like a missing one.
        let expression = match self {
            Self::Choice(condition, ..) if rendered.is_none() => condition,
            Self::Sequence(parts, _) if is_blank && !parts.is_empty() => &parts[0].1,
            _ => return Ok(rendered),
        };
        let no_value = expression.operand(variables)?.filter(Datum::is_no_value);
        Ok(no_value.map(|datum| if datum.text.is_empty() { datum } else { Datum::null() }))
    }

    /// Returns the payload of a command.
    pub(crate) fn write(&self, value: &Datum) -> Result<String, String> {
        // Jinja does not escape, so such a text could add fields to a JSON payload.
        if self.has_quoted_expression()
            && value.text.contains(|char: char| matches!(char, '"' | '\\') || char.is_control())
        {
            return Err("the device's template cannot take quotes, backslashes or control characters".to_owned());
        }
        let payload = self.render(Variables { value: (value.kind, &value.text), json: None })?;
        Ok(payload.ok_or("the template of a command cannot use `value_json`")?.text)
    }

    fn has_quoted_expression(&self) -> bool {
        matches!(self, Self::Sequence(parts, _) if parts.iter().any(|(text, _)| text.matches('"').count() % 2 == 1))
    }

    fn render(&self, variables: Variables<'_>) -> Result<Option<Datum>, String> {
        match self {
            Self::Choice(condition, if_true, if_false) => {
                // Jinja would take the second branch, and so show a switch as off that has never reported.
                let condition = condition.evaluate(variables)?.filter(|datum| datum.kind != Kind::Null);
                Ok(condition.map(|datum| Datum::new(Kind::Unquoted, if datum.is_true() { if_true } else { if_false })))
            }
            Self::Sequence(parts, "") if matches!(parts[..], [("", _)]) => parts[0].1.evaluate(variables),
            Self::Sequence(parts, end) => {
                let mut text = String::new();
                for (before, expression) in parts {
                    let Some(datum) = expression.evaluate(variables)? else { return Ok(None) };
                    text.extend([*before, &datum.text]);
                }
                Ok(Some(Datum { kind: Kind::Unquoted, text: text + end }))
            }
        }
    }
}
