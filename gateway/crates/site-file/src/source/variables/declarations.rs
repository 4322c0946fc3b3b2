//! `[variables]`, and where each variable gets its value: from the variables file, else from the environment, else
//! from its default. The file wins, so that a variable left in a shell cannot give one site the value of another.
//!
//! Errors never quote a value.

use std::collections::BTreeMap;

use serde_json::{Map, Value};
use tidegate_base::text::{join_with_or, shorten, suggestion};
use tidegate_feature::site_file::field_errors::FieldError;
use toml::Spanned;
use toml::de::{DeTable, DeValue};

use super::SECTION;
use super::slips::is_quoted_literal;
use super::substitution::{MAX_NAME_BYTES, Variable, VariableValue, Variables, declaration_error, is_name};
use crate::source::syntax::{LineIndex, TomlFile, to_json};
use crate::toml_writer::format_key;

pub(super) const MAX_VARIABLES: usize = 1_000;

/// Looks up an environment variable.
pub(crate) type Environment<'a> = &'a dyn Fn(&str) -> Option<String>;

pub(super) struct VariableType {
    pub(super) name: &'static str,
    description: &'static str,
    accepts: fn(&Value) -> bool,
}

/// A variable without `type` has the first that accepts its default. So a default of 20 also allows 20.5.
pub(super) static TYPES: [VariableType; 5] = [
    VariableType { name: "string", description: "a string, in quotes", accepts: Value::is_string },
    VariableType { name: "number", description: "a number such as 2.5, without quotes", accepts: Value::is_number },
    VariableType {
        name: "integer",
        description: "a whole number, without quotes",
        accepts: |value| value.is_i64() || value.is_u64(),
    },
    VariableType { name: "boolean", description: "true or false, without quotes", accepts: Value::is_boolean },
    VariableType { name: "list", description: "a list, in square brackets", accepts: Value::is_array },
];

impl VariableType {
    fn check(&self, value: Value) -> Result<Value, String> {
        if (self.accepts)(&value) { Ok(value) } else { Err(format!("must be {}", self.description)) }
    }

    fn is_string(&self) -> bool {
        self.name == "string"
    }

    /// Reads the text of an environment variable, in which a string has no quotes.
    fn parse(&self, text: &str) -> Result<Value, String> {
        if self.is_string() {
            return Ok(text.into());
        }
        let text = text.trim();
        let value = DeValue::parse(text).ok().and_then(|value| to_json(text, &value).ok());
        self.check(value.unwrap_or_default())
    }
}

struct Declaration {
    value_type: &'static VariableType,
    default: Option<Value>,
    env: Option<String>,
    is_secret: bool,
    /// From the variables file.
    assigned: Option<VariableValue>,
}

impl Declaration {
    fn parse(name: &str, written: Value) -> Result<Self, String> {
        if !is_name(name) {
            return Err(format!(
                "the name must have up to {MAX_NAME_BYTES} letters, digits, _ and -, and a letter first"
            ));
        }
        let mut fields = match written {
            Value::Object(fields) => fields,
            default => Map::from_iter([("default".to_owned(), default)]),
        };
        let [type_name, default, env, secret] = ["type", "default", "env", "secret"].map(|field| fields.remove(field));
        if let Some(unknown) = fields.keys().next() {
            let unknown = format_key(&shorten(unknown, MAX_NAME_BYTES)).to_string();
            return Err(format!("has the unknown field {unknown}; the fields are type, default, env and secret"));
        }
        let value_type = TYPES.iter().find(|candidate| match &type_name {
            Some(name) => name == candidate.name,
            None => default.as_ref().is_some_and(candidate.accepts),
        });
        let value_type = value_type
            .ok_or_else(|| format!("needs a type: {}", join_with_or(TYPES.iter().map(|known| known.name))))?;
        let default = default.map(|value| value_type.check(value)).transpose();
        let default = default.map_err(|reason| format!("the default {reason}"))?;
        let env = env.map(|name| name.as_str().unwrap_or_default().to_owned());
        if let Some(name) = &env {
            check_environment_name(name)?;
        }
        let is_secret = secret.map_or(Some(false), |flag| flag.as_bool()).ok_or("secret must be true or false")?;
        if is_secret && (!value_type.is_string() || default.is_some()) {
            return Err("a secret must have the type string, and no default".to_owned());
        }
        Ok(Self { value_type, default, env, is_secret, assigned: None })
    }

    fn into_value(self, environment: Environment<'_>) -> Result<VariableValue, String> {
        if let Some(value) = self.assigned {
            return Ok(value);
        }
        if let Some(name) = &self.env
            && let Some(text) = environment(name)
        {
            let value =
                self.value_type.parse(&text).map_err(|reason| format!("the environment variable {name} {reason}"))?;
            return Ok(VariableValue::Known(value));
        }
        match self.default {
            Some(default) if default.to_string().contains("${") => Ok(VariableValue::Derived(default)),
            Some(default) => Ok(VariableValue::Known(default)),
            None => {
                let alternative = self.env.map(|name| format!(", or set the environment variable {name}"));
                Err(format!(
                    "has no value; give it one in a variables file (--variables){}",
                    alternative.unwrap_or_default()
                ))
            }
        }
    }
}

