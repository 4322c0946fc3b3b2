//! The query language for values (`q`): `temperature>20;isIn=="urn:ngsi-ld:House:9"`.

use std::borrow::Cow;
use std::cmp::Ordering;

use percent_encoding::percent_decode_str;
use regex_lite::Regex;
use tidegate_base::json::{InvalidInput, boolean, compare_numbers, string};
use tidegate_base::time::timestamps;

use crate::context::JsonLdContext;
use crate::entity_model::json::{elements, field, fields, is_number};
use crate::entity_model::{Attribute, AttributeInstance, AttributeKind, Entity, RawJson, find_attribute};
use crate::names::{expand_name, is_system_name};

/// Limits on the number of terms, and on the nesting of parentheses.
const MAX_TERMS: usize = 200;
const MAX_DEPTH: usize = 16;

/// A parsed `q` expression.
#[derive(Clone, Debug)]
pub(crate) struct ValueQuery(QueryNode);

#[derive(Clone, Debug)]
enum QueryNode {
    All(Vec<QueryNode>),
    Any(Vec<QueryNode>),
    Term(QueryTerm),
}

/// A condition on one attribute.
#[derive(Clone, Debug)]
struct QueryTerm {
    /// The attribute, followed by its sub-attributes.
    path: Vec<PathSegment>,
    /// The path inside the value, or the language of a LanguageProperty.
    value_path: Vec<Box<str>>,
    predicate: Predicate,
}

/// A name in a path. The raw form finds fields such as `observedAt`, and the expanded form finds attributes.
#[derive(Clone, Debug)]
struct PathSegment {
    raw: Box<str>,
    expanded: Box<str>,
}

#[derive(Clone, Debug)]
enum Predicate {
    Exists,
    /// `==` or `!=` with a list of values and ranges.
    Equals {
        expected: Vec<ExpectedValue>,
        negated: bool,
    },
    /// `<`, `<=`, `>` or `>=`.
    Order {
        orders: &'static [Ordering],
        operand: Operand,
    },
    Matches {
        pattern: Regex,
        negated: bool,
    },
}

#[derive(Clone, Debug)]
enum ExpectedValue {
    One(Operand),
    /// Both ends are inclusive.
    Range(Operand, Operand),
}

/// A literal in a query.
#[derive(Clone, Debug, PartialEq)]
enum Operand {
    Bool(bool),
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
    pub(crate) fn parse(text: &str, context: &JsonLdContext) -> Result<Self, InvalidInput> {
        let mut parser = ValueQueryParser { text, offset: 0, context, paths: Vec::new() };
        let node = parser.parse_or(MAX_DEPTH)?;
        if parser.offset < text.len() {
            return Err(parser.syntax_error("has unexpected text"));
        }
        Ok(Self(node))
    }

    /// Like [`ValueQuery::parse`], for a query in a request body, which some clients percent-encode.
    pub(crate) fn parse_encoded(text: &str, context: &JsonLdContext) -> Result<Self, InvalidInput> {
        Self::parse(&percent_decode(text), context)
    }

    /// Rewrites the attribute names of a query from a request body into the terms of another context. Returns `None` if
    /// that would put a URI into a path where it is ambiguous. A query that does not parse is returned unchanged.
    pub(crate) fn translate(raw: &str, from: &JsonLdContext, to: &JsonLdContext) -> Option<String> {
        let text = percent_decode(raw);
        let mut parser = ValueQueryParser { text: &text, offset: 0, context: from, paths: Vec::new() };
        if parser.parse_or(MAX_DEPTH).is_err() {
            return Some(raw.to_owned());
        }
        let mut translated = text.to_string();
        for (offset, path) in parser.paths.into_iter().rev() {
            let names: Vec<_> =
                split_path(path.trim()).into_iter().map(|name| to.compact(&from.expand(name)).into_owned()).collect();
            let new = names.join(".");
            if split_path(&new) != names || new.contains(ends_path) {
                return None;
            }
            translated.replace_range(offset..offset + path.len(), &new);
        }
        Some(if translated == text { raw.to_owned() } else { translated.replace('%', "%25") })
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
        context: &JsonLdContext,
    ) -> Result<(), InvalidInput> {
        let names = |list: Option<&str>, parameter: &str| -> Result<Vec<String>, InvalidInput> {
            let names = list.into_iter().flat_map(|list| list.split(','));
            names.map(|name| Ok(expand_name(context, name.trim(), parameter)?.into_owned())).collect()
        };
        let (mut attributes, json_keys) = (names(expand_values, "expandValues")?, names(json_keys, "jsonKeys")?);
        attributes.retain(|name| !json_keys.contains(name));
        self.0.expand_values(&attributes, context);
        Ok(())
    }

