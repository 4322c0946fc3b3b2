//! Replaces `${NAME}` in one string.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;
use tidegate_base::secret::text::find;
use tidegate_base::text::suggestion;
use tidegate_feature::site_file::field_errors::FieldError;

use super::SECTION;
use super::escaping::escape;
use super::positions::TextPosition;
use super::slips::{braced_names, check_operand, unbraced_names};

pub(super) const MAX_NAME_BYTES: usize = 64;
/// The size of all substituted values together, so that a short file cannot fill the memory.
pub(in crate::source) const MAX_SUBSTITUTED_BYTES: usize = 1 << 20;
/// Escaping a value takes a pass over the text before it.
pub(super) const MAX_USES_PER_STRING: usize = 200;
const SITE_NAME: &str = "site.name";
/// Makes a string of a variable that stands alone.
pub(in crate::source) const STRING_SUFFIX: &str = ":string";
const ESCAPE_HINT: &str = "write $${ for a literal ${";

pub(super) enum VariableValue {
    Known(Value),
    /// A default that uses other variables, and is not resolved yet.
    Derived(Value),
    /// The reason has been reported.
    Invalid,
}

pub(super) struct Variable {
    pub(super) value: VariableValue,
    pub(super) is_secret: bool,
}

pub(in crate::source) enum SubstitutionError {
    Invalid(String),
    /// The variable has no valid value, which is reported once and not at each use.
    AlreadyReported,
}

impl<T: Into<String>> From<T> for SubstitutionError {
    fn from(message: T) -> Self {
        Self::Invalid(message.into())
    }
}

pub(in crate::source) struct Substituted {
    pub(in crate::source) value: Value,
    pub(in crate::source) has_secret: bool,
    pub(in crate::source) warnings: BTreeSet<String>,
}

/// The variables of one site.
pub(in crate::source) struct Variables {
    by_name: BTreeMap<String, Variable>,
    substituted_bytes: usize,
    used: BTreeSet<String>,
}

impl Variables {
    pub(super) fn new(by_name: BTreeMap<String, Variable>) -> Self {
        Self { by_name, substituted_bytes: 0, used: BTreeSet::new() }
    }

    pub(in crate::source) fn secrets(&self) -> impl Iterator<Item = String> {
        self.by_name.values().filter_map(|variable| match &variable.value {
            VariableValue::Known(Value::String(text)) if variable.is_secret => Some(text.clone()),
            _ => None,
        })
    }

    /// `None` stands for a name that could not be read.
    pub(in crate::source) fn set_site_name(&mut self, name: Option<Value>) {
        let value = name.map_or(VariableValue::Invalid, VariableValue::Known);
        self.by_name.insert(SITE_NAME.to_owned(), Variable { value, is_secret: false });
    }

    /// Warns of a site's values that refer to a variable. Call it before [`Self::resolve_defaults`], because a default
    /// can escape a `${` on purpose.
    pub(in crate::source) fn check_values(&self) -> impl Iterator<Item = FieldError> {
        self.by_name.iter().filter_map(|(name, variable)| {
            let VariableValue::Known(value) = &variable.value else { return None };
            let text = value.to_string();
            let refers = braced_names(&text).any(|inner| inner == SITE_NAME || self.by_name.contains_key(inner));
            let message = "its value refers to a variable, which is not substituted there; only a default can do that";
            (refers && !variable.is_secret).then(|| declaration_error(name, message.to_owned()))
        })
    }

    /// Warns of the variables that nothing has used so far.
    pub(in crate::source) fn check_unused(&self) -> impl Iterator<Item = FieldError> {
        let unused = self.by_name.keys().filter(|name| *name != SITE_NAME && !self.used.contains(*name));
        unused.map(|name| {
            declaration_error(name, format!("is never used; write ${{{name}}} where its value belongs, or remove it"))
        })
    }

    /// Resolves the defaults that use variables. They do not see each other, so there is no order and no cycle.
    pub(in crate::source) fn resolve_defaults(&mut self, errors: &mut Vec<FieldError>) {
        let mut resolved = Vec::new();
        for name in self.by_name.keys().cloned().collect::<Vec<_>>() {
            let VariableValue::Derived(default) = &self.by_name[&name].value else { continue };
            let mut default = default.clone();
            // A string keeps its type, even if it consists of one number.
            let position = if default.is_string() { TextPosition::Name } else { TextPosition::Field };
            let result = self.substitute_all(&mut default, position);
            let value = if result.is_ok() { VariableValue::Known(default) } else { VariableValue::Invalid };
            if let Err(SubstitutionError::Invalid(message)) = result {
                errors.push(declaration_error(&name, message));
            }
            resolved.push((name, Variable { value, is_secret: false }));
        }
        self.by_name.extend(resolved);
    }

    fn substitute_all(&mut self, value: &mut Value, position: TextPosition) -> Result<(), SubstitutionError> {
        match value {
            Value::String(text) => *value = self.substitute(text, position)?.value,
            Value::Array(items) => items.iter_mut().try_for_each(|item| self.substitute_all(item, position))?,
            Value::Object(fields) => fields.values_mut().try_for_each(|field| self.substitute_all(field, position))?,
            _ => {}
        }
        Ok(())
    }

