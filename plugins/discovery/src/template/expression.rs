//! An expression in a template: `value`, a path in `value_json` or a literal, followed by filters.

use readings::document::{Kind, Value, is_number};
use readings::text::{excerpt, push_string};

use super::datum::Datum;

const MAX_FILTERS: usize = 8;

/// `value` and `value_json`.
#[derive(Clone, Copy)]
pub(super) struct Variables<'a> {
    pub(super) value: (Kind, &'a str),
    pub(super) json: Option<Value<'a>>,
}

pub(crate) struct Expression<'a> {
    operand: Operand<'a>,
    filters: Vec<Filter>,
}

enum Operand<'a> {
    Value,
    Path(Vec<&'a str>),
    Literal(Datum),
}

/// Where Home Assistant has replaced one of Jinja's filters, its version applies.
enum Filter {
    IsDefined,
    Default { fallback: Datum, replaces_false: bool },
    String,
    Lower,
    Upper,
    ToJson,
    Truncate(usize),
    Float(Option<Datum>),
    Int(Option<Datum>),
    Round(u8),
}

impl<'a> Expression<'a> {
    pub(super) fn parse(source: &'a str) -> Option<Self> {
        let mut parser = Parser(source);
        let operand = parser.operand()?;
        let mut filters = Vec::new();
        while filters.len() < MAX_FILTERS && parser.skip("|") {
            let name = parser.word()?;
            filters.push(Filter::new(name, &parser.arguments()?)?);
        }
        parser.0.trim().is_empty().then_some(Self { operand, filters })
    }

    /// Returns `None` for what Jinja calls undefined.
    pub(super) fn evaluate(&self, variables: Variables<'_>) -> Result<Option<Datum>, String> {
        self.filters.iter().try_fold(self.operand(variables)?, |datum, filter| filter.apply(datum))
    }

    /// Returns the value before the filters.
    pub(super) fn operand(&self, variables: Variables<'_>) -> Result<Option<Datum>, String> {
        Ok(match (&self.operand, variables.json) {
            (Operand::Value, _) => Some(Datum::new(variables.value.0, variables.value.1)),
            (Operand::Literal(datum), _) => Some(datum.clone()),
            (Operand::Path(keys), Some(root)) => follow(keys, root)?,
            (Operand::Path(_), None) => None,
        })
    }
}

fn follow(keys: &[&str], root: Value<'_>) -> Result<Option<Datum>, String> {
    // An empty payload only clears a retained state.
    if root.kind() == Kind::Unquoted && !root.raw().is_empty() {
        return Err(format!("the payload {} is not valid JSON", excerpt(root.raw())));
    }
    let found = keys.iter().try_fold(root, |parent, key| match parent.kind() {
        Kind::Array => parent.children().nth(key.parse().ok()?),
        _ => parent.field(key),
    });
    Ok(found.map(Datum::from_json))
}

impl Filter {
    fn new(name: &str, arguments: &[Datum]) -> Option<Self> {
        let texts: Vec<_> = arguments.iter().map(|argument| argument.text.as_str()).collect();
        let first = arguments.first().cloned();
        Some(match (name, &texts[..]) {
            ("is_defined", []) => Self::IsDefined,
            ("default", [_] | [_, "False"]) => Self::Default { fallback: first?, replaces_false: false },
            ("default", [_, "True"]) => Self::Default { fallback: first?, replaces_false: true },
            ("string", []) => Self::String,
            ("lower", []) => Self::Lower,
            ("upper", []) => Self::Upper,
            ("tojson" | "to_json", []) => Self::ToJson,
            ("truncate", [length, "True", "", "0"]) => Self::Truncate(length.parse().ok()?),
            ("float", [] | [_]) => Self::Float(first),
            ("int", [] | [_]) => Self::Int(first),
            ("round", []) => Self::Round(0),
            ("round", [decimals]) => Self::Round(decimals.parse().ok()?),
            _ => return None,
        })
    }

