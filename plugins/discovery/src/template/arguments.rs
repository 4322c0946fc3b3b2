//! The arguments of a filter or a function.

use minijinja::{Error, ErrorKind, State, Value};
use readings::text::excerpt;

use super::datum::Datum;
use super::fields::{kind_of, to_text};

pub(super) type Function = fn(&Arguments<'_>) -> Result<Value, Error>;

pub(super) struct Arguments<'a> {
    pub(super) state: &'a State<'a, 'a>,
    /// The input of a filter, or the first argument of a function.
    pub(super) value: &'a Value,
    /// The others. The last one can be a map of those with names.
    pub(super) rest: &'a [Value],
}

impl Arguments<'_> {
    /// Returns an argument that is given at `index` of `rest`, or by its name.
    pub(super) fn get(&self, index: usize, name: &str) -> Option<Value> {
        let positional = self.rest.get(index).filter(|argument| !argument.is_kwargs());
        positional.cloned().or_else(|| {
            let named = self.rest.last().filter(|last| last.is_kwargs())?;
            named.get_attr(name).ok().filter(|argument| !argument.is_undefined())
        })
    }

    pub(super) fn is_true(&self, index: usize, name: &str) -> bool {
        self.get(index, name).is_some_and(|argument| argument.is_true())
    }

    pub(super) fn text(&self, index: usize, name: &str) -> Option<String> {
        self.get(index, name).as_ref().map(to_text)
    }

    pub(super) fn number(&self, index: usize, name: &str) -> Option<f64> {
        to_number(&self.get(index, name)?)
    }

    /// Returns the result for an input that is not what `expected` names: the argument `default`, or an error.
    pub(super) fn default(&self, index: usize, expected: &str) -> Result<Value, Error> {
        if let Some(default) = self.get(index, "default") {
            super::trace::with(|trace| trace.has_null_default |= self.value.is_none());
            return Ok(default);
        }
        let datum = Datum::new(kind_of(self.value), &to_text(self.value));
        if datum.is_no_value() {
            return Ok(Value::UNDEFINED);
        }
        Err(failure(format!("{} is not {expected}", excerpt(&datum.text))))
    }
}

pub(super) fn to_number(value: &Value) -> Option<f64> {
    Datum::new(kind_of(value), &to_text(value)).to_number()
}

pub(super) fn failure(detail: String) -> Error {
    Error::new(ErrorKind::InvalidOperation, detail)
}
