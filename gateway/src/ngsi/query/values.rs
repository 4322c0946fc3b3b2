//! The query language for values (`q`): `temperature>20;isIn=="urn:ngsi-ld:House:9"`.

use std::borrow::Cow;
use std::cmp::Ordering;

use percent_encoding::percent_decode_str;
use regex_lite::Regex;

use crate::base::json::{InvalidInput, boolean, compare_numbers, string};
use crate::base::timestamps;
use crate::ngsi::context::Context;
use crate::ngsi::entity::json::{elements, field, fields, is_number};
use crate::ngsi::entity::{Attribute, Entity, Instance, Json, Kind, find};
use crate::ngsi::names::{expanded, is_system_name};

/// Limits on the number of terms, and on the nesting of parentheses.
const TERMS: usize = 200;
const DEPTH: usize = 16;

/// A parsed `q` expression.
#[derive(Clone, Debug)]
pub(crate) struct ValueQuery(Node);

#[derive(Clone, Debug)]
enum Node {
    All(Vec<Node>),
    Any(Vec<Node>),
    Term(Term),
}

/// A condition on one attribute.
#[derive(Clone, Debug)]
struct Term {
    /// The attribute, followed by its sub-attributes.
    path: Vec<Step>,
    /// The path inside the value, or the language of a LanguageProperty.
    inner: Vec<Box<str>>,
    test: Test,
}

/// A name in a path. The raw form finds fields such as `observedAt`, and the expanded form finds attributes.
#[derive(Clone, Debug)]
struct Step {
    written: Box<str>,
    expanded: Box<str>,
}

#[derive(Clone, Debug)]
enum Test {
    Exists,
    /// `==` or `!=` with a list of values and ranges.
    Is {
        wanted: Vec<Wanted>,
        negated: bool,
    },
    /// `<`, `<=`, `>` or `>=`.
    Order {
        orders: &'static [Ordering],
        than: Operand,
    },
    Fits {
        pattern: Regex,
        negated: bool,
    },
}

#[derive(Clone, Debug)]
enum Wanted {
    One(Operand),
    /// Both ends are inclusive.
    Range(Operand, Operand),
}

/// A literal in a query.
#[derive(Clone, Debug, PartialEq)]
enum Operand {
    Flag(bool),
    /// Kept as text, so that no digits are lost.
    Number(Box<str>),
    /// `time_ms` is set if the text is a timestamp.
    Text {
        text: Box<str>,
        time_ms: Option<i64>,
    },
}

impl ValueQuery {
    /// Parses a query and expands its names with `context`.
    ///
    /// # Errors
    /// Reports the position of a syntax error.
    pub(crate) fn parse(text: &str, context: &Context) -> Result<Self, InvalidInput> {
        let mut parser = Parser { text, at: 0, context, paths: Vec::new() };
        let node = parser.any(DEPTH)?;
        if parser.at < text.len() {
            return Err(parser.wrong("has unexpected text"));
        }
        Ok(Self(node))
    }

    /// Like [`ValueQuery::parse`], for a query in a request body, which some clients percent-encode.
    pub(crate) fn parse_encoded(text: &str, context: &Context) -> Result<Self, InvalidInput> {
        Self::parse(&decoded(text), context)
    }

    /// Rewrites the attribute names of a query from a request body into the terms of another context. Returns `None` if
    /// that would put a URI into a path where it is ambiguous. A query that does not parse is returned unchanged.
    pub(crate) fn translated(written: &str, from: &Context, to: &Context) -> Option<String> {
        let text = decoded(written);
        let mut parser = Parser { text: &text, at: 0, context: from, paths: Vec::new() };
        if parser.any(DEPTH).is_err() {
            return Some(written.to_owned());
        }
        let mut translated = text.to_string();
        for (at, path) in parser.paths.into_iter().rev() {
            let names: Vec<_> =
                steps(path.trim()).into_iter().map(|name| to.compact(&from.expand(name)).into_owned()).collect();
            let new = names.join(".");
            if steps(&new) != names || new.contains(ends_path) {
                return None;
            }
            translated.replace_range(at..at + path.len(), &new);
        }
        Some(if translated == text { written.to_owned() } else { translated.replace('%', "%25") })
    }