    fn apply(&self, datum: Option<Datum>) -> Result<Option<Datum>, String> {
        let Some(datum) = datum else {
            return Ok(if let Self::Default { fallback, .. } = self { Some(fallback.clone()) } else { None });
        };
        let string = |text: &str| Datum::new(Kind::String, text);
        Ok(Some(match (self, datum.to_number()) {
            (Self::Default { fallback, replaces_false: true }, _) if !datum.is_true() => fallback.clone(),
            (Self::IsDefined | Self::Default { .. }, _) => datum,
            (Self::String, _) => string(&datum.text),
            (Self::Lower, _) => string(&datum.text.to_lowercase()),
            (Self::Upper, _) => string(&datum.text.to_uppercase()),
            (Self::ToJson, _) => string(&to_json(&datum)),
            (Self::Truncate(length), _) => string(&datum.text.chars().take(*length).collect::<String>()),
            (Self::Float(_), Some(number)) => Datum::float(number),
            (Self::Int(_), Some(number)) => Datum::number(number.trunc()),
            (Self::Round(decimals), Some(number)) => round(number, *decimals),
            (Self::Float(Some(fallback)) | Self::Int(Some(fallback)), None) => fallback.clone(),
            (_, None) if datum.is_no_value() => return Ok(None),
            (_, None) => return Err(format!("{} is not a number", excerpt(&datum.text))),
        }))
    }
}

/// Formatting rounds the exact value, and ties to even, as Python does.
fn round(number: f64, decimals: u8) -> Datum {
    let rounded = format!("{number:.*}", usize::from(decimals)).parse().unwrap_or(number);
    if decimals == 0 { Datum::number(rounded) } else { Datum::float(rounded) }
}

fn to_json(datum: &Datum) -> String {
    match datum.kind {
        Kind::Null => "null".to_owned(),
        Kind::Boolean => datum.is_true().to_string(),
        Kind::Number | Kind::Array | Kind::Object => datum.text.clone(),
        Kind::String | Kind::Unquoted => {
            let mut json = String::new();
            push_string(&datum.text, &mut json);
            json
        }
    }
}

/// The text that has not been parsed yet.
struct Parser<'a>(&'a str);

impl<'a> Parser<'a> {
    fn skip(&mut self, token: &str) -> bool {
        let Some(rest) = self.0.trim_start().strip_prefix(token) else { return false };
        self.0 = rest;
        true
    }

    fn take(&mut self, belongs: fn(char) -> bool) -> Option<&'a str> {
        let text = self.0.trim_start();
        self.0 = text.trim_start_matches(belongs);
        Some(&text[..text.len() - self.0.len()]).filter(|token| !token.is_empty())
    }

    fn word(&mut self) -> Option<&'a str> {
        self.take(|char| char.is_alphanumeric() || char == '_')
    }

    fn quoted(&mut self) -> Option<&'a str> {
        let (quote, rest) =
            self.0.trim_start().split_at_checked(1).filter(|(quote, _)| matches!(*quote, "'" | "\""))?;
        let (text, rest) = rest.split_once(quote).filter(|(text, _)| !text.contains('\\'))?;
        self.0 = rest;
        Some(text)
    }

    fn operand(&mut self) -> Option<Operand<'a>> {
        if self.skip("value_json") {
            self.path().map(Operand::Path)
        } else if self.skip("value") {
            Some(Operand::Value)
        } else {
            self.literal().map(Operand::Literal)
        }
    }

    fn path(&mut self) -> Option<Vec<&'a str>> {
        let mut keys = Vec::new();
        loop {
            if self.skip(".") {
                keys.push(self.word()?);
            } else if self.skip("[") {
                keys.push(self.quoted().or_else(|| self.take(|char| char.is_ascii_digit()))?);
                self.skip("]").then_some(())?;
            } else {
                return Some(keys);
            }
        }
    }

    fn literal(&mut self) -> Option<Datum> {
        if let Some(text) = self.quoted() {
            return Some(Datum::new(Kind::String, text));
        }
        match self.take(|char| char.is_ascii_alphanumeric() || matches!(char, '-' | '.'))? {
            "true" | "True" => Some(Datum::boolean(true)),
            "false" | "False" => Some(Datum::boolean(false)),
            "none" | "None" => Some(Datum::null()),
            text => is_number(text).then(|| Datum::new(Kind::Number, text)),
        }
    }

    fn arguments(&mut self) -> Option<Vec<Datum>> {
        let mut arguments = Vec::new();
        if !self.skip("(") || self.skip(")") {
            return Some(arguments);
        }
        loop {
            arguments.push(self.literal()?);
            if !self.skip(",") {
                return self.skip(")").then_some(arguments);
            }
        }
    }
}
