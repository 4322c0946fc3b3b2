//! Entity type selections, such as `A|B`, `(A;B)|C` and `*`.

use crate::base::json::InvalidInput;
use crate::ngsi::context::Context;
use crate::ngsi::names::expanded;

/// The nesting limit for parentheses.
const DEPTH: usize = 8;
/// The limit on alternatives once the parentheses are multiplied out.
const ALTERNATIVES: usize = 1_000;

/// A type selection in disjunctive normal form: an entity matches if it has all types of any one list.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct TypeSelection(Vec<Vec<Box<str>>>);

impl TypeSelection {
    /// Parses a selection. `;` means AND, and `,` and `|` mean OR.
    pub(crate) fn parse(text: &str, context: &Context) -> Result<Self, InvalidInput> {
        if text == "*" {
            return Ok(Self(vec![Vec::new()]));
        }
        let mut parser = Parser { rest: text, context };
        let selection = parser.any(0)?;
        if parser.rest.is_empty() { Ok(Self(selection)) } else { Err(parser.refused()) }
    }

    /// Whether an entity with these types matches.
    pub(crate) fn selects(&self, types: &[Box<str>]) -> bool {
        self.0.iter().any(|all| all.iter().all(|wanted| types.contains(wanted)))
    }

    /// Whether each alternative has at most one type, so that [`TypeSelection::required_types`] is exact.
    pub(crate) fn is_union(&self) -> bool {
        self.0.iter().all(|all| all.len() <= 1)
    }

    /// Returns one type from each alternative; every matching entity has at least one of them. `None` if any type
    /// matches.
    pub(crate) fn necessary(&self) -> Option<Vec<&str>> {
        self.0.iter().map(|all| all.first().map(|name| &**name)).collect()
    }
}

/// A recursive descent parser that produces disjunctive normal form.
struct Parser<'a> {
    rest: &'a str,
    context: &'a Context,
}

impl Parser<'_> {
    fn any(&mut self, depth: usize) -> Result<Vec<Vec<Box<str>>>, InvalidInput> {
        let mut any = self.all(depth)?;
        while self.skip('|') || self.skip(',') {
            any.extend(self.all(depth)?);
        }
        Ok(any)
    }

    fn all(&mut self, depth: usize) -> Result<Vec<Vec<Box<str>>>, InvalidInput> {
        let mut all = self.one(depth)?;
        while self.skip(';') {
            let next = self.one(depth)?;
            // Check before multiplying out: a short expression can expand to more than fits in memory.
            if all.len().saturating_mul(next.len()) > ALTERNATIVES {
                return Err(InvalidInput::new("type", format!("expands to more than {ALTERNATIVES} alternatives")));
            }
            let both =
                |one: &Vec<Box<str>>| next.iter().map(|other| [&one[..], &other[..]].concat()).collect::<Vec<_>>();
            all = all.iter().flat_map(both).collect();
        }
        Ok(all)
    }

    fn one(&mut self, depth: usize) -> Result<Vec<Vec<Box<str>>>, InvalidInput> {
        if self.skip('(') {
            let inner = if depth < DEPTH { self.any(depth + 1)? } else { Vec::new() };
            return if self.skip(')') { Ok(inner) } else { Err(self.refused()) };
        }
        let end = self.rest.find(['(', ')', ';', '|', ',']).unwrap_or(self.rest.len());
        let (name, rest) = self.rest.split_at(end);
        self.rest = rest;
        Ok(vec![vec![expanded(self.context, name, "type")?.into()]])
    }

    fn skip(&mut self, token: char) -> bool {
        let rest = self.rest.strip_prefix(token);
        self.rest = rest.unwrap_or(self.rest);
        rest.is_some()
    }

    fn refused(&self) -> InvalidInput {
        InvalidInput::new("type", format!("has a syntax error at '{}'", self.rest))
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;

    #[test]
    fn types_are_selected() {
        let context = Context::default();
        for (selection, types, selects) in [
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
            assert_eq!(TypeSelection::parse(selection, &context).unwrap().selects(&types), selects, "{selection}");
        }
        for wrong in ["", "A|", "9", "A;;B", "A B", "(A", "A)", "(A)B", "()"] {
            assert!(TypeSelection::parse(wrong, &context).is_err(), "{wrong}");
        }
        assert_eq!(TypeSelection::parse("*", &context).unwrap().necessary(), None);
    }
}