    pub(in crate::source) fn substitute(
        &mut self,
        text: &str,
        position: TextPosition,
    ) -> Result<Substituted, SubstitutionError> {
        let (uses, suffix) = split(text)?;
        let is_alone = suffix.is_empty() && matches!(&uses[..], [only] if only.prefix.is_empty());
        let mut result = String::new();
        let mut has_secret = false;
        let mut secret_parts = Vec::new();
        let mut warnings: BTreeSet<_> = unbraced_names(text)
            .filter(|name| self.by_name.contains_key(*name))
            .map(|name| format!("${name} is ordinary text; write ${{{name}}} for the variable"))
            .collect();
        for VariableUse { prefix, name, as_string } in uses {
            let mut value = self.look_up(name, position)?;
            let is_secret = self.by_name[name].is_secret;
            has_secret |= is_secret;
            if as_string && !value.is_string() {
                value = value.to_string().into();
            }
            if is_alone {
                match (position, &value) {
                    // As a string literal, a condition would silently be true.
                    (TextPosition::Expression, Value::String(_)) => {
                        return Err(format!("the variable {name} is a string, which is never run as code").into());
                    }
                    (TextPosition::PartlySecret, _) if is_secret => return Err(shown_secret(name)),
                    (
                        TextPosition::Field
                        | TextPosition::PartlySecret
                        | TextPosition::Permission
                        | TextPosition::Secret,
                        _,
                    )
                    | (_, Value::String(_)) => {
                        return Ok(Substituted { value, has_secret, warnings });
                    }
                    _ => {}
                }
            }
            result += &prefix;
            if position == TextPosition::Expression && !as_string && name != SITE_NAME {
                warnings.extend(check_operand(name, &value, &result));
            }
            let start = result.len();
            result += &escape(&value, &result, position).map_err(|reason| format!("the variable {name} {reason}"))?;
            if is_secret && position == TextPosition::PartlySecret {
                secret_parts.push((name, start..result.len()));
            }
        }
        result += &suffix;
        for (name, part) in secret_parts {
            if !find(&result).iter().any(|hidden| hidden.range.start <= part.start && part.end <= hidden.range.end) {
                return Err(shown_secret(name));
            }
        }
        Ok(Substituted { value: result.into(), has_secret, warnings })
    }

    fn look_up(&mut self, name: &str, position: TextPosition) -> Result<Value, SubstitutionError> {
        if position == TextPosition::Outline {
            return Err("a variable cannot stand for a section, an item or the name of a field".into());
        }
        let variable = self.by_name.get(name).ok_or_else(|| self.explain_unknown(name))?;
        self.used.insert(name.to_owned());
        if variable.is_secret && !matches!(position, TextPosition::Secret | TextPosition::PartlySecret) {
            return Err(shown_secret(name));
        }
        let value = match &variable.value {
            VariableValue::Known(value) => value,
            VariableValue::Derived(_) => {
                return Err(format!("cannot use the variable {name}, whose default itself uses variables").into());
            }
            VariableValue::Invalid => return Err(SubstitutionError::AlreadyReported),
        };
        if self.substituted_bytes > MAX_SUBSTITUTED_BYTES {
            return Err(SubstitutionError::AlreadyReported);
        }
        self.substituted_bytes += value.to_string().len();
        if self.substituted_bytes > MAX_SUBSTITUTED_BYTES {
            let limit = MAX_SUBSTITUTED_BYTES >> 20;
            return Err(
                format!("the variables add more than {limit} MiB; use {{ file = \"PATH\" }} for long texts").into()
            );
        }
        Ok(value.clone())
    }

    fn explain_unknown(&self, name: &str) -> String {
        if name == SITE_NAME {
            return format!("the variable {name} has no value; set name in [site]");
        }
        match suggestion(name, self.by_name.keys().map(String::as_str)).as_str() {
            "" => format!("the variable {name} is not in [variables]; declare it, or {ESCAPE_HINT}"),
            similar => format!("the variable {name} is not in [variables]{similar}"),
        }
    }
}

fn shown_secret(name: &str) -> SubstitutionError {
    let advice = "use it in a secret field, such as password, token or headers";
    format!("the variable {name} is a secret, which the gateway would show here; {advice}").into()
}

struct VariableUse<'t> {
    /// The literal text before the variable.
    prefix: String,
    name: &'t str,
    as_string: bool,
}

/// Returns the variables in a text, and the literal text after the last one. Before a brace, `$$` is one dollar sign.
fn split(mut text: &str) -> Result<(Vec<VariableUse<'_>>, String), String> {
    let mut uses = Vec::new();
    let mut literal = String::new();
    while let Some((before, after)) = text.split_once("${") {
        let plain = before.trim_end_matches('$');
        let dollars = before.len() - plain.len() + 1;
        literal += plain;
        literal += &"$".repeat(dollars / 2);
        if dollars.is_multiple_of(2) {
            literal.push('{');
            text = after;
            continue;
        }
        let (enclosed, rest) = after.split_once('}').unwrap_or_default();
        let name = enclosed.strip_suffix(STRING_SUFFIX).unwrap_or(enclosed);
        if name.len() > MAX_NAME_BYTES || !name.split('.').all(is_name) {
            return Err(format!("has a ${{ that is not followed by the name of a variable and }}; {ESCAPE_HINT}"));
        }
        if uses.len() == MAX_USES_PER_STRING {
            return Err(format!("has more than {MAX_USES_PER_STRING} variables"));
        }
        uses.push(VariableUse { prefix: std::mem::take(&mut literal), name, as_string: name != enclosed });
        text = rest;
    }
    Ok((uses, literal + text))
}

pub(super) fn is_name(name: &str) -> bool {
    name.len() <= MAX_NAME_BYTES
        && name.starts_with(|char: char| char.is_ascii_alphabetic())
        && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"_-".contains(&byte))
}

pub(super) fn declaration_error(name: &str, message: String) -> FieldError {
    FieldError { path: vec![SECTION.to_owned(), name.to_owned()], message }
}
