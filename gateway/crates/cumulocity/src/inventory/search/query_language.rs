//! The inventory query language (Cumulocity OpenAPI, "Query language"):
//!
//! ```text
//! query   = { ["$filter="] [or] | "$orderby=" path ["asc" | "desc"] {"," path ["asc" | "desc"]} }
//! or      = and {"or" and}
//! and     = unary {"and" unary}
//! unary   = "not" unary | "(" [or] ")" | function | path ("eq" | "gt" | "ge" | "lt" | "le") value
//! function = "has" "(" path ")" | "hasany" "(" path {"," path} ")" | ("bygroupid" | "isinhierarchyof") "(" id ")"
//! path, id, value = "'" text "'" | word
//! ```
//! The filter and the order may each appear once. A quote inside a string is doubled. With `eq`, `*` matches any
//! characters, and `text eq` is the full-text search. Anything else is rejected with its position.

use std::cmp::Ordering;
use std::collections::BTreeSet;
use std::sync::Arc;

use tidegate_base::json::InvalidInput;
use tidegate_core::devices::hierarchy::InventoryIndex;
use tidegate_core::devices::relation::{LinkKind, LinkSide, Relation};
use tidegate_core::fields::parse_id;

use super::full_text::SearchTerms;
use super::property::{ObjectView, Property, PropertyValue, has_path};
use super::wildcard::Wildcard;

const MAX_QUERY_BYTES: usize = 8192;
/// Maximum number of comparisons and sort keys in a query.
const MAX_TERMS: usize = 100;
/// Maximum nesting of parentheses and negations.
const MAX_DEPTH: usize = 32;
/// The parameter name in errors.
const PARAMETER: &str = "query";

/// A parsed query.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct InventoryQuery {
    /// The condition that objects must meet. `None` matches all objects.
    pub(crate) filter: Option<Expression>,
    /// The sort keys. Ties are broken by id.
    pub(crate) order: Vec<SortOrder>,
}

/// One sort key and its direction.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct SortOrder {
    /// The property to sort by.
    pub(crate) property: Property,
    /// Whether the largest value comes first.
    pub(crate) descending: bool,
}

/// A condition on a managed object.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Expression {
    /// All conditions hold.
    And(Vec<Expression>),
    /// At least one condition holds.
    Or(Vec<Expression>),
    /// The condition does not hold.
    Not(Box<Expression>),
    /// A value of the property has the literal's type and satisfies the comparison.
    Compare(Property, Comparison, PropertyValue<'static>),
    /// A string value of the property matches the pattern.
    Matches(Property, Wildcard),
    /// The object has a value at this path.
    Has(Box<str>),
    /// The full-text search finds the object. Only SQL can evaluate this, see [`Self::text_searches`].
    TextSearch(SearchTerms),
    /// The object's id is in this set.
    IdIn(Arc<BTreeSet<u64>>),
}

/// A comparison operator.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Comparison {
    /// `eq`
    Equal,
    /// `gt`
    Greater,
    /// `ge`
    GreaterOrEqual,
    /// `lt`
    Less,
    /// `le`
    LessOrEqual,
}

impl Comparison {
    /// All operators, with their keywords.
    pub(crate) const ALL: [(&'static str, Self); 5] = [
        ("eq", Self::Equal),
        ("gt", Self::Greater),
        ("ge", Self::GreaterOrEqual),
        ("lt", Self::Less),
        ("le", Self::LessOrEqual),
    ];

    fn accepts(self, ordering: Ordering) -> bool {
        match self {
            Self::Equal => ordering.is_eq(),
            Self::Greater => ordering.is_gt(),
            Self::GreaterOrEqual => ordering.is_ge(),
            Self::Less => ordering.is_lt(),
            Self::LessOrEqual => ordering.is_le(),
        }
    }
}

impl Expression {
    /// Evaluates the condition on `object`.
    #[must_use]
    pub(crate) fn matches(&self, object: &ObjectView<'_>) -> bool {
        let any_value = |property: &Property, predicate: &dyn Fn(&PropertyValue<'_>) -> bool| {
            let mut found = false;
            property.for_each_value(object, &mut |value| found = found || predicate(&value));
            found
        };
        match self {
            Self::And(operands) => operands.iter().all(|inner| inner.matches(object)),
            Self::Or(operands) => operands.iter().any(|inner| inner.matches(object)),
            Self::Not(inner) => !inner.matches(object),
            Self::Compare(property, comparison, literal) => {
                any_value(property, &|value| value.has_same_type(literal) && comparison.accepts(value.cmp(literal)))
            }
            Self::Matches(Property::Id, wildcard) => wildcard.matches(&object.id.to_string()),
            Self::Matches(property, wildcard) => {
                any_value(property, &|value| matches!(value, PropertyValue::Text(text) if wildcard.matches(text)))
            }
            Self::Has(path) => has_path(object, path),
            Self::IdIn(ids) => ids.contains(&object.id),
            Self::TextSearch(_) => false,
        }
    }