    /// Whether at least one term tests an ordinary attribute rather than a system attribute such as `createdAt`.
    pub(crate) fn references_attribute(&self) -> bool {
        self.0.references_attribute()
    }

    pub(crate) fn matches(&self, entity: &Entity) -> bool {
        self.0.matches(entity)
    }
}

fn percent_decode(text: &str) -> Cow<'_, str> {
    percent_decode_str(text).decode_utf8().unwrap_or_else(|_| text.into())
}

fn ends_path(char: char) -> bool {
    "=!<>~;|()[]{".contains(char)
}

/// Splits a path at its dots, unless it is a URL.
fn split_path(path: &str) -> Vec<&str> {
    if path.contains("://") { vec![path] } else { path.split('.').collect() }
}

impl QueryNode {
    fn matches(&self, entity: &Entity) -> bool {
        match self {
            Self::All(nodes) => nodes.iter().all(|node| node.matches(entity)),
            Self::Any(nodes) => nodes.iter().any(|node| node.matches(entity)),
            Self::Term(term) => term.matches(entity),
        }
    }

    fn references_attribute(&self) -> bool {
        match self {
            Self::All(nodes) | Self::Any(nodes) => nodes.iter().any(Self::references_attribute),
            Self::Term(term) => term.path.first().is_some_and(|segment| !is_system_name(&segment.raw)),
        }
    }

    fn expand_values(&mut self, attributes: &[String], context: &JsonLdContext) {
        match self {
            Self::All(nodes) | Self::Any(nodes) => {
                nodes.iter_mut().for_each(|node| node.expand_values(attributes, context));
            }
            Self::Term(QueryTerm { path, predicate: Predicate::Equals { expected, .. }, .. })
                if path.iter().any(|segment| attributes.iter().any(|name| **name == *segment.expanded)) =>
            {
                // Keep the short form too, because only VocabProperties are stored expanded.
                let expanded = expected.iter().filter_map(|expected| match expected {
                    ExpectedValue::One(Operand::Text { text, .. }) => {
                        Some(ExpectedValue::One(Operand::text(&context.expand(text))))
                    }
                    _ => None,
                });
                let expanded: Vec<_> = expanded.collect();
                expected.extend(expanded);
            }
            Self::Term(_) => {}
        }
    }
}

impl QueryTerm {
    fn matches(&self, entity: &Entity) -> bool {
        let [first, rest @ ..] = &self.path[..] else { return false };
        let system_time_ms = match &*first.raw {
            "createdAt" => Some(entity.created_ms),
            "modifiedAt" => Some(entity.modified_ms),
            _ => None,
        };
        if let Some(time) = system_time_ms.filter(|_| rest.is_empty()) {
            return self.predicate.matches(&[RawJson::text(&timestamps::format_ms(time)).as_str()]);
        }
        find_attribute(&entity.attributes, &first.expanded)
            .is_some_and(|attribute| self.matches_attribute(attribute, rest))
    }

    fn matches_attribute(&self, attribute: &Attribute, rest: &[PathSegment]) -> bool {
        attribute.instances.iter().any(|instance| self.matches_instance(instance, rest))
    }

    fn matches_instance(&self, instance: &AttributeInstance, rest: &[PathSegment]) -> bool {
        let [next, rest @ ..] = rest else {
            // Relationship targets only support equality tests (GS CIM 009, 4.9).
            if matches!(instance.kind, AttributeKind::Relationship | AttributeKind::ListRelationship)
                && matches!(self.predicate, Predicate::Order { .. } | Predicate::Matches { .. })
            {
                return false;
            }
            let values = values_at_path(instance, &self.value_path);
            return !values.is_empty() && self.predicate.matches(&values);
        };
        if let Some(attribute) = find_attribute(&instance.attributes, &next.expanded) {
            return self.matches_attribute(attribute, rest);
        }
        let detail = match &*next.raw {
            "createdAt" => Some(RawJson::text(&timestamps::format_ms(instance.created_ms))),
            "modifiedAt" => Some(RawJson::text(&timestamps::format_ms(instance.modified_ms))),
            "datasetId" => instance.dataset.as_deref().map(RawJson::text),
            name => instance.detail(name).cloned(),
        };
        detail.filter(|_| rest.is_empty()).is_some_and(|value| self.predicate.matches(&[value.as_str()]))
    }
}

