//! Full-text search over ids, names, types, owners and external ids (table `managed_object_text`).

use std::collections::BTreeSet;

use tidegate_base::json::InvalidInput;

const MAX_WORDS: usize = 100;
/// The table's columns. Multiple phrases must all match in the same column.
const COLUMNS: [&str; 5] = ["id", "type", "name", "owner", "external_ids"];
/// English stop words, which the search ignores.
const STOP_WORDS: &str = "\
    a about above after again against all am an and any are as at be because been before being below between both \
    but by can could did do does doing don down during each few for from further had has have having he her here \
    hers herself him himself his how i if in into is it its itself just me more most my myself no nor not now of \
    off on once only or other our ours ourselves out over own s same she should so some such t than that the their \
    theirs them themselves then there these they this those through to too under until up very was we were what \
    when where which while who whom why will with you your yours yourself yourselves";

/// The terms of a full-text search.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct SearchTerms {
    /// At least one of these words must occur. Ignored if there are phrases.
    any_words: BTreeSet<String>,
    /// All of these phrases must occur.
    phrases: BTreeSet<String>,
    /// None of these words and phrases may occur.
    excluded: BTreeSet<String>,
}

impl SearchTerms {
    /// Parses the parameter `text`, such as `pump "hall 2" -broken`.
    ///
    /// # Errors
    /// If it has too many words.
    pub(crate) fn parse(text: &str) -> Result<Self, InvalidInput> {
        let mut search = Self::default();
        let mut rest = text;
        while !rest.is_empty() {
            let excluded = rest.strip_prefix('-');
            let term = excluded.unwrap_or(rest);
            let (term, after, is_phrase) = match term.strip_prefix('"').and_then(|phrase| phrase.split_once('"')) {
                Some((phrase, after)) => (phrase, after, true),
                None => {
                    let end = term.find(|char: char| char.is_whitespace() || char == '"').unwrap_or(term.len());
                    // Consume at least one character, to get past an unmatched quote.
                    let end = end.max(term.chars().next().map_or(0, char::len_utf8));
                    (&term[..end], &term[end..], false)
                }
            };
            search.add_term(term, excluded.is_some(), is_phrase);
            if search.any_words.len() + search.phrases.len() + search.excluded.len() > MAX_WORDS {
                return Err(InvalidInput::new("text", format!("has more than {MAX_WORDS} words")));
            }
            rest = after;
        }
        Ok(search)
    }

    fn add_term(&mut self, term: &str, is_excluded: bool, is_phrase: bool) {
        let is_separator = |char: char| !char.is_alphanumeric() && char != '_';
        let words = term.split(is_separator).filter(|word| !word.is_empty());
        if is_phrase {
            let phrase = words.collect::<Vec<_>>().join(" ");
            let phrases = if is_excluded { &mut self.excluded } else { &mut self.phrases };
            if !phrase.is_empty() {
                phrases.insert(phrase);
            }
            return;
        }
        let is_stop_word = |word: &str| STOP_WORDS.split(' ').any(|stop| stop.eq_ignore_ascii_case(word));
        let target = if is_excluded { &mut self.excluded } else { &mut self.any_words };
        target.extend(words.filter(|word| !is_stop_word(word)).map(str::to_owned));
    }

    /// Returns the query for SQLite's full-text search, or `None` if nothing can match.
    #[must_use]
    pub(crate) fn to_fts_query(&self) -> Option<String> {
        // Terms contain only letters, digits, `_` and spaces, so they need no escaping.
        let join = |terms: &BTreeSet<String>, operator: &str| {
            terms.iter().map(|term| format!("\"{term}\"")).collect::<Vec<_>>().join(operator)
        };
        let included = match (self.phrases.is_empty(), self.any_words.is_empty()) {
            (true, true) => return None,
            (true, false) => join(&self.any_words, " OR "),
            (false, _) => {
                let phrases = join(&self.phrases, " AND ");
                COLUMNS.map(|column| format!("{column} : ({phrases})")).join(" OR ")
            }
        };
        if self.excluded.is_empty() {
            return Some(included);
        }
        Some(format!("({included}) NOT ({})", join(&self.excluded, " OR ")))
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use super::*;

    #[test]
    fn terms_translate_to_an_fts_query() {
        for (text, query) in [
            ("pump", Some(r#""pump""#)),
            ("the pump-2 of c8y_Hall!", Some(r#""2" OR "c8y_Hall" OR "pump""#)),
            ("'Kim''s pump'", Some(r#""Kim" OR "pump""#)),
            ("pump -old -\"hall 2\"", Some(r#"("pump") NOT ("hall 2" OR "old")"#)),
            ("The and", None),
            ("-old", None),
            ("", None),
            ("\"", None),
            ("\"\" -", None),
            ("a\" b", Some(r#""b""#)),
        ] {
            assert_eq!(SearchTerms::parse(text).unwrap().to_fts_query().as_deref(), query, "{text}");
        }
        let phrases = SearchTerms::parse(r#"x "hall 2" "pump (1)""#).unwrap().to_fts_query().unwrap();
        assert!(phrases.starts_with(r#"id : ("hall 2" AND "pump 1") OR type : ("#), "{phrases}");
        let many = |count: usize| (0..count).map(|word| format!("w{word} ")).collect::<String>();
        assert!(SearchTerms::parse(&many(MAX_WORDS)).is_ok());
        assert_eq!(SearchTerms::parse(&many(MAX_WORDS + 1)).unwrap_err().to_string(), "text: has more than 100 words");
    }
}