    /// Returns the full-text searches in the expression. Replace them with their results before calling
    /// [`Self::matches`].
    pub(super) fn text_searches(&mut self) -> Vec<&mut Self> {
        match self {
            Self::And(parts) | Self::Or(parts) => parts.iter_mut().flat_map(Self::text_searches).collect(),
            Self::Not(inner) => inner.text_searches(),
            Self::TextSearch(_) => vec![self],
            _ => Vec::new(),
        }
    }
}

impl InventoryQuery {
    /// Parses a query. `inventory` resolves the members of groups and hierarchies.
    ///
    /// # Errors
    /// Says what was expected and where, such as `query: a value is expected at character 8`.
    pub(crate) fn parse(text: &str, inventory: &InventoryIndex) -> Result<Self, InvalidInput> {
        if text.len() > MAX_QUERY_BYTES {
            return Err(InvalidInput::new(PARAMETER, format!("is longer than {MAX_QUERY_BYTES} bytes")));
        }
        let mut parser = InventoryQueryParser { text, position: 0, term_count: 0, inventory };
        let (mut filter, mut order) = (None, None);
        while parser.peek_part().is_some() {
            if order.is_none() && parser.skip("$orderby=") {
                order = Some(parser.parse_order()?);
            } else if filter.is_none() {
                parser.skip("$filter=");
                let is_empty = matches!(parser.peek_part(), None | Some('$'));
                filter = Some(if is_empty { None } else { Some(parser.parse_or(0)?) });
            } else {
                return Err(parser.expected_error("'and', 'or' or the end"));
            }
        }
        Ok(Self { filter: filter.flatten(), order: order.unwrap_or_default() })
    }
}

struct InventoryQueryParser<'a> {
    text: &'a str,
    position: usize,
    term_count: usize,
    inventory: &'a InventoryIndex,
}

impl<'a> InventoryQueryParser<'a> {
    fn parse_order(&mut self) -> Result<Vec<SortOrder>, InvalidInput> {
        let mut order = Vec::new();
        loop {
            self.count_term()?;
            let property = match &*self.parse_path()? {
                // Only comparisons need the `.date` suffix.
                "creationTime" => Property::Created,
                "lastUpdated" => Property::Updated,
                path => Property::from_path(path),
            };
            let descending = self.skip_word("desc");
            if !descending {
                self.skip_word("asc");
            }
            order.push(SortOrder { property, descending });
            if !self.skip(",") {
                return Ok(order);
            }
        }
    }

    fn parse_or(&mut self, depth: usize) -> Result<Expression, InvalidInput> {
        self.parse_chain("or", depth, Self::parse_and, Expression::Or)
    }

    fn parse_and(&mut self, depth: usize) -> Result<Expression, InvalidInput> {
        self.parse_chain("and", depth, Self::parse_unary, Expression::And)
    }

    fn parse_chain(
        &mut self,
        word: &str,
        depth: usize,
        parse_operand: impl Fn(&mut Self, usize) -> Result<Expression, InvalidInput>,
        join: impl Fn(Vec<Expression>) -> Expression,
    ) -> Result<Expression, InvalidInput> {
        let first = parse_operand(self, depth)?;
        if !self.skip_word(word) {
            return Ok(first);
        }
        let mut operands = vec![first, parse_operand(self, depth)?];
        while self.skip_word(word) {
            operands.push(parse_operand(self, depth)?);
        }
        Ok(join(operands))
    }