    /// Applies `expandValues` and `jsonKeys`, each a comma-separated list of attributes. A string that is compared with
    /// an attribute of the first list also matches its expansion in `context`, unless the attribute is in the second
    /// list too.
    ///
    /// # Errors
    /// If a list has an invalid name.
    pub(crate) fn expand_values(
        &mut self,
        expand_values: Option<&str>,
        json_keys: Option<&str>,
        context: &Context,
    ) -> Result<(), InvalidInput> {
        let names = |list: Option<&str>, parameter: &str| -> Result<Vec<String>, InvalidInput> {
            let names = list.into_iter().flat_map(|list| list.split(','));
            names.map(|name| Ok(expanded(context, name.trim(), parameter)?.into_owned())).collect()
        };
        let (mut attributes, json_keys) = (names(expand_values, "expandValues")?, names(json_keys, "jsonKeys")?);
        attributes.retain(|name| !json_keys.contains(name));
        self.0.expand_values(&attributes, context);
        Ok(())
    }

    /// Whether at least one term tests an ordinary attribute rather than a system attribute such as `createdAt`.
    pub(crate) fn names_an_attribute(&self) -> bool {
        self.0.names_an_attribute()
    }

    pub(crate) fn selects(&self, entity: &Entity) -> bool {
        self.0.holds(entity)
    }
}

fn decoded(text: &str) -> Cow<'_, str> {
    percent_decode_str(text).decode_utf8().unwrap_or_else(|_| text.into())
}

fn ends_path(char: char) -> bool {
    "=!<>~;|()[]{".contains(char)
}

/// Splits a path at its dots, unless it is a URL.
fn steps(path: &str) -> Vec<&str> {
    if path.contains("://") { vec![path] } else { path.split('.').collect() }
}

impl Node {
    fn holds(&self, entity: &Entity) -> bool {
        match self {
            Self::All(all) => all.iter().all(|node| node.holds(entity)),
            Self::Any(any) => any.iter().any(|node| node.holds(entity)),
            Self::Term(term) => term.holds(entity),
        }
    }

    fn names_an_attribute(&self) -> bool {
        match self {
            Self::All(nodes) | Self::Any(nodes) => nodes.iter().any(Self::names_an_attribute),
            Self::Term(term) => term.path.first().is_some_and(|step| !is_system_name(&step.written)),
        }
    }

    fn expand_values(&mut self, attributes: &[String], context: &Context) {
        match self {
            Self::All(nodes) | Self::Any(nodes) => {
                nodes.iter_mut().for_each(|node| node.expand_values(attributes, context));
            }
            Self::Term(Term { path, test: Test::Is { wanted, .. }, .. })
                if path.iter().any(|step| attributes.iter().any(|name| **name == *step.expanded)) =>
            {
                // Keep the short form too, because only VocabProperties are stored expanded.
                let expanded = wanted.iter().filter_map(|wanted| match wanted {
                    Wanted::One(Operand::Text { text, .. }) => Some(Wanted::One(Operand::text(&context.expand(text)))),
                    _ => None,
                });
                let expanded: Vec<_> = expanded.collect();
                wanted.extend(expanded);
            }
            Self::Term(_) => {}
        }
    }
}

impl Term {
    fn holds(&self, entity: &Entity) -> bool {
        let [first, rest @ ..] = &self.path[..] else { return false };
        let times = match &*first.written {
            "createdAt" => Some(entity.created_ms),
            "modifiedAt" => Some(entity.modified_ms),
            _ => None,
        };
        if let Some(time) = times.filter(|_| rest.is_empty()) {
            return self.test.holds(&[Json::text(&timestamps::format_ms(time)).as_str()]);
        }
        find(&entity.attributes, &first.expanded).is_some_and(|attribute| self.holds_for(attribute, rest))
    }

    fn holds_for(&self, attribute: &Attribute, rest: &[Step]) -> bool {
        attribute.instances.iter().any(|instance| self.holds_within(instance, rest))
    }