/// Returns the JSON texts at the path `inner` of an instance's value. Arrays are flattened.
fn values_at_path<'a>(instance: &'a AttributeInstance, inner: &[Box<str>]) -> Vec<&'a str> {
    let value = instance.value.as_str();
    let flatten = |value: &'a str| if value.starts_with('[') { elements(value) } else { vec![value] };
    if instance.kind == AttributeKind::LanguageProperty && inner.iter().any(|name| &**name == "*") {
        return fields(value).into_iter().flat_map(|(_, texts)| flatten(texts)).collect();
    }
    match inner.iter().try_fold(value, |value, name| field(value, name)) {
        None => Vec::new(),
        Some(empty @ "[]") => vec![empty],
        Some(value) => flatten(value).into_iter().flat_map(flatten).collect(),
    }
}

impl Predicate {
    fn matches(&self, values: &[&str]) -> bool {
        match self {
            Self::Exists => true,
            Self::Equals { expected, negated } => {
                values.iter().any(|value| expected.iter().any(|expected| expected.matches(value))) != *negated
            }
            Self::Order { orders, operand } => {
                values.iter().any(|value| operand.compare(value).is_some_and(|order| orders.contains(&order)))
            }
            Self::Matches { pattern, negated } => {
                let mut texts = values.iter().filter_map(|value| string(value, "").ok()).peekable();
                texts.peek().is_some() && texts.any(|text| pattern.is_match(&text)) != *negated
            }
        }
    }
}

impl ExpectedValue {
    fn matches(&self, value: &str) -> bool {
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
            Self::Bool(flag) => (boolean(value, "").ok()? == *flag).then_some(Ordering::Equal),
            Self::Number(number) => is_number(value).then(|| compare_numbers(value, number)),
            Self::Text { text, time_ms } => {
                let value = string(value, "").ok()?;
                let by_time = time_ms.and_then(|expected| Some(timestamps::parse(&value).ok()?.cmp(&expected)));
                Some(by_time.unwrap_or_else(|| (*value).cmp(text)))
            }
        }
    }
}

struct ValueQueryParser<'a> {
    text: &'a str,
    offset: usize,
    context: &'a JsonLdContext,
    /// The offset and text of each term's path, for [`ValueQuery::translate`].
    paths: Vec<(usize, &'a str)>,
}

impl<'a> ValueQueryParser<'a> {
    /// Parses alternatives separated by `|`. `;` binds more tightly than `|`.
    fn parse_or(&mut self, depth: usize) -> Result<QueryNode, InvalidInput> {
        let mut nodes = vec![self.parse_and(depth)?];
        while self.consume("|") {
            nodes.push(self.parse_and(depth)?);
        }
        Ok(if nodes.len() == 1 { nodes.remove(0) } else { QueryNode::Any(nodes) })
    }

    fn parse_and(&mut self, depth: usize) -> Result<QueryNode, InvalidInput> {
        let mut nodes = vec![self.parse_group_or_term(depth)?];
        while self.consume(";") {
            nodes.push(self.parse_group_or_term(depth)?);
        }
        Ok(if nodes.len() == 1 { nodes.remove(0) } else { QueryNode::All(nodes) })
    }

    fn parse_group_or_term(&mut self, depth: usize) -> Result<QueryNode, InvalidInput> {
        if !self.consume("(") {
            return self.parse_term().map(QueryNode::Term);
        }
        let inner_depth =
            depth.checked_sub(1).ok_or_else(|| self.syntax_error("has parentheses that are nested too deeply"))?;
        let node = self.parse_or(inner_depth)?;
        if self.consume(")") { Ok(node) } else { Err(self.syntax_error("is missing a closing )")) }
    }