    fn parse_unary(&mut self, depth: usize) -> Result<Expression, InvalidInput> {
        if depth == MAX_DEPTH {
            return Err(InvalidInput::new(PARAMETER, format!("is nested deeper than {MAX_DEPTH} levels")));
        }
        if self.skip("(") {
            // Clients send `()` when they have no filter.
            let inner = if self.peek() == Some(')') { Expression::And(Vec::new()) } else { self.parse_or(depth + 1)? };
            self.expect(")")?;
            return Ok(inner);
        }
        if self.skip_word("not") {
            return Ok(Expression::Not(Box::new(self.parse_unary(depth + 1)?)));
        }
        self.count_term()?;
        for (name, function) in functions() {
            if self.skip_word(name) {
                self.expect("(")?;
                let expression = function(self)?;
                self.expect(")")?;
                return Ok(expression);
            }
        }
        let path = self.parse_path()?;
        let property = Property::from_path(&path);
        let Some((_, comparison)) = Comparison::ALL.into_iter().find(|(word, _)| self.skip_word(word)) else {
            return Err(self.expected_error("'eq', 'gt', 'ge', 'lt' or 'le'"));
        };
        let (text, is_quoted) = self.parse_value()?;
        if path == "text" && comparison == Comparison::Equal {
            return SearchTerms::parse(&text).map(Expression::TextSearch);
        }
        match Wildcard::parse(&text).filter(|_| comparison == Comparison::Equal) {
            Some(wildcard) => Ok(Expression::Matches(property, wildcard)),
            None => {
                property.parse_literal(text, is_quoted).map(|value| Expression::Compare(property, comparison, value))
            }
        }
    }

    fn parse_has_any(&mut self) -> Result<Expression, InvalidInput> {
        let mut operands = vec![self.parse_has()?];
        while self.skip(",") {
            self.count_term()?;
            operands.push(self.parse_has()?);
        }
        Ok(Expression::Or(operands))
    }

    fn parse_has(&mut self) -> Result<Expression, InvalidInput> {
        Ok(Expression::Has(self.parse_path()?.into()))
    }

    fn parse_by_group_id(&mut self) -> Result<Expression, InvalidInput> {
        let group = self.parse_path()?;
        let assets = Relation { side: LinkSide::Children, kind: LinkKind::Assets };
        let child_ids =
            |group| self.inventory.related(group, assets, 0, usize::MAX).objects.into_iter().map(|(id, _)| id);
        Ok(Expression::IdIn(Arc::new(parse_id(&group).into_iter().flat_map(child_ids).collect())))
    }

    fn parse_is_in_hierarchy_of(&mut self) -> Result<Expression, InvalidInput> {
        let Some(root) = parse_id(&self.parse_path()?) else { return Ok(Expression::IdIn(Arc::default())) };
        let descendants = self.inventory.descendant_ids(root, &LinkKind::ALL, usize::MAX).unwrap_or_default();
        Ok(Expression::IdIn(Arc::new(descendants.into_iter().chain([root]).collect())))
    }

    fn count_term(&mut self) -> Result<(), InvalidInput> {
        self.term_count += 1;
        if self.term_count > MAX_TERMS {
            return Err(InvalidInput::new(PARAMETER, format!("has more than {MAX_TERMS} comparisons")));
        }
        Ok(())
    }

    /// Parses a property path or a fragment name, with or without quotes.
    fn parse_path(&mut self) -> Result<String, InvalidInput> {
        if self.peek() == Some('\'') {
            return self.parse_quoted();
        }
        let start_position = self.position;
        match self.next_word(",").filter(|word| !word.contains(['*', '"', '/', '[', '='])) {
            Some(word) => Ok(word.to_owned()),
            None => {
                self.position = start_position;
                Err(self.expected_error("the name of a property"))
            }
        }
    }

    /// Parses a value, and returns whether it was quoted.
    fn parse_value(&mut self) -> Result<(String, bool), InvalidInput> {
        if self.peek() != Some('\'') {
            return self
                .next_word("")
                .map(|word| (word.to_owned(), false))
                .ok_or_else(|| self.expected_error("a value"));
        }
        let quoted = self.parse_quoted()?;
        // Clients escape brackets and backslashes with `\`.
        let mut text = String::with_capacity(quoted.len());
        let mut rest = &*quoted;
        while let Some((before, after)) = rest.split_once('\\') {
            text.push_str(before);
            match after.chars().next().filter(|next| r"\()[]{}".contains(*next)) {
                Some(next) => {
                    text.push(next);
                    rest = &after[1..];
                }
                None => {
                    text.push('\\');
                    rest = after;
                }
            }
        }
        text.push_str(rest);
        Ok((text, true))
    }