    fn holds_within(&self, instance: &Instance, rest: &[Step]) -> bool {
        let [next, rest @ ..] = rest else {
            // Relationship targets only support equality tests (GS CIM 009, 4.9).
            if matches!(instance.kind, Kind::Relationship | Kind::ListRelationship)
                && matches!(self.test, Test::Order { .. } | Test::Fits { .. })
            {
                return false;
            }
            let values = targets(instance, &self.inner);
            return !values.is_empty() && self.test.holds(&values);
        };
        if let Some(attribute) = find(&instance.attributes, &next.expanded) {
            return self.holds_for(attribute, rest);
        }
        let detail = match &*next.written {
            "createdAt" => Some(Json::text(&timestamps::format_ms(instance.created_ms))),
            "modifiedAt" => Some(Json::text(&timestamps::format_ms(instance.modified_ms))),
            "datasetId" => instance.dataset.as_deref().map(Json::text),
            name => instance.detail(name).cloned(),
        };
        detail.filter(|_| rest.is_empty()).is_some_and(|value| self.test.holds(&[value.as_str()]))
    }
}

/// Returns the JSON texts at the path `inner` of an instance's value. Arrays are flattened.
fn targets<'a>(instance: &'a Instance, inner: &[Box<str>]) -> Vec<&'a str> {
    let value = instance.value.as_str();
    let flatten = |value: &'a str| if value.starts_with('[') { elements(value) } else { vec![value] };
    if instance.kind == Kind::LanguageProperty && inner.iter().any(|name| &**name == "*") {
        return fields(value).into_iter().flat_map(|(_, texts)| flatten(texts)).collect();
    }
    match inner.iter().try_fold(value, |value, name| field(value, name)) {
        None => Vec::new(),
        Some(empty @ "[]") => vec![empty],
        Some(value) => flatten(value).into_iter().flat_map(flatten).collect(),
    }
}

impl Test {
    fn holds(&self, values: &[&str]) -> bool {
        match self {
            Self::Exists => true,
            Self::Is { wanted, negated } => {
                values.iter().any(|value| wanted.iter().any(|wanted| wanted.holds(value))) != *negated
            }
            Self::Order { orders, than } => {
                values.iter().any(|value| than.compare(value).is_some_and(|order| orders.contains(&order)))
            }
            Self::Fits { pattern, negated } => {
                let mut texts = values.iter().filter_map(|value| string(value, "").ok()).peekable();
                texts.peek().is_some() && texts.any(|text| pattern.is_match(&text)) != *negated
            }
        }
    }
}

impl Wanted {
    fn holds(&self, value: &str) -> bool {
        match self {
            Self::One(operand) => operand.compare(value) == Some(Ordering::Equal),
            Self::Range(from, to) => {
                let within = |operand: &Operand, outside| operand.compare(value).is_some_and(|order| order != outside);
                within(from, Ordering::Less) && within(to, Ordering::Greater)
            }
        }
    }
}

impl Operand {
    fn text(text: &str) -> Self {
        Self::Text { time_ms: timestamps::parse(text).ok(), text: text.into() }
    }

    /// Compares a JSON text with this operand. Returns `None` if their types differ.
    fn compare(&self, value: &str) -> Option<Ordering> {
        // Unwrap typed values such as `{"@type": "DateTime", "@value": ...}`.
        let value = field(value, "@value").unwrap_or(value);
        match self {
            Self::Flag(flag) => (boolean(value, "").ok()? == *flag).then_some(Ordering::Equal),
            Self::Number(number) => is_number(value).then(|| compare_numbers(value, number)),
            Self::Text { text, time_ms } => {
                let value = string(value, "").ok()?;
                let by_time = time_ms.and_then(|wanted| Some(timestamps::parse(&value).ok()?.cmp(&wanted)));
                Some(by_time.unwrap_or_else(|| (*value).cmp(text)))
            }
        }
    }
}

struct Parser<'a> {
    text: &'a str,
    at: usize,
    context: &'a Context,
    /// The offset and text of each term's path, for [`ValueQuery::translate`].
    paths: Vec<(usize, &'a str)>,
}