    fn parse_term(&mut self) -> Result<QueryTerm, InvalidInput> {
        if self.paths.len() == MAX_TERMS {
            return Err(self.syntax_error(&format!("has more than {MAX_TERMS} terms")));
        }
        let (offset, path) = (self.offset, self.take_until(ends_path));
        self.paths.push((offset, path));
        if self.rest().starts_with('{') {
            return Err(self.syntax_error("asks for linked entities with {}, which is not supported"));
        }
        let path = self.path(path.trim())?;
        let value_path = if self.consume("[") {
            let inner = self.take_until(|char| char == ']');
            let names = inner.split('.').map(|name| name.trim_matches('"').into()).collect();
            if inner.is_empty() || !self.consume("]") {
                return Err(self.syntax_error("is missing a name or a closing ]"));
            }
            names
        } else {
            Vec::new()
        };
        Ok(QueryTerm { path, value_path, predicate: self.parse_predicate()? })
    }

    fn path(&self, path: &str) -> Result<Vec<PathSegment>, InvalidInput> {
        let parse_segment = |name: &str| {
            let expanded = expand_name(self.context, name, "q")?;
            Ok(PathSegment { raw: name.into(), expanded: expanded.into() })
        };
        split_path(path).into_iter().map(parse_segment).collect()
    }

    fn parse_predicate(&mut self) -> Result<Predicate, InvalidInput> {
        const GREATER: &[Ordering] = &[Ordering::Greater];
        const GREATER_OR_EQUAL: &[Ordering] = &[Ordering::Greater, Ordering::Equal];
        const LESS: &[Ordering] = &[Ordering::Less];
        const LESS_OR_EQUAL: &[Ordering] = &[Ordering::Less, Ordering::Equal];
        for (operator, negated) in [("!~=", true), ("~=", false)] {
            if self.consume(operator) {
                return Ok(Predicate::Matches { pattern: self.parse_pattern()?, negated });
            }
        }
        for (operator, negated) in [("==", false), ("!=", true)] {
            if self.consume(operator) {
                return Ok(Predicate::Equals { expected: self.parse_value_list()?, negated });
            }
        }
        for (operator, orders) in [(">=", GREATER_OR_EQUAL), ("<=", LESS_OR_EQUAL), (">", GREATER), ("<", LESS)] {
            if self.consume(operator) {
                return Ok(Predicate::Order { orders, operand: self.parse_operand()? });
            }
        }
        Ok(Predicate::Exists)
    }

    fn parse_value_list(&mut self) -> Result<Vec<ExpectedValue>, InvalidInput> {
        let mut expected = Vec::new();
        loop {
            let operand = self.parse_operand()?;
            expected.push(if self.consume("..") {
                ExpectedValue::Range(operand, self.parse_operand()?)
            } else {
                ExpectedValue::One(operand)
            });
            if !self.consume(",") {
                return Ok(expected);
            }
        }
    }

    fn parse_operand(&mut self) -> Result<Operand, InvalidInput> {
        let text = if self.rest().starts_with('"') {
            self.parse_string()?
        } else {
            let end = |text: &str| {
                text.char_indices()
                    .find(|(offset, char)| ";|),".contains(*char) || text[*offset..].starts_with(".."))
                    .map(|(offset, _)| offset)
            };
            let rest = self.rest();
            let word = &rest[..end(rest).unwrap_or(rest.len())];
            self.offset += word.len();
            match word.trim() {
                "" => return Err(self.syntax_error("is missing a value")),
                "true" => return Ok(Operand::Bool(true)),
                "false" => return Ok(Operand::Bool(false)),
                word if word.parse().is_ok_and(f64::is_finite) => return Ok(Operand::Number(word.into())),
                word => word.to_owned(),
            }
        };
        Ok(Operand::text(&text))
    }

    /// Parses a JSON string.
    fn parse_string(&mut self) -> Result<String, InvalidInput> {
        let rest = self.rest();
        let mut strings = serde_json::Deserializer::from_str(rest).into_iter::<String>();
        match strings.next() {
            Some(Ok(text)) => {
                self.offset += strings.byte_offset();
                Ok(text)
            }
            _ => Err(self.syntax_error("has an unterminated string")),
        }
    }