    fn parse_quoted(&mut self) -> Result<String, InvalidInput> {
        self.expect("'")?;
        let mut text = String::new();
        loop {
            let rest = &self.text[self.position..];
            let Some(quote) = rest.find('\'') else {
                self.position = self.text.len();
                return Err(self.expected_error("a closing quote"));
            };
            text.push_str(&rest[..quote]);
            self.position += quote + 1;
            if !self.text[self.position..].starts_with('\'') {
                return Ok(text);
            }
            text.push('\'');
            self.position += 1;
        }
    }

    /// Consumes the characters up to the next space, quote, parenthesis or one of `delimiters`.
    fn next_word(&mut self, delimiters: &str) -> Option<&'a str> {
        self.peek();
        let rest = &self.text[self.position..];
        let is_delimiter = |char: char| char.is_whitespace() || "()'$".contains(char) || delimiters.contains(char);
        let end = rest.find(is_delimiter).unwrap_or(rest.len());
        self.position += end;
        Some(&rest[..end]).filter(|word| !word.is_empty())
    }

    fn peek(&mut self) -> Option<char> {
        let rest = &self.text[self.position..];
        self.position += rest.len() - rest.trim_start().len();
        self.text[self.position..].chars().next()
    }

    /// Returns the first character of the next part. Skips `+`, because some clients percent-encode the `+` that stands
    /// for a space.
    fn peek_part(&mut self) -> Option<char> {
        while self.peek() == Some('+') {
            self.position += 1;
        }
        self.peek()
    }

    fn skip(&mut self, token: &str) -> bool {
        self.peek();
        let found = self.text[self.position..].starts_with(token);
        self.position += if found { token.len() } else { 0 };
        found
    }

    /// Skips a whole word: `or` matches, but the start of `order` does not.
    fn skip_word(&mut self, word: &str) -> bool {
        let start_position = self.position;
        let found = self.next_word(",") == Some(word);
        if !found {
            self.position = start_position;
        }
        found
    }

    fn expect(&mut self, token: &str) -> Result<(), InvalidInput> {
        if self.skip(token) { Ok(()) } else { Err(self.expected_error(&format!("'{token}'"))) }
    }

    fn expected_error(&mut self, description: &str) -> InvalidInput {
        self.peek();
        let column = self.text[..self.position].chars().count() + 1;
        InvalidInput::new(PARAMETER, format!("{description} is expected at character {column}"))
    }
}

type FunctionParser<'a> = fn(&mut InventoryQueryParser<'a>) -> Result<Expression, InvalidInput>;

