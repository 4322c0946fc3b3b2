//! The syntax tree.

use std::sync::Arc;

use jiff::tz::TimeZone;

use super::pattern::Pattern;
use crate::policy::DatabaseChange;
use crate::storage::{Direction, FieldType};
use crate::value::Value;

#[derive(Debug)]
pub(crate) enum Statement {
    Select(Box<Select>),
    Show(Box<Show>),
    ShowDatabases,
    Change(DatabaseChange),
}

#[derive(Debug)]
pub(crate) struct Select {
    pub(crate) fields: Vec<SelectField>,
    pub(crate) sources: Vec<Source>,
    pub(crate) condition: Option<Expr>,
    pub(crate) dimensions: Vec<Expr>,
    pub(crate) fill: Fill,
    pub(crate) direction: Option<Direction>,
    pub(crate) rows: Page,
    pub(crate) series: Page,
    pub(crate) zone: Option<Zone>,
}

/// The argument of `tz()`.
#[derive(Debug)]
pub(crate) enum Zone {
    Named(TimeZone),
    Local,
}

#[derive(Clone, Debug)]
pub(crate) struct SelectField {
    pub(crate) expr: Expr,
    pub(crate) alias: Option<String>,
}

#[derive(Debug)]
pub(crate) enum Source {
    Measurement(MeasurementSource),
    Subquery(Box<Select>),
}

/// An empty database or policy means the one of the request.
#[derive(Debug)]
pub(crate) struct MeasurementSource {
    pub(crate) database: String,
    pub(crate) policy: String,
    pub(crate) names: NameFilter,
}

#[derive(Debug)]
pub(crate) enum NameFilter {
    OneOf(Vec<String>),
    Matching(Arc<Pattern>),
}

#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Fill {
    Null,
    None,
    Previous,
    Linear,
    Number(Value),
}

/// `LIMIT` and `OFFSET`, or `SLIMIT` and `SOFFSET`.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct Page {
    pub(crate) limit: usize,
    pub(crate) offset: usize,
}

impl Page {
    pub(crate) const ALL: Self = Self { limit: usize::MAX, offset: 0 };

    pub(crate) fn end(self) -> usize {
        self.offset.saturating_add(self.limit)
    }

    pub(crate) fn of<T>(self, items: impl IntoIterator<Item = T>) -> impl Iterator<Item = T> {
        items.into_iter().skip(self.offset).take(self.limit)
    }
}

/// A `SHOW` statement about one database.
#[derive(Debug)]
pub(crate) struct Show {
    pub(crate) subject: ShowSubject,
    pub(crate) database: String,
    /// Empty for all measurements.
    pub(crate) sources: Vec<MeasurementSource>,
    pub(crate) condition: Option<Expr>,
    pub(crate) rows: Page,
}

#[derive(Debug)]
pub(crate) enum ShowSubject {
    RetentionPolicies,
    Measurements,
    Series,
    FieldKeys,
    TagKeys,
    TagValues { keys: NameFilter, is_negated: bool },
}

#[derive(Clone, Debug)]
pub(crate) enum Expr {
    Literal(Value),
    /// In nanoseconds.
    Duration(i64),
    Regex(Arc<Pattern>),
    Wildcard(Option<Cast>),
    Name(String, Option<Cast>),
    /// The function's name is in lower case.
    Call(String, Vec<Expr>),
    /// One or more operators of equal precedence, applied from the left. As a list, a long chain needs no recursion.
    Chain(Box<Expr>, Vec<(Operator, Expr)>),
}

impl Expr {
    pub(crate) fn is_time(&self) -> bool {
        matches!(self, Self::Name(name, _) if name.eq_ignore_ascii_case("time"))
    }

    /// The operands of a chain, or the arguments of a call.
    pub(crate) fn children(&self) -> Vec<&Self> {
        match self {
            Self::Call(_, arguments) => arguments.iter().collect(),
            Self::Chain(first, rest) => std::iter::once(&**first).chain(rest.iter().map(|link| &link.1)).collect(),
            _ => Vec::new(),
        }
    }

    /// The first operator of a chain.
    pub(crate) fn operator(&self) -> Option<Operator> {
        if let Self::Chain(_, rest) = self { rest.first().map(|link| link.0) } else { None }
    }

    /// The parts of a single comparison.
    pub(crate) fn as_comparison(&self) -> Option<(&Self, Operator, &Self)> {
        let Self::Chain(left, rest) = self else { return None };
        let [(operator, right)] = rest.as_slice() else { return None };
        (operator.precedence() == Operator::Equal.precedence()).then_some((left, *operator, right))
    }

    /// The first node that passes `test`, starting with this one.
    pub(crate) fn find(&self, test: &dyn Fn(&Self) -> bool) -> Option<&Self> {
        if test(self) { Some(self) } else { self.children().into_iter().find_map(|child| child.find(test)) }
    }
}

/// What follows `::`.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Cast {
    Tag,
    Field,
    Type(FieldType),
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Operator {
    Or,
    And,
    Equal,
    NotEqual,
    Matches,
    NotMatches,
    Less,
    LessOrEqual,
    Greater,
    GreaterOrEqual,
    Add,
    Subtract,
    BitOr,
    BitXor,
    Multiply,
    Divide,
    Remainder,
    BitAnd,
}

impl Operator {
    /// A symbol comes before those that are a prefix of it.
    pub(super) const SYMBOLS: [(&str, Self); 19] = [
        ("OR", Self::Or),
        ("AND", Self::And),
        ("=~", Self::Matches),
        ("!~", Self::NotMatches),
        ("!=", Self::NotEqual),
        ("<>", Self::NotEqual),
        ("<=", Self::LessOrEqual),
        (">=", Self::GreaterOrEqual),
        ("=", Self::Equal),
        ("<", Self::Less),
        (">", Self::Greater),
        ("+", Self::Add),
        ("-", Self::Subtract),
        ("|", Self::BitOr),
        ("^", Self::BitXor),
        ("*", Self::Multiply),
        ("/", Self::Divide),
        ("%", Self::Remainder),
        ("&", Self::BitAnd),
    ];

    pub(crate) fn symbol(self) -> &'static str {
        Self::SYMBOLS.iter().find(|entry| entry.1 == self).map_or("", |entry| entry.0)
    }

    pub(super) fn precedence(self) -> u8 {
        match self {
            Self::Or => 1,
            Self::And => 2,
            Self::Equal | Self::NotEqual | Self::Matches | Self::NotMatches => 3,
            Self::Less | Self::LessOrEqual | Self::Greater | Self::GreaterOrEqual => 3,
            Self::Add | Self::Subtract | Self::BitOr | Self::BitXor => 4,
            Self::Multiply | Self::Divide | Self::Remainder | Self::BitAnd => 5,
        }
    }

    pub(crate) fn is_arithmetic(self) -> bool {
        self.precedence() >= Self::Add.precedence()
    }
}
