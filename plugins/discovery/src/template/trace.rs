//! Records what the running template reads, to tell a reading from a fallback and to keep the digits of numbers.

use std::cell::RefCell;

use minijinja::Value;
use minijinja::value::ValueKind;
use readings::document::Kind;
use readings::text::is_no_reading;

use super::datum::Datum;

/// Keeps the search short when a loop reads many fields.
const MAX_RECENT_FIELDS: usize = 16;

thread_local! {
    /// The engine does not pass its state to the objects whose fields it reads.
    static TRACE: RefCell<Trace> = RefCell::default();
}

/// A value of the payload. Text without quotes is marked as safe, a flag that has no other use without HTML.
#[derive(Debug, Clone)]
pub(super) struct Field {
    pub(super) value: Value,
    /// The digits of a number, as the device sent them.
    pub(super) spelling: Option<Value>,
}

#[derive(Default)]
pub(super) struct Trace {
    /// The fields that were read last, without objects and arrays.
    pub(super) recent: Vec<Field>,
    /// Whether the last field was missing. Whatever the template writes then is not from the payload.
    pub(super) is_missing: bool,
    /// Whether any field was missing.
    pub(super) has_missed: bool,
    /// Whether the current expression has put a default in place of a missing field.
    pub(super) has_default: bool,
    /// Whether such an expression was written.
    pub(super) has_written_default: bool,
    pub(super) has_null_condition: bool,
    /// Whether a filter has put its default in place of `null`.
    pub(super) has_null_default: bool,
    /// The result of the last expression that was written.
    pub(super) written: Option<Datum>,
    pub(super) has_cut_text: bool,
    /// The engine does not report this after an error.
    pub(super) fuel_used: u64,
}

pub(super) fn with<R>(change: impl FnOnce(&mut Trace) -> R) -> R {
    TRACE.with_borrow_mut(change)
}

pub(super) fn take() -> Trace {
    TRACE.take()
}

impl Trace {
    /// Records the search for a field, and returns its value.
    pub(super) fn read(&mut self, field: Option<&Field>) -> Option<Value> {
        self.is_missing = field.is_none();
        self.has_missed |= field.is_none();
        let field = field?;
        if field.value.as_object().is_none() {
            if self.recent.len() == MAX_RECENT_FIELDS {
                self.recent.remove(0);
            }
            self.recent.push(field.clone());
        }
        Some(field.value.clone())
    }

    /// Records the use of a variable, which may hold a field that was read earlier.
    pub(super) fn use_variable(&mut self, value: &Value) {
        if value.is_undefined() {
            self.read(None);
        } else if self.is_missing && self.recent.iter().any(|field| field.value == *value) {
            self.is_missing = false;
        }
    }

    /// Records that `default` replaces an undefined value. Another field in its place is still a reading.
    pub(super) fn use_default(&mut self, default: &Value) {
        let is_field = self.recent.last().is_some_and(|field| field.value == *default);
        if is_field {
            self.is_missing = false;
        }
        // A word such as `null` cannot be taken for a reading, and the other fields of a JSON text stay valid.
        let is_blank = default.is_none() || default.as_str().is_some_and(is_no_reading);
        self.has_default |= self.is_missing && !is_blank;
    }

    pub(super) fn spelling(&self, number: &Value) -> Option<String> {
        let field = self.recent.iter().rev().find(|field| is_same_number(&field.value, number))?;
        field.spelling.as_ref().map(Value::to_string)
    }

    /// The result of a conversion is written as Python would, even if it equals a field.
    pub(super) fn forget_spelling(&mut self, number: &Value) {
        for field in self.recent.iter_mut().filter(|field| is_same_number(&field.value, number)) {
            field.spelling = None;
        }
    }
}

impl Field {
    /// Returns the result for a field that says that the device has no value.
    pub(super) fn no_value(&self) -> Option<Datum> {
        let kind = match self.value.kind() {
            ValueKind::None => return Some(Datum::null()),
            _ if self.value.is_safe() => Kind::Unquoted,
            _ => Kind::String,
        };
        let datum = Some(Datum::new(kind, self.value.as_str()?)).filter(Datum::is_no_value)?;
        Some(if datum.text.is_empty() { datum } else { Datum::null() })
    }
}

fn is_same_number(left: &Value, right: &Value) -> bool {
    left.is_number() && left.is_integer() == right.is_integer() && left == right
}
