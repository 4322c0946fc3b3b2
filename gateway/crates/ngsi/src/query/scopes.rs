//! Scopes and scope queries (`scopeQ`). Scopes place entities in a hierarchy, such as `/Madrid/Gardens`.

use tidegate_base::json::InvalidInput;

pub(crate) fn is_scope(text: &str) -> bool {
    levels(text).all(is_level)
}

/// A scope query in disjunctive normal form: it matches if all patterns of any one list match.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ScopeQuery(Vec<Vec<Box<str>>>);

impl ScopeQuery {
    /// Parses a query. `+` matches one level and `#` all remaining levels; `;` means AND, and `,` and `|` mean OR.
    pub(crate) fn parse(text: &str) -> Result<Self, InvalidInput> {
        let is_pattern = |pattern: &str| {
            let levels: Vec<_> = levels(pattern).collect();
            let last = levels.len() - 1;
            levels
                .iter()
                .enumerate()
                .all(|(index, level)| is_level(level) || *level == "+" || *level == "#" && index == last)
        };
        let parse_conjunction = |part: &str| {
            let patterns: Vec<Box<str>> = part.trim_matches(['(', ')']).split(';').map(Box::from).collect();
            patterns.iter().all(|pattern| is_pattern(pattern)).then_some(patterns)
        };
        let parts: Option<_> = text.split([',', '|']).map(parse_conjunction).collect();
        parts
            .map(Self)
            .ok_or_else(|| InvalidInput::new("scopeQ", "must be like /Madrid/Gardens, /Madrid/+ or /Madrid/#"))
    }

    /// Whether an entity with these scopes matches.
    pub(crate) fn matches(&self, scopes: &[Box<str>]) -> bool {
        let holds = |pattern: &str| scopes.iter().any(|scope| matches_pattern(pattern, scope));
        self.0.iter().any(|patterns| patterns.iter().all(|pattern| holds(pattern)))
    }
}

/// Splits a scope into its levels. The leading slash is optional.
fn levels(scope: &str) -> std::str::Split<'_, char> {
    scope.strip_prefix('/').unwrap_or(scope).split('/')
}

fn is_level(level: &str) -> bool {
    level.starts_with(char::is_alphabetic) && level.chars().all(|char| char.is_alphanumeric() || char == '_')
}

fn matches_pattern(pattern: &str, scope: &str) -> bool {
    let mut scope = levels(scope);
    for expected in levels(pattern) {
        if expected == "#" {
            return true;
        }
        if scope.next().is_none_or(|level| expected != "+" && expected != level) {
            return false;
        }
    }
    scope.next().is_none()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;

    #[test]
    fn patterns_select_scopes() {
        for (query, scopes, expected) in [
            ("/Madrid", &["Madrid"][..], true),
            ("/Madrid", &["/Madrid/Gardens"], false),
            ("/Madrid/#", &["/Madrid"], true),
            ("/Madrid/#", &["/Madrid/Gardens/North"], true),
            ("/+/Gardens", &["/Paris/Gardens"], true),
            ("/+/Gardens", &["/Gardens"], false),
            ("/A;/B", &["/A", "/B"], true),
            ("/A;/B", &["/A"], false),
            ("(/A;/B)|/C", &["/C"], true),
            ("/A,/B", &["/B"], true),
            ("#", &[], false),
        ] {
            let scopes: Vec<Box<str>> = scopes.iter().map(|scope| (*scope).into()).collect();
            assert_eq!(ScopeQuery::parse(query).unwrap().matches(&scopes), expected, "{query} {scopes:?}");
        }
    }

    #[test]
    fn levels_start_with_a_letter() {
        assert!(["/Madrid/Gardens/ParqueNorte", "a", "/a_1"].into_iter().all(is_scope));
        assert!(!["9bad", "/a//b", "a-b", "", "/", "urn:ngsi-ld:null"].into_iter().any(is_scope));
        for query in ["", "/a/#/b", "/a b", "/a;"] {
            assert!(ScopeQuery::parse(query).is_err(), "{query}");
        }
    }
}
