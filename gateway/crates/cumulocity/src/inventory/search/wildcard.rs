//! Patterns in which `*` matches zero or more characters.

/// A wildcard pattern. As in Cumulocity, matching is case-insensitive, and a pattern with stars only in the middle may
/// match anywhere in the text.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Wildcard {
    /// The literal parts between the stars, after [`fold_case`].
    parts: Vec<Box<str>>,
    anchored_at_start: bool,
    anchored_at_end: bool,
}

impl Wildcard {
    /// Parses a pattern. Returns `None` if the text has no star.
    #[must_use]
    pub(crate) fn parse(text: &str) -> Option<Self> {
        text.contains('*').then(|| {
            let (starts_with_star, ends_with_star) = (text.starts_with('*'), text.ends_with('*'));
            Self {
                parts: text.split('*').filter(|part| !part.is_empty()).map(|part| fold_case(part).into()).collect(),
                anchored_at_start: ends_with_star && !starts_with_star,
                anchored_at_end: starts_with_star && !ends_with_star,
            }
        })
    }

    /// Whether `text` matches.
    #[must_use]
    pub(crate) fn matches(&self, text: &str) -> bool {
        let text = fold_case(text);
        let mut rest = &*text;
        let mut parts = &*self.parts;
        if self.anchored_at_start
            && let Some((first, others)) = parts.split_first()
        {
            let Some(after) = rest.strip_prefix(&**first) else { return false };
            (rest, parts) = (after, others);
        }
        let mut last = None;
        if self.anchored_at_end
            && let Some((end, others)) = parts.split_last()
        {
            (last, parts) = (Some(end), others);
        }
        // Matching each part as early as possible leaves the most text for the remaining parts.
        for part in parts {
            let Some(index) = rest.find(&**part) else { return false };
            rest = &rest[index + part.len()..];
        }
        last.is_none_or(|last| rest.ends_with(&**last))
    }

    /// Returns the pattern for SQLite's LIKE, with `\` as the escape character. LIKE only folds the case of ASCII
    /// letters, so every other character becomes `_`.
    #[must_use]
    pub(crate) fn to_like_pattern(&self) -> String {
        let mut pattern = String::from(if self.anchored_at_start { "" } else { "%" });
        for (index, part) in self.parts.iter().enumerate() {
            pattern.push_str(if index > 0 { "%" } else { "" });
            for char in part.chars() {
                match char {
                    '%' | '_' | '\\' => pattern.extend(['\\', char]),
                    char if char.is_ascii() => pattern.push(char),
                    _ => pattern.push('_'),
                }
            }
        }
        pattern.push_str(if self.anchored_at_end { "" } else { "%" });
        pattern
    }

    /// Whether the LIKE pattern matches exactly the same texts, rather than a superset.
    #[must_use]
    pub(crate) fn is_like_exact(&self) -> bool {
        self.parts.iter().all(|part| part.is_ascii())
    }
}

/// Converts to lower case, character by character. Non-ASCII characters, such as the Kelvin sign, are never mapped to
/// ASCII.
fn fold_case(text: &str) -> String {
    let fold_char = |char: char| {
        let mut lower = char.to_lowercase();
        match (lower.next(), lower.next()) {
            (Some(folded), None) if char.is_ascii() || !folded.is_ascii() => folded,
            _ => char,
        }
    };
    text.chars().map(fold_char).collect()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use proptest::prelude::*;

    use super::*;

    #[test]
    fn stars_match_any_characters() {
        for (pattern, matching, others) in [
            ("pump*", &["pump", "Pump 1"][..], &["a pump", "pum"][..]),
            ("*pump", &["pump", "a PUMP"], &["pump 1"]),
            ("*pump*", &["pump", "a pump 1"], &["pum p"]),
            ("p*1", &["p1", "a pump 12"], &["1 pump"]),
            ("p*1*", &["p1", "pump 12"], &["a pump 1", "pump"]),
            ("*p*1", &["p1", "a pump 1"], &["pump 12"]),
            ("*", &["", "x"], &[]),
            ("öl*", &["Öl", "ÖLPUMPE"], &["ol", "O\u{308}l"]),
            ("k*", &["K1"], &["\u{212a}1"]),
        ] {
            let wildcard = Wildcard::parse(pattern).unwrap();
            assert!(matching.iter().all(|text| wildcard.matches(text)), "{pattern}");
            assert!(!others.iter().any(|text| wildcard.matches(text)), "{pattern}");
        }
        assert_eq!(Wildcard::parse("pump"), None);
        let odd = Wildcard::parse(r"50%_\ö*").unwrap();
        assert_eq!((odd.to_like_pattern(), odd.is_like_exact()), (r"50\%\_\\_%".to_owned(), false));
    }

    /// A reference implementation of `*`.
    fn naive(pattern: &[char], text: &[char]) -> bool {
        match pattern.split_first() {
            None => text.is_empty(),
            Some(('*', rest)) => (0..=text.len()).any(|index| naive(rest, &text[index..])),
            Some((char, rest)) => text.first() == Some(char) && naive(rest, &text[1..]),
        }
    }

    proptest! {
        #[test]
        fn agrees_with_a_naive_matcher(pattern in "[ab*é]{0,3}\\*[ab*é]{0,3}", text in "[abé]{0,7}") {
            let chars = |text: &str| text.chars().collect::<Vec<_>>();
            let inside = !pattern.starts_with('*') && !pattern.ends_with('*');
            let whole = if inside { format!("*{pattern}*") } else { pattern.clone() };
            let expected = naive(&chars(&whole), &chars(&text));
            prop_assert_eq!(Wildcard::parse(&pattern).unwrap().matches(&text.to_uppercase()), expected);
        }
    }
}