    /// Parses a regular expression. An unquoted one extends to the end of the term, but may contain any character
    /// inside its own brackets.
    fn parse_pattern(&mut self) -> Result<Regex, InvalidInput> {
        let pattern = if self.rest().starts_with('"') {
            self.parse_string()?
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
        compile_regex(&pattern).map_err(|invalid| invalid.within("q"))
    }

    fn take_until(&mut self, ends: impl FnMut(char) -> bool) -> &'a str {
        let rest = self.rest();
        let taken = &rest[..rest.find(ends).unwrap_or(rest.len())];
        self.offset += taken.len();
        taken
    }

    fn consume(&mut self, token: &str) -> bool {
        let found = self.rest().starts_with(token);
        self.offset += if found { token.len() } else { 0 };
        found
    }

    fn rest(&self) -> &'a str {
        &self.text[self.offset..]
    }

    fn syntax_error(&self, reason: &str) -> InvalidInput {
        InvalidInput::new("q", format!("{reason} (at character {})", self.text[..self.offset].chars().count() + 1))
    }
}

/// Compiles a client's regular expression with a size limit.
pub(crate) fn compile_regex(pattern: &str) -> Result<Regex, InvalidInput> {
    const MAX_COMPILED_BYTES: usize = 1 << 20;
    let regex = regex_lite::RegexBuilder::new(pattern).size_limit(MAX_COMPILED_BYTES).build();
    regex.map_err(|error| InvalidInput::new("", format!("'{pattern}' is not a valid regular expression: {error}")))
}

/// Rejects a `*` directly after another repetition. POSIX does not allow that, but [`compile_regex`] has to accept it
/// for stored subscriptions.
pub(crate) fn refuse_double_repetition(pattern: &str) -> Result<(), InvalidInput> {
    let mut chars = pattern.chars();
    let mut in_class = false;
    let mut after_repetition = false;
    while let Some(char) = chars.next() {
        match char {
            '\\' => drop(chars.next()),
            '[' | ']' => in_class = char == '[',
            '*' if after_repetition => {
                return Err(InvalidInput::new(
                    "",
                    format!("'{pattern}' has * directly after a quantifier; use .* to match any text"),
                ));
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
    use tidegate_base::json::{JsonFields, JsonLimits};

    use super::*;
    use crate::entity_model::parse::{EntityParser, NullPolicy};
    use crate::entity_model::update::create_entity;

    fn entity(attributes: &str) -> Entity {
        let (context, limits) = (JsonLdContext::default(), JsonLimits::default());
        let body = format!(r#"{{"id":"urn:a:1","type":"A",{attributes}}}"#);
        let parser = EntityParser::new(&context, &limits, NullPolicy::Reject);
        create_entity(&parser.parse_fragment(&JsonFields::parse(body.as_bytes(), &limits).unwrap()).unwrap(), 0)
            .unwrap()
    }

    fn holds(query: &str, entity: &Entity) -> bool {
        ValueQuery::parse(query, &JsonLdContext::default()).unwrap().matches(entity)
    }

    #[test]
    fn supports_each_grammar_rule() {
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
    fn errors_report_their_position() {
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
            let error = ValueQuery::parse(query, &JsonLdContext::default()).unwrap_err().to_string();
            assert!(error.contains(cause), "{query}: {error}");
        }
        assert!(ValueQuery::parse(&"(".repeat(10_000), &JsonLdContext::default()).is_err());
        assert!(ValueQuery::parse(&vec!["a"; 1_000].join(";"), &JsonLdContext::default()).is_err());
    }

    #[test]
    fn accepts_percent_encoded_query() {
        let on = entity(r#""status":"on","a":5"#);
        for query in ["status==%22on%22", "status==\"on\"", "a==5"] {
            assert!(ValueQuery::parse_encoded(query, &JsonLdContext::default()).unwrap().matches(&on), "{query}");
        }
    }

    proptest! {
        #[test]
        fn arbitrary_input_does_not_panic(text in "[a-z\\[\\](){}=!<>~;|,.\"5% ]{0,24}") {
            let entity = entity(r#""a":5,"b":"x""#);
            if let Ok(query) = ValueQuery::parse(&text, &JsonLdContext::default()) {
                query.matches(&entity);
            }
        }
    }
}