/// The variables of a site file by name, with `None` for an invalid declaration.
pub(in crate::source) struct Declarations(BTreeMap<String, Option<Declaration>>);

impl Declarations {
    /// `section` is the table `[variables]` of the document `text`.
    pub(in crate::source) fn parse(text: &str, section: &Spanned<DeValue<'_>>, errors: &mut Vec<FieldError>) -> Self {
        let mut declarations = BTreeMap::new();
        let Some(table) = section.get_ref().as_table().filter(|table| table.len() <= MAX_VARIABLES) else {
            let message = format!("must be a table of at most {MAX_VARIABLES} variables");
            errors.push(FieldError { path: vec![SECTION.to_owned()], message });
            return Self(declarations);
        };
        for (name, written) in table {
            let name: &str = name.get_ref();
            let declaration = to_json(text, written).and_then(|written| Declaration::parse(name, written));
            let declaration = declaration.map_err(|message| errors.push(declaration_error(name, message)));
            declarations.insert(name.to_owned(), declaration.ok());
        }
        Self(declarations)
    }

    pub(in crate::source) fn declares(&self, name: &str) -> bool {
        self.0.contains_key(name)
    }

    /// Takes the `values` of a variables `file`, and returns a line for each of its errors.
    pub(in crate::source) fn assign(&mut self, file: &TomlFile, values: &DeTable<'_>) -> Vec<String> {
        if values.len() > MAX_VARIABLES {
            return vec![format!("{}:1: has more than {MAX_VARIABLES} values", file.name)];
        }
        let line_index = LineIndex::new(&file.text);
        let mut values: Vec<_> = values.iter().collect();
        values.sort_by_key(|(name, _)| name.span().start);
        let mut errors = Vec::new();
        for (name, value) in values {
            if let Err(message) = self.assign_one(name.get_ref(), to_json(&file.text, value)) {
                let line = line_index.line_of(name.span().start);
                let name = shorten(name.get_ref(), MAX_NAME_BYTES);
                errors.push(format!("{}:{line}: {}: {message}", file.name, format_key(&name)));
            }
        }
        errors
    }

    fn assign_one(&mut self, name: &str, value: Result<Value, String>) -> Result<(), String> {
        let is_table = value.as_ref().is_ok_and(Value::is_object);
        let mut hint = if is_table { "; this file has only lines of the form NAME = VALUE, and no tables" } else { "" };
        // Otherwise a misspelled name would leave the site with the default.
        let Some(declaration) = self.0.get_mut(name) else {
            let similar = suggestion(name, self.0.keys().map(String::as_str));
            return Err(format!("is not declared in the site file's [variables]{hint}{similar}"));
        };
        let Some(declaration) = declaration else { return Ok(()) };
        let has_quoted_default = declaration.default.as_ref().and_then(Value::as_str).is_some_and(is_quoted_literal);
        if has_quoted_default && value.as_ref().is_ok_and(|value| value.is_number() || value.is_boolean()) {
            // Following the message alone would repeat the slip of the site file.
            hint = "; if it is not meant as a text, remove the quotes from its default in the site file instead";
        }
        let mut value = value.and_then(|value| declaration.value_type.check(value));
        if declaration.is_secret && value.as_ref().is_ok_and(|secret| secret == "") {
            value = Err("is a secret, and must not be empty".to_owned());
        }
        declaration.assigned = Some(value.clone().map_or(VariableValue::Invalid, VariableValue::Known));
        value.map(drop).map_err(|reason| reason + hint)
    }

    pub(in crate::source) fn into_variables(
        self,
        environment: Environment<'_>,
        errors: &mut Vec<FieldError>,
    ) -> Variables {
        let mut variables = BTreeMap::new();
        for (name, declaration) in self.0 {
            let is_secret = declaration.as_ref().is_some_and(|declaration| declaration.is_secret);
            let value =
                declaration.map_or(Ok(VariableValue::Invalid), |declaration| declaration.into_value(environment));
            let value = value.unwrap_or_else(|message| {
                errors.push(declaration_error(&name, message));
                VariableValue::Invalid
            });
            variables.insert(name, Variable { value, is_secret });
        }
        Variables::new(variables)
    }
}

/// The error does not quote the text, because it may be the secret itself.
pub(in crate::source) fn check_environment_name(name: &str) -> Result<(), &'static str> {
    if name.is_empty() || !name.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_') {
        return Err("env must be the name of an environment variable, of letters, digits and _");
    }
    Ok(())
}
