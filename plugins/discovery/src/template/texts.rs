//! Home Assistant's filters for texts, JSON and regular expressions.

use minijinja::value::Tuple;
use minijinja::{Error, ErrorKind, Value};
use readings::document::Document;
use readings::text::excerpt;
use regex_lite::{Captures, Regex, RegexBuilder};

use super::arguments::{Arguments, Function, failure};
use super::fields::{Converter, to_json, to_text};
use super::limits::{MAX_DEPTH, charge};

/// The size of a compiled pattern, and about the number of states that fit into it.
const MAX_PATTERN_BYTES: usize = 8 << 10;
const MAX_PATTERN_STATES: usize = 512;
const MAX_GROUPS: usize = 16;

pub(super) const FUNCTIONS: &[(&str, Function)] = &[
    ("string", |arguments| Ok(Value::from(to_text(arguments.value)))),
    ("lower", |arguments| Ok(Value::from(to_text(arguments.value).to_lowercase()))),
    ("upper", |arguments| Ok(Value::from(to_text(arguments.value).to_uppercase()))),
    ("trim", trim),
    ("truncate", truncate),
    ("tojson", |arguments| Ok(Value::from(to_json(arguments.value)))),
    ("to_json", |arguments| Ok(Value::from(to_json(arguments.value)))),
    ("from_json", from_json),
    ("regex_match", regex_match),
    ("regex_search", regex_search),
    ("regex_replace", regex_replace),
    ("regex_findall", |arguments| find_all(arguments, 1).map(Value::from)),
    ("regex_findall_index", regex_findall_index),
];

fn trim(arguments: &Arguments<'_>) -> Result<Value, Error> {
    let text = to_text(arguments.value);
    let Some(chars) = arguments.text(0, "chars") else { return Ok(Value::from(text.trim())) };
    charge(arguments.state, text.len().saturating_mul(chars.len()) / 64)?;
    Ok(Value::from(text.trim_matches(|char| chars.contains(char))))
}

fn truncate(arguments: &Arguments<'_>) -> Result<Value, Error> {
    let text = to_text(arguments.value);
    let length = arguments.number(0, "length").unwrap_or(255.0) as usize;
    let end = arguments.text(2, "end").unwrap_or_else(|| "...".to_owned());
    let leeway = arguments.number(3, "leeway").unwrap_or(5.0) as usize;
    if text.chars().count() <= length.saturating_add(leeway) {
        return Ok(Value::from(text));
    }
    let start: String = text.chars().take(length.saturating_sub(end.chars().count())).collect();
    let words = start.rsplit_once(' ').filter(|_| !arguments.is_true(1, "killwords"));
    Ok(Value::from([words.map_or(&*start, |(words, _)| words), &end].concat()))
}

fn from_json(arguments: &Arguments<'_>) -> Result<Value, Error> {
    let text = to_text(arguments.value);
    charge(arguments.state, text.len() / 16)?;
    let Ok(document) = Document::parse(&text) else { return arguments.default(0, "JSON") };
    let (_, fuel) = arguments.state.fuel_levels().unwrap_or_default();
    let mut converter = Converter { fuel };
    let field = converter.convert(document.root()).ok_or(ErrorKind::OutOfFuel)?;
    charge(arguments.state, (fuel - converter.fuel) as usize)?;
    Ok(field.value)
}

/// A pattern with the text to search.
struct Search {
    regex: Regex,
    text: String,
    states: usize,
}

impl Search {
    /// `flag_index` is the position of the argument `ignorecase`.
    fn new(arguments: &Arguments<'_>, flag_index: usize) -> Result<Self, Error> {
        let pattern = arguments.text(0, "find").unwrap_or_default();
        // Only a counted repetition has more states than characters.
        let states = if pattern.contains('{') { MAX_PATTERN_STATES } else { pattern.len() + 4 };
        charge(arguments.state, states.max(pattern.len()))?;
        let regex = RegexBuilder::new(&pattern)
            .case_insensitive(arguments.is_true(flag_index, "ignorecase"))
            .size_limit(MAX_PATTERN_BYTES)
            .nest_limit(MAX_DEPTH as u32)
            .build();
        let regex = regex.ok().filter(|regex| regex.captures_len() <= MAX_GROUPS);
        let regex = regex.ok_or_else(|| failure(format!("the pattern {} is not supported", excerpt(&pattern))))?;
        Ok(Self { regex, text: to_text(arguments.value), states })
    }

    /// Each search can visit all states for each byte that remains.
    fn matches(&self, arguments: &Arguments<'_>, limit: usize) -> Result<Vec<Captures<'_>>, Error> {
        let mut matches: Vec<Captures<'_>> = Vec::new();
        let mut searches = self.regex.captures_iter(&self.text);
        while matches.len() < limit {
            let start = matches.last().map_or(0, |last| range(last).end);
            charge(arguments.state, 4 + self.states.saturating_mul(self.text.len() - start) / 8)?;
            let Some(captures) = searches.next() else { break };
            matches.push(captures);
        }
        Ok(matches)
    }
}

fn range(captures: &Captures<'_>) -> std::ops::Range<usize> {
    captures.get(0).map_or(0..0, |whole| whole.range())
}

fn group<'a>(captures: &Captures<'a>, index: usize) -> &'a str {
    captures.get(index).map_or("", |group| group.as_str())
}

pub(super) fn regex_match(arguments: &Arguments<'_>) -> Result<Value, Error> {
    let search = Search::new(arguments, 1)?;
    Ok(Value::from(search.matches(arguments, 1)?.first().is_some_and(|first| range(first).start == 0)))
}

pub(super) fn regex_search(arguments: &Arguments<'_>) -> Result<Value, Error> {
    Ok(Value::from(!Search::new(arguments, 1)?.matches(arguments, 1)?.is_empty()))
}

fn regex_replace(arguments: &Arguments<'_>) -> Result<Value, Error> {
    let search = Search::new(arguments, 2)?;
    let replacement = arguments.text(1, "replace").unwrap_or_default();
    let mut result = String::new();
    let mut copied = 0;
    for captures in search.matches(arguments, usize::MAX)? {
        result.push_str(&search.text[copied..range(&captures).start]);
        copied = range(&captures).end;
        for (index, part) in replacement.split('\\').enumerate() {
            let number = part.chars().next().and_then(|digit| digit.to_digit(10)).filter(|_| index > 0);
            let pieces = match number {
                Some(number) => [group(&captures, number as usize), &part[1..]],
                None => [if index > 0 { "\\" } else { "" }, part],
            };
            charge(arguments.state, 1 + (pieces[0].len() + pieces[1].len()) / 64)?;
            result.extend(pieces);
        }
    }
    Ok(Value::from(result + &search.text[copied..]))
}

/// As in Python, a match is its text, its only group, or a tuple of its groups.
fn find_all(arguments: &Arguments<'_>, flag_index: usize) -> Result<Vec<Value>, Error> {
    let search = Search::new(arguments, flag_index)?;
    let to_value = |captures: &Captures<'_>| match captures.len() {
        count @ (1 | 2) => Value::from(group(captures, count - 1)),
        count => {
            let groups: Vec<_> = (1..count).map(|index| Value::from(group(captures, index))).collect();
            Value::from(Tuple::from(groups))
        }
    };
    Ok(search.matches(arguments, usize::MAX)?.iter().map(to_value).collect())
}

fn regex_findall_index(arguments: &Arguments<'_>) -> Result<Value, Error> {
    let index = arguments.get(1, "index").unwrap_or(Value::from(0));
    Value::from(find_all(arguments, 2)?).get_item(&index)
}
