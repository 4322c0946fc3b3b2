//! Selections of types: `A|B`, `(A;B)|C`, `*`.

use crate::base::json::Invalid;
use crate::ngsi::context::Context;
use crate::ngsi::names::expanded;

/// Parentheses within each other at most.
const DEPTH: usize = 8;
/// Lists of types that a selection may mean.
const ALTERNATIVES: usize = 1_000;

/// Selects entities by their types: one of several lists, all of which an entity needs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct TypeSelection(Vec<Vec<Box<str>>>);

impl TypeSelection {
    /// Reads a selection of names; `;` means and, `,` and `|` mean or.
    pub(crate) fn parse(text: &str, context: &Context) -> Result<Self, Invalid> {
        if text == "*" {
            return Ok(Self(vec![Vec::new()]));
        }
        let mut parser = Parser { rest: text, context };
        let selection = parser.any(0)?;
        if parser.rest.is_empty() { Ok(Self(selection)) } else { Err(parser.refused()) }
    }

    /// Whether an entity of these types is selected.
    pub(crate) fn selects(&self, types: &[Box<str>]) -> bool {
        self.0.iter().any(|all| all.iter().all(|wanted| types.contains(wanted)))
    }

    /// Whether one type is enough for each alternative, so that [`TypeSelection::necessary`] is exact.
    pub(crate) fn is_union(&self) -> bool {
        self.0.iter().all(|all| all.len() <= 1)
    }

    /// A type for each alternative, which every entity that it selects has. `None`: any type will do.
    pub(crate) fn necessary(&self) -> Option<Vec<&str>> {
        self.0.iter().map(|all| all.first().map(|name| &**name)).collect()
    }
}

/// Reads alternatives of types that an entity needs together.
struct Parser<'a> {
    rest: &'a str,
    context: &'a Context,
}

impl Parser<'_> {
    fn any(&mut self, depth: usize) -> Result<Vec<Vec<Box<str>>>, Invalid> {
        let mut any = self.all(depth)?;
        while self.skip('|') || self.skip(',') {
            any.extend(self.all(depth)?);
        }
        Ok(any)
    }

    fn all(&mut self, depth: usize) -> Result<Vec<Vec<Box<str>>>, Invalid> {
        let mut all = self.one(depth)?;
        while self.skip(';') {
            let next = self.one(depth)?;
            // Before they are made: two lists in a short text can mean more than fit into memory.
            if all.len().saturating_mul(next.len()) > ALTERNATIVES {
                return Err(Invalid::new("type", format!("means more than {ALTERNATIVES} alternatives")));
            }
            let both =
                |one: &Vec<Box<str>>| next.iter().map(|other| [&one[..], &other[..]].concat()).collect::<Vec<_>>();
            all = all.iter().flat_map(both).collect();
        }
        Ok(all)
    }

    fn one(&mut self, depth: usize) -> Result<Vec<Vec<Box<str>>>, Invalid> {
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

    fn refused(&self) -> Invalid {
        Invalid::new("type", format!("cannot be read from '{}' on", self.rest))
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