impl<'a> Parser<'a> {
    /// Parses alternatives separated by `|`. `;` binds more tightly than `|`.
    fn any(&mut self, depth: usize) -> Result<Node, InvalidInput> {
        let mut any = vec![self.all(depth)?];
        while self.skip("|") {
            any.push(self.all(depth)?);
        }
        Ok(if any.len() == 1 { any.remove(0) } else { Node::Any(any) })
    }

    fn all(&mut self, depth: usize) -> Result<Node, InvalidInput> {
        let mut all = vec![self.item(depth)?];
        while self.skip(";") {
            all.push(self.item(depth)?);
        }
        Ok(if all.len() == 1 { all.remove(0) } else { Node::All(all) })
    }

    fn item(&mut self, depth: usize) -> Result<Node, InvalidInput> {
        if !self.skip("(") {
            return self.term().map(Node::Term);
        }
        let inside = depth.checked_sub(1).ok_or_else(|| self.wrong("has parentheses that are nested too deeply"))?;
        let node = self.any(inside)?;
        if self.skip(")") { Ok(node) } else { Err(self.wrong("is missing a closing )")) }
    }

    fn term(&mut self) -> Result<Term, InvalidInput> {
        if self.paths.len() == TERMS {
            return Err(self.wrong(&format!("has more than {TERMS} terms")));
        }
        let (at, path) = (self.at, self.take_until(ends_path));
        self.paths.push((at, path));
        if self.rest().starts_with('{') {
            return Err(self.wrong("asks for linked entities with {}, which is not supported"));
        }
        let path = self.path(path.trim())?;
        let inner = if self.skip("[") {
            let inner = self.take_until(|char| char == ']');
            let names = inner.split('.').map(|name| name.trim_matches('"').into()).collect();
            if inner.is_empty() || !self.skip("]") {
                return Err(self.wrong("is missing a name or a closing ]"));
            }
            names
        } else {
            Vec::new()
        };
        Ok(Term { path, inner, test: self.test()? })
    }

    fn path(&self, path: &str) -> Result<Vec<Step>, InvalidInput> {
        let step = |name: &str| {
            let expanded = expanded(self.context, name, "q")?;
            Ok(Step { written: name.into(), expanded: expanded.into() })
        };
        steps(path).into_iter().map(step).collect()
    }

    fn test(&mut self) -> Result<Test, InvalidInput> {
        const AFTER: &[Ordering] = &[Ordering::Greater];
        const FROM: &[Ordering] = &[Ordering::Greater, Ordering::Equal];
        const BEFORE: &[Ordering] = &[Ordering::Less];
        const TO: &[Ordering] = &[Ordering::Less, Ordering::Equal];
        for (sign, negated) in [("!~=", true), ("~=", false)] {
            if self.skip(sign) {
                return Ok(Test::Fits { pattern: self.pattern()?, negated });
            }
        }
        for (sign, negated) in [("==", false), ("!=", true)] {
            if self.skip(sign) {
                return Ok(Test::Is { wanted: self.wanted()?, negated });
            }
        }
        for (sign, orders) in [(">=", FROM), ("<=", TO), (">", AFTER), ("<", BEFORE)] {
            if self.skip(sign) {
                return Ok(Test::Order { orders, than: self.operand()? });
            }
        }
        Ok(Test::Exists)
    }

    fn wanted(&mut self) -> Result<Vec<Wanted>, InvalidInput> {
        let mut all = Vec::new();
        loop {
            let one = self.operand()?;
            all.push(if self.skip("..") { Wanted::Range(one, self.operand()?) } else { Wanted::One(one) });
            if !self.skip(",") {
                return Ok(all);
            }
        }
    }