fn functions<'a>() -> [(&'static str, FunctionParser<'a>); 4] {
    [
        ("has", InventoryQueryParser::parse_has),
        ("hasany", InventoryQueryParser::parse_has_any),
        ("bygroupid", InventoryQueryParser::parse_by_group_id),
        ("isinhierarchyof", InventoryQueryParser::parse_is_in_hierarchy_of),
    ]
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use proptest::prelude::*;

    use super::*;

    const PUMP: ObjectView<'_> = ObjectView {
        id: 17,
        created_ms: 1_000,
        updated_ms: 1_000,
        text: r#"{"name":"pump 1","type":"c8y_Linux","c8y_IsDevice":{},"load":2.5,"on":true,"note":"it's (2)",
            "c8y_Hardware":{"model":"P1"},"owners":[{"id":"o1"},{"id":"o2"}],"sizes":[1,5],"none":null,
            "c8y_Availability":{"lastMessage":"2026-01-01T00:00:00.000Z"}}"#,
    };

    fn inventory() -> InventoryIndex {
        let inventory = InventoryIndex::default();
        for id in [1, 2, 17] {
            inventory.insert(&"t".into(), id, None);
        }
        inventory.link(LinkKind::Assets, 1, 2);
        inventory.link(LinkKind::Devices, 2, 17);
        inventory
    }

    fn parse(text: &str) -> Result<InventoryQuery, InvalidInput> {
        InventoryQuery::parse(text, &inventory())
    }

    #[test]
    fn filters_match_as_expected() {
        for (query, expected) in [
            ("name eq 'pump 1'", true),
            ("$filter=(name eq 'PUMP*') $orderby=id", true),
            ("name eq 'Pump 1'", false),
            ("name eq 'pump'", false),
            ("'name' eq 'pump 1'", true),
            ("type eq c8y_Linux and id eq '17'", true),
            ("type eq 'c8y_Linux' and id eq 18", false),
            ("id eq '1*'", true),
            ("id gt 9", true),
            ("owner eq '*'", false),
            ("not owner eq 'x' and not (id eq 1 or id eq 2)", true),
            ("id eq 17 or id eq 2 and id eq 3", true),
            ("(id eq 17 or id eq 2) and id eq 3", false),
            ("()", true),
            ("load eq 2.5", true),
            ("load gt 2.4f and load lt 2.6d", true),
            ("load ge 2.5 and load le 2.5", true),
            ("load eq '2.5'", false),
            ("load gt 'a' or load lt true", false),
            ("on gt false", true),
            ("on eq 'true'", false),
            ("note eq 'it''s (2)'", true),
            (r"note eq 'it''s \(2\)'", true),
            ("c8y_Hardware.model eq 'P1'", true),
            ("c8y_Hardware eq 'P1'", false),
            ("owners.id eq 'o2'", true),
            ("sizes eq 5 and sizes gt 4 and sizes lt 2", true),
            ("none eq null", true),
            ("nothing eq null", false),
            ("c8y_Availability.lastMessage.date ge '2026-01-01T00:00:00Z'", true),
            ("c8y_Availability.lastMessage.date lt '2026-01-01T00:00:00+01:00'", false),
            ("creationTime.date lt '1970-01-01T00:00:02'", true),
            ("creationTime lt '1970-01-01T00:00:02'", false),
            ("creationTime.date gt '1960-01-01'", false),
            ("has(c8y_IsDevice)", true),
            ("not has('c8y_IsDevice')", false),
            ("has( c8y_Hardware.model )", true),
            ("not(not(has(c8y_Hardware.revision)))", false),
            ("hasany(c8y_Software, c8y_Hardware)", true),
            ("hasany(c8y_Software)", false),
            ("bygroupid(1) or bygroupid(x)", false),
            ("isinhierarchyof('1')", true),
            ("isinhierarchyof(17)", true),
            ("isinhierarchyof(99)", false),
        ] {
            let filter = parse(query).unwrap().filter.unwrap();
            assert_eq!(filter.matches(&PUMP), expected, "{query}");
        }
        let group = parse("bygroupid(1)").unwrap().filter.unwrap();
        assert!(group.matches(&ObjectView { id: 2, ..PUMP }));
    }

    #[test]
    fn filter_and_order_may_come_in_any_order() {
        let order = |property: &str, descending| SortOrder { property: Property::from_path(property), descending };
        for (query, filtered, expected) in [
            ("", false, vec![]),
            ("$filter=", false, vec![]),
            ("$filter= $orderby=name", false, vec![order("name", false)]),
            ("$filter=+$orderby=name desc", false, vec![order("name", true)]),
            ("$filter=()+$orderby=name", true, vec![order("name", false)]),
            ("id eq 1$orderby=id desc", true, vec![order("id", true)]),
            (
                "$orderby=c8y_Hardware.model desc, creationTime asc,lastUpdated.date $filter=id eq 1",
                true,
                vec![
                    order("c8y_Hardware.model", true),
                    order("creationTime.date", false),
                    order("lastUpdated.date", false),
                ],
            ),
        ] {
            let parsed = parse(query).unwrap();
            assert_eq!((parsed.filter.is_some(), parsed.order), (filtered, expected), "{query}");
        }
    }

    #[test]
    fn syntax_errors_report_their_position() {
        let operator = "'eq', 'gt', 'ge', 'lt' or 'le' is expected at character";
        let property = "the name of a property is expected at character";
        for (query, reason) in [
            ("name ne 'x'", format!("{operator} 6")),
            ("name EQ 'x'", format!("{operator} 6")),
            ("name", format!("{operator} 5")),
            ("ä", format!("{operator} 2")),
            ("c8y_Position/lng gt 1", format!("{property} 1")),
            ("name eq", "a value is expected at character 8".into()),
            ("name eq 'ä", "a closing quote is expected at character 11".into()),
            ("name eq 'Kim's pump'", "'and', 'or' or the end is expected at character 14".into()),
            ("(id eq 1", "')' is expected at character 9".into()),
            ("has c8y_IsDevice", "'(' is expected at character 5".into()),
            ("has()", format!("{property} 5")),
            ("has(*)", format!("{property} 5")),
            ("has(a b)", "')' is expected at character 7".into()),
            ("hasany(a,)", format!("{property} 10")),
            ("id eq 1 AND id eq 2", "'and', 'or' or the end is expected at character 9".into()),
            ("id eq 1)", "'and', 'or' or the end is expected at character 8".into()),
            ("$filter=id eq 1 $filter=id eq 2", "'and', 'or' or the end is expected at character 17".into()),
            ("$orderby=name,", format!("{property} 15")),
            ("$orderby=a $filter=id eq 1 $orderby=b", "'and', 'or' or the end is expected at character 28".into()),
        ] {
            assert_eq!(parse(query).unwrap_err().to_string(), format!("query: {reason}"), "{query}");
        }
        let error = parse("creationTime.date gt '2026-13-01T00:00:00Z'").unwrap_err().to_string();
        assert!(error.starts_with("query: 2026-13-01T00:00:00Z: "), "{error}");
    }

    #[test]
    fn queries_are_limited() {
        let nested = |depth: usize| format!("{}id eq 1{}", "(".repeat(depth), ")".repeat(depth));
        assert!(parse(&nested(MAX_DEPTH - 1)).is_ok());
        assert_eq!(parse(&nested(MAX_DEPTH)).unwrap_err().to_string(), "query: is nested deeper than 32 levels");
        let deep = "not ".repeat(2000) + "id eq 1";
        assert_eq!(parse(&deep).unwrap_err().to_string(), "query: is nested deeper than 32 levels");
        let wide = |terms: usize| vec!["id eq 1"; terms].join(" or ");
        assert!(parse(&wide(MAX_TERMS)).is_ok());
        assert_eq!(parse(&wide(MAX_TERMS + 1)).unwrap_err().to_string(), "query: has more than 100 comparisons");
        assert!(parse(&format!("$orderby={}", vec!["a"; MAX_TERMS + 1].join(","))).is_err());
        let long = format!("name eq '{}'", "x".repeat(MAX_QUERY_BYTES));
        assert_eq!(parse(&long).unwrap_err().to_string(), "query: is longer than 8192 bytes");
    }

    /// Generates an expression as text, with its expected result for [`PUMP`].
    fn expressions() -> impl Strategy<Value = (String, bool)> {
        let leaf = prop_oneof![
            Just(("has(c8y_IsDevice)".to_owned(), true)),
            Just(("name eq 'x'".to_owned(), false)),
            Just(("load gt 2".to_owned(), true)),
        ];
        leaf.prop_recursive(5, 32, 3, |inner| {
            let many = || prop::collection::vec(inner.clone(), 1..4);
            let join = |parts: &[(String, bool)], word: &str| {
                parts.iter().map(|(text, _)| format!("({text})")).collect::<Vec<_>>().join(word)
            };
            prop_oneof![
                inner.clone().prop_map(|(text, holds)| (format!("not ({text})"), !holds)),
                many().prop_map(move |parts| (join(&parts, " and "), parts.iter().all(|(_, holds)| *holds))),
                many().prop_map(move |parts| (join(&parts, " or "), parts.iter().any(|(_, holds)| *holds))),
            ]
        })
    }

    proptest! {
        #[test]
        fn boolean_operators_follow_boolean_logic((text, holds) in expressions()) {
            prop_assert_eq!(parse(&text).unwrap().filter.unwrap().matches(&PUMP), holds, "{}", text);
        }

        #[test]
        fn arbitrary_input_does_not_panic(
            text in "[()'$a-z =é]{0,40}|(\\(|not |and |or |id eq 1|has\\(x\\)|\\)|'|\\$orderby=a| ){0,12}",
        ) {
            let _ = parse(&text);
        }
    }
}
