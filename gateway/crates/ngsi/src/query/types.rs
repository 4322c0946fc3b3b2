//! Entity type selections, such as `A|B`, `(A;B)|C` and `*`.

use tidegate_base::json::InvalidInput;

use crate::context::JsonLdContext;
use crate::names::expand_name;

/// The nesting limit for parentheses.
const MAX_DEPTH: usize = 8;
/// The limit on alternatives once the parentheses are multiplied out.
const MAX_ALTERNATIVES: usize = 1_000;

/// A type selection in disjunctive normal form: an entity matches if it has all types of any one list.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct TypeSelection(Vec<Vec<Box<str>>>);

impl TypeSelection {
    /// Parses a selection. `;` means AND, and `,` and `|` mean OR.
    pub(crate) fn parse(text: &str, context: &JsonLdContext) -> Result<Self, InvalidInput> {
        if text == "*" {
            return Ok(Self(vec![Vec::new()]));
        }
        let mut parser = TypeSelectionParser { rest: text, context };
        let selection = parser.parse_or(0)?;
        if parser.rest.is_empty() { Ok(Self(selection)) } else { Err(parser.syntax_error()) }
    }

    /// Whether an entity with these types matches.
    pub(crate) fn matches(&self, types: &[Box<str>]) -> bool {
        self.0.iter().any(|conjunction| conjunction.iter().all(|required| types.contains(required)))
    }

    /// Whether each alternative has at most one type, so that [`TypeSelection::required_types`] is exact.
    pub(crate) fn is_union(&self) -> bool {
        self.0.iter().all(|conjunction| conjunction.len() <= 1)
    }

    /// Returns one type from each alternative; every matching entity has at least one of them. `None` if any type
    /// matches.
    pub(crate) fn required_types(&self) -> Option<Vec<&str>> {
        self.0.iter().map(|conjunction| conjunction.first().map(|name| &**name)).collect()
    }
}

/// A recursive descent parser that produces disjunctive normal form.
struct TypeSelectionParser<'a> {
    rest: &'a str,
    context: &'a JsonLdContext,
}

impl TypeSelectionParser<'_> {
    fn parse_or(&mut self, depth: usize) -> Result<Vec<Vec<Box<str>>>, InvalidInput> {
        let mut alternatives = self.parse_and(depth)?;
        while self.consume('|') || self.consume(',') {
            alternatives.extend(self.parse_and(depth)?);
        }
        Ok(alternatives)
    }

    fn parse_and(&mut self, depth: usize) -> Result<Vec<Vec<Box<str>>>, InvalidInput> {
        let mut alternatives = self.parse_operand(depth)?;
        while self.consume(';') {
            let next = self.parse_operand(depth)?;
            // Check before multiplying out: a short expression can expand to more than fits in memory.
            if alternatives.len().saturating_mul(next.len()) > MAX_ALTERNATIVES {
                return Err(InvalidInput::new("type", format!("expands to more than {MAX_ALTERNATIVES} alternatives")));
            }
            let combine =
                |left: &Vec<Box<str>>| next.iter().map(|right| [&left[..], &right[..]].concat()).collect::<Vec<_>>();
            alternatives = alternatives.iter().flat_map(combine).collect();
        }
        Ok(alternatives)
    }

    fn parse_operand(&mut self, depth: usize) -> Result<Vec<Vec<Box<str>>>, InvalidInput> {
        if self.consume('(') {
            let inner = if depth < MAX_DEPTH { self.parse_or(depth + 1)? } else { Vec::new() };
            return if self.consume(')') { Ok(inner) } else { Err(self.syntax_error()) };
        }
        let end = self.rest.find(['(', ')', ';', '|', ',']).unwrap_or(self.rest.len());
        let (name, rest) = self.rest.split_at(end);
        self.rest = rest;
        Ok(vec![vec![expand_name(self.context, name, "type")?.into()]])
    }

    fn consume(&mut self, token: char) -> bool {
        let rest = self.rest.strip_prefix(token);
        self.rest = rest.unwrap_or(self.rest);
        rest.is_some()
    }

    fn syntax_error(&self) -> InvalidInput {
        InvalidInput::new("type", format!("has a syntax error at '{}'", self.rest))
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;

    #[test]
    fn types_are_selected() {
        let context = JsonLdContext::default();
        for (selection, types, expected) in [
            ("A", &["A", "B"][..], true),
            ("A|B", &["B"], true),
            ("A,B", &["C"], false),
            ("(A;B)|C", &["A"], false),
            ("(A;B)|C", &["B", "A"], true),
            ("(A;B)|C", &["C"], true),
            ("(A|B)", &["B"], true),
            ("(A|B);C", &["B", "C"], true),
            ("(A|B);C", &["A", "B"], false),
            ("((A);(B|C))", &["A", "C"], true),
            ("*", &["D"], true),
        ] {
            let types: Vec<Box<str>> = types.iter().map(|name| context.expand(name).into()).collect();
            assert_eq!(TypeSelection::parse(selection, &context).unwrap().matches(&types), expected, "{selection}");
        }
        for invalid in ["", "A|", "9", "A;;B", "A B", "(A", "A)", "(A)B", "()"] {
            assert!(TypeSelection::parse(invalid, &context).is_err(), "{invalid}");
        }
        assert_eq!(TypeSelection::parse("*", &context).unwrap().required_types(), None);
    }
}