    fn operand(&mut self) -> Result<Operand, InvalidInput> {
        let text = if self.rest().starts_with('"') {
            self.literal()?
        } else {
            let end = |text: &str| {
                text.char_indices()
                    .find(|(at, char)| ";|),".contains(*char) || text[*at..].starts_with(".."))
                    .map(|(at, _)| at)
            };
            let rest = self.rest();
            let word = &rest[..end(rest).unwrap_or(rest.len())];
            self.at += word.len();
            match word.trim() {
                "" => return Err(self.wrong("is missing a value")),
                "true" => return Ok(Operand::Flag(true)),
                "false" => return Ok(Operand::Flag(false)),
                word if word.parse().is_ok_and(f64::is_finite) => return Ok(Operand::Number(word.into())),
                word => word.to_owned(),
            }
        };
        Ok(Operand::text(&text))
    }

    /// Parses a JSON string.
    fn literal(&mut self) -> Result<String, InvalidInput> {
        let rest = self.rest();
        let mut strings = serde_json::Deserializer::from_str(rest).into_iter::<String>();
        match strings.next() {
            Some(Ok(text)) => {
                self.at += strings.byte_offset();
                Ok(text)
            }
            _ => Err(self.wrong("has an unterminated string")),
        }
    }

    /// Parses a regular expression. An unquoted one extends to the end of the term, but may contain any character
    /// inside its own brackets.
    fn pattern(&mut self) -> Result<Regex, InvalidInput> {
        let pattern = if self.rest().starts_with('"') {
            self.literal()?
        } else {
            let mut depth = 0;
            let pattern = self.take_until(|char| {
                match char {
                    '(' | '[' => depth += 1,
                    ')' | ']' if depth > 0 => depth -= 1,
                    ')' | ';' | '|' if depth == 0 => return true,
                    _ => {}
                }
                false
            });
            pattern.to_owned()
        };
        regex(&pattern).map_err(|invalid| invalid.within("q"))
    }

    fn take_until(&mut self, ends: impl FnMut(char) -> bool) -> &'a str {
        let rest = self.rest();
        let taken = &rest[..rest.find(ends).unwrap_or(rest.len())];
        self.at += taken.len();
        taken
    }

    fn skip(&mut self, token: &str) -> bool {
        let found = self.rest().starts_with(token);
        self.at += if found { token.len() } else { 0 };
        found
    }

    fn rest(&self) -> &'a str {
        &self.text[self.at..]
    }

    fn wrong(&self, reason: &str) -> InvalidInput {
        InvalidInput::new("q", format!("{reason} (at character {})", self.text[..self.at].chars().count() + 1))
    }
}

/// Compiles a client's regular expression with a size limit.
pub(crate) fn regex(pattern: &str) -> Result<Regex, InvalidInput> {
    const BYTES: usize = 1 << 20;
    let regex = regex_lite::RegexBuilder::new(pattern).size_limit(BYTES).build();
    regex.map_err(|error| InvalidInput::new("", format!("'{pattern}' is not a valid regular expression: {error}")))
}

/// Rejects a `*` directly after another repetition. POSIX does not allow that, but [`compile_regex`] has to accept it
/// for stored subscriptions.
pub(crate) fn refuse_double_repetition(pattern: &str) -> Result<(), InvalidInput> {
    let (mut chars, mut in_class, mut after_repetition) = (pattern.chars(), false, false);
    while let Some(char) = chars.next() {
        match char {
            '\\' => drop(chars.next()),
            '[' | ']' => in_class = char == '[',
            '*' if after_repetition => {
                return Err(InvalidInput::new("", format!("'{pattern}' repeats a repetition; write .* for any text")));
            }
            _ => {}
        }
        after_repetition = !in_class && matches!(char, '*' | '+' | '?');
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use proptest::prelude::*;

    use super::*;
    use crate::base::json::{JsonFields, JsonLimits};
    use crate::ngsi::entity::changing::create;
    use crate::ngsi::entity::reading::{Nulls, Reader};

    fn entity(attributes: &str) -> Entity {
        let (context, limits) = (Context::default(), JsonLimits::default());
        let body = format!(r#"{{"id":"urn:a:1","type":"A",{attributes}}}"#);
        let reader = Reader::new(&context, &limits, Nulls::Refused);
        create(&reader.fragment(&JsonFields::parse(body.as_bytes(), &limits).unwrap()).unwrap(), 0).unwrap()
    }

    fn holds(query: &str, entity: &Entity) -> bool {
        ValueQuery::parse(query, &Context::default()).unwrap().selects(entity)
    }

    #[test]
    fn each_production_is_understood() {
        let entity = entity(
            r#""temperature":{"type":"Property","value":21.5,"unitCode":"CEL","observedAt":"2026-05-14T04:30:00Z",
               "accuracy":{"type":"Property","value":0.5}},
               "name":"Eiffel Tower","open":true,"tags":[1,"a"],
               "isIn":{"type":"Relationship","object":"urn:ngsi-ld:House:9"},
               "street":{"type":"LanguageProperty","languageMap":{"fr":"Rue","nl":["Straat","Weg"]}},
               "use":{"type":"VocabProperty","vocab":"museum"},
               "address":{"city":"Paris","place":{"floor":3}}"#,
        );
        for query in [
            "temperature",
            "temperature>20",
            "temperature>=21.5",
            "temperature<22",
            "temperature<=21.5",
            "temperature==21.5",
            "temperature!=21",
            "temperature==20..22",
            "temperature==1,21.5",
            "temperature.unitCode==\"CEL\"",
            "temperature.accuracy<1",
            "temperature.observedAt>2026-05-14T06:00:00+02:00",
            "name==\"Eiffel Tower\"",
            "name==Eiffel Tower",
            "name~=Tow",
            "name!~=^Tow",
            "name~=(Eiffel|Big) .*",
            "name!=5",
            "open==true",
            "open",
            "tags==\"a\"",
            "tags==1",
            "isIn==urn:ngsi-ld:House:9",
            "isIn==\"urn:ngsi-ld:House:9\"",
            "street[fr]==\"Rue\"",
            "street[*]==\"Weg\"",
            "street",
            "use==https://uri.etsi.org/ngsi-ld/default-context/museum",
            "address[city]==\"Paris\"",
            "address[place.floor]>2",
            "missing|open",
            "(missing;open)|name",
            "open;(missing|name)",
            "createdAt<2026-01-01T00:00:00Z",
        ] {
            assert!(holds(query, &entity), "{query}");
        }
        for query in [
            "missing",
            "missing!=1",
            "temperature>30",
            "temperature==20..21",
            "temperature==\"21.5\"",
            "name!=\"Eiffel Tower\"",
            "open==false",
            "tags==2",
            "isIn==urn:ngsi-ld:House:8",
            "street[de]",
            "use==museum",
            "missing;open",
            "temperature.observedAt>2026-05-14T07:00:00+02:00",
            "temperature.missing",
            "address[town]",
        ] {
            assert!(!holds(query, &entity), "{query}");
        }
    }

    #[test]
    fn errors_tell_where_they_are() {
        for (query, cause) in [
            ("", "is not a valid name"),
            ("a==", "is missing a value (at character 4)"),
            ("(a", "is missing a closing )"),
            ("a==\"b", "unterminated string"),
            ("a)b", "unexpected text (at character 2)"),
            ("a~=[", "not a valid regular expression"),
            ("a[", "a closing ]"),
            ("a{b}", "linked entities"),
        ] {
            let error = ValueQuery::parse(query, &Context::default()).unwrap_err().to_string();
            assert!(error.contains(cause), "{query}: {error}");
        }
        assert!(ValueQuery::parse(&"(".repeat(10_000), &Context::default()).is_err());
        assert!(ValueQuery::parse(&vec!["a"; 1_000].join(";"), &Context::default()).is_err());
    }

    #[test]
    fn a_body_may_have_it_encoded() {
        let on = entity(r#""status":"on","a":5"#);
        for query in ["status==%22on%22", "status==\"on\"", "a==5"] {
            assert!(ValueQuery::parse_encoded(query, &Context::default()).unwrap().selects(&on), "{query}");
        }
    }

    proptest! {
        #[test]
        fn any_text_is_read_or_refused(text in "[a-z\\[\\](){}=!<>~;|,.\"5% ]{0,24}") {
            let entity = entity(r#""a":5,"b":"x""#);
            if let Ok(query) = ValueQuery::parse(&text, &Context::default()) {
                query.selects(&entity);
            }
        }
    }
}
