//! The filters, functions, tests and methods that templates can call.

use std::collections::BTreeMap;

use minijinja::value::{Rest, ValueKind, ValueOrKwargs};
use minijinja::{Environment, Error, ErrorKind, State, UndefinedBehavior, Value, filters, functions, tests};
use minijinja_contrib::pycompat;

use super::arguments::{Arguments, Function, failure, to_number};
use super::datum::{Datum, MAX_TEXT_BYTES};
use super::fields::{kind_of, to_text};
use super::limits::{charge, weigh};
use super::{numbers, texts, times, trace};

/// The filters that `compile` adds to a template.
pub(super) const WEIGH: &str = "#weigh";
pub(super) const VARIABLE: &str = "#variable";
pub(super) const CONDITION: &str = "#condition";
pub(super) const WRITE: &str = "#write";
pub(super) const JOIN: &str = "~";

/// For one field of a format. A number can have hundreds of digits.
const FORMAT_FUEL: usize = 64;

type Comparison = fn(&Value, &Value) -> bool;

/// These also get an undefined input.
const OPERATORS: &[(&str, Function)] = &[
    (WEIGH, |arguments| weigh(arguments.state, arguments.value)),
    (VARIABLE, variable),
    (CONDITION, condition),
    (WRITE, write),
    (JOIN, join),
    ("<", |arguments| compare(arguments, tests::is_lt)),
    ("<=", |arguments| compare(arguments, tests::is_le)),
    (">", |arguments| compare(arguments, tests::is_gt)),
    (">=", |arguments| compare(arguments, tests::is_ge)),
    ("default", default),
    ("d", default),
];

const GENERAL: &[(&str, Function)] = &[
    ("is_defined", |arguments| Ok(arguments.value.clone())),
    ("iif", iif),
    ("abs", |arguments| filters::abs(arguments.value.clone())),
    ("length", |arguments| filters::length(arguments.value).map(Value::from)),
    ("count", |arguments| filters::length(arguments.value).map(Value::from)),
    ("first", |arguments| filters::first(arguments.value)),
    ("last", |arguments| filters::last(arguments.value.clone())),
    ("list", |arguments| filters::list(arguments.state, arguments.value.clone())),
    ("title", |arguments| Ok(Value::from(filters::title(to_text(arguments.value).into())))),
    ("zip", zip),
];

/// Home Assistant offers many of these both as a filter and as a function.
const FUNCTIONS: [&[(&str, Function)]; 4] = [GENERAL, numbers::FUNCTIONS, texts::FUNCTIONS, times::FUNCTIONS];

const TESTS: &[(&str, Function)] = &[
    ("defined", |arguments| Ok(Value::from(!arguments.value.is_undefined()))),
    ("undefined", |arguments| Ok(Value::from(arguments.value.is_undefined()))),
    ("none", |arguments| Ok(Value::from(arguments.value.is_none()))),
    ("boolean", |arguments| Ok(Value::from(tests::is_boolean(arguments.value)))),
    ("true", |arguments| Ok(Value::from(tests::is_true(arguments.value)))),
    ("false", |arguments| Ok(Value::from(tests::is_false(arguments.value)))),
    ("number", |arguments| Ok(Value::from(arguments.value.is_number()))),
    ("integer", |arguments| Ok(Value::from(arguments.value.is_integer()))),
    ("float", |arguments| Ok(Value::from(tests::is_float(arguments.value)))),
    ("string", |arguments| Ok(Value::from(tests::is_string(arguments.value)))),
    ("mapping", |arguments| Ok(Value::from(tests::is_mapping(arguments.value)))),
    ("iterable", |arguments| Ok(Value::from(tests::is_iterable(arguments.value)))),
    ("odd", |arguments| Ok(Value::from(tests::is_odd(arguments.value.clone())))),
    ("even", |arguments| Ok(Value::from(tests::is_even(arguments.value.clone())))),
    ("is_number", |arguments| Ok(Value::from(to_number(arguments.value).is_some()))),
    ("match", texts::regex_match),
    ("search", texts::regex_search),
    ("in", |arguments| tests::is_in(arguments.state, arguments.value, other(arguments)?).map(Value::from)),
    ("sameas", |arguments| Ok(Value::from(tests::is_sameas(arguments.value, other(arguments)?)))),
    ("eq", equals),
    ("==", equals),
    ("equalto", equals),
    ("ne", |arguments| Ok(Value::from(arguments.value != other(arguments)?))),
    ("lt", |arguments| compare(arguments, tests::is_lt)),
    ("le", |arguments| compare(arguments, tests::is_le)),
    ("gt", |arguments| compare(arguments, tests::is_gt)),
    ("ge", |arguments| compare(arguments, tests::is_ge)),
];

type Constructor = fn() -> Value;

/// The engine's own filters, which charge for their work.
const ENGINE_FILTERS: &[(&str, Constructor)] = &[
    ("capitalize", || Value::from_function(filters::capitalize)),
    ("format", || Value::from_function(format)),
    ("join", || Value::from_function(filters::join)),
    ("map", || Value::from_function(filters::map)),
    ("reject", || Value::from_function(filters::reject)),
    ("rejectattr", || Value::from_function(filters::rejectattr)),
    ("replace", || Value::from_function(filters::replace)),
    ("select", || Value::from_function(filters::select)),
    ("selectattr", || Value::from_function(filters::selectattr)),
];

const ENGINE_FUNCTIONS: &[(&str, Constructor)] = &[
    ("dict", || Value::from_function(functions::dict)),
    ("namespace", || Value::from_function(functions::namespace)),
    ("range", || Value::from_function(functions::range)),
];

fn has<T>(table: &[(&str, T)], name: &str) -> bool {
    table.iter().any(|(other, _)| *other == name)
}

pub(super) fn has_filter(name: &str) -> bool {
    has(OPERATORS, name) || has(ENGINE_FILTERS, name) || FUNCTIONS.iter().any(|table| has(table, name))
}

pub(super) fn has_function(name: &str) -> bool {
    has(ENGINE_FUNCTIONS, name) || FUNCTIONS.iter().any(|table| has(table, name))
}

pub(super) fn has_test(name: &str) -> bool {
    has(TESTS, name)
}

pub(super) fn create() -> Environment<'static> {
    let mut environment = Environment::empty();
    environment.set_undefined_behavior(UndefinedBehavior::Chainable);
    environment.set_unknown_method_callback(call_method);
    for &(name, function) in OPERATORS {
        environment.add_filter(name, adapt(function, false));
    }
    for &(name, function) in FUNCTIONS.into_iter().flatten() {
        environment.add_filter(name, adapt(function, true));
        environment.add_function(name, adapt(function, true));
    }
    for &(name, function) in TESTS {
        environment.add_test(name, adapt(function, false));
    }
    for &(name, constructor) in ENGINE_FILTERS {
        let filter = constructor();
        environment.add_filter(name, move |state: &mut State<'_, '_>, all: Rest<ValueOrKwargs>| {
            let all = all.into_values();
            if all.first().is_some_and(Value::is_undefined) { Ok(Value::UNDEFINED) } else { filter.call(state, &all) }
        });
    }
    for &(name, constructor) in ENGINE_FUNCTIONS {
        environment.add_global(name, constructor());
    }
    environment
}

/// With `keeps_undefined`, a missing field stays missing: `float(0)` is for a text that is not a number.
fn adapt(
    function: Function,
    keeps_undefined: bool,
) -> impl Fn(&State<'_, '_>, Rest<ValueOrKwargs>) -> Result<Value, Error> + Send + Sync {
    move |state, all| {
        let all = all.into_values();
        let (value, rest) = all.split_first().ok_or(ErrorKind::MissingArgument)?;
        if keeps_undefined && value.is_undefined() {
            return Ok(Value::UNDEFINED);
        }
        // `map` and `select` pass the same arguments for each item.
        for argument in rest {
            weigh(state, argument)?;
        }
        function(&Arguments { state, value, rest })
    }
}

fn other<'a>(arguments: &Arguments<'a>) -> Result<&'a Value, Error> {
    arguments.rest.first().ok_or_else(|| ErrorKind::MissingArgument.into())
}

fn variable(arguments: &Arguments<'_>) -> Result<Value, Error> {
    if arguments.value.as_object().is_none() {
        trace::with(|trace| trace.use_variable(arguments.value));
    }
    weigh(arguments.state, arguments.value)
}

fn condition(arguments: &Arguments<'_>) -> Result<Value, Error> {
    trace::with(|trace| {
        trace.has_null_condition |= arguments.value.is_none();
        // A default that only chooses a branch does not get into the result.
        trace.has_default = false;
    });
    Ok(arguments.value.clone())
}

fn write(arguments: &Arguments<'_>) -> Result<Value, Error> {
    if arguments.value.is_undefined() {
        return Err(ErrorKind::UndefinedError.into());
    }
    let text = to_text(arguments.value);
    let datum = Datum::new(kind_of(arguments.value), &text);
    let written = Value::from(&*datum.text);
    trace::with(|trace| {
        trace.has_cut_text |= text.len() > MAX_TEXT_BYTES;
        trace.has_written_default |= trace.has_default;
        trace.written = Some(datum);
    });
    Ok(written)
}

fn join(arguments: &Arguments<'_>) -> Result<Value, Error> {
    let right = other(arguments)?;
    if arguments.value.is_undefined() || right.is_undefined() {
        return Ok(Value::UNDEFINED);
    }
    Ok(Value::from(to_text(arguments.value) + &to_text(right)))
}

fn equals(arguments: &Arguments<'_>) -> Result<Value, Error> {
    Ok(Value::from(arguments.value == other(arguments)?))
}

fn compare(arguments: &Arguments<'_>, holds: Comparison) -> Result<Value, Error> {
    let as_number = |value: &Value| match value.kind() {
        ValueKind::Bool => Value::from(u8::from(value.is_true())),
        _ => value.clone(),
    };
    let left = as_number(arguments.value);
    let right = as_number(other(arguments)?);
    numbers::require_comparable(&left, &right)?;
    Ok(Value::from(holds(&left, &right)))
}

fn default(arguments: &Arguments<'_>) -> Result<Value, Error> {
    let default = arguments.get(0, "default_value").unwrap_or(Value::from(""));
    if arguments.value.is_undefined() {
        trace::with(|trace| trace.use_default(&default));
        return Ok(default);
    }
    // The default may be a field that is missing, and that does not matter now.
    trace::with(|trace| trace.use_variable(arguments.value));
    Ok(if arguments.is_true(1, "boolean") && !arguments.value.is_true() { default } else { arguments.value.clone() })
}

fn iif(arguments: &Arguments<'_>) -> Result<Value, Error> {
    if let Some(if_none) = arguments.get(2, "if_none").filter(|_| arguments.value.is_none()) {
        return Ok(if_none);
    }
    let is_true = condition(arguments)?.is_true();
    let result = if is_true { arguments.get(0, "if_true") } else { arguments.get(1, "if_false") };
    Ok(result.unwrap_or(Value::from(is_true)))
}

fn zip(arguments: &Arguments<'_>) -> Result<Value, Error> {
    let pairs = arguments.value.try_iter()?.zip(other(arguments)?.try_iter()?);
    let mut tuples = Vec::new();
    for pair in pairs {
        charge(arguments.state, 2)?;
        tuples.push(Value::from(minijinja::value::Tuple::from([pair.0, pair.1])));
    }
    Ok(Value::from(tuples))
}

fn format(state: &mut State<'_, '_>, text: &Value, arguments: Rest<ValueOrKwargs>) -> Result<Value, Error> {
    charge(state, text.as_str().unwrap_or_default().matches('%').count() * FORMAT_FUEL)?;
    filters::format(state, text, arguments)
}

/// Python's methods of texts, dictionaries and lists.
fn call_method(state: &mut State<'_, '_>, value: &Value, name: &str, arguments: &[Value]) -> Result<Value, Error> {
    let text = value.as_str().unwrap_or_default();
    match (name, arguments) {
        _ if value.is_undefined() => return Ok(Value::UNDEFINED),
        ("get", [key, default]) if value.kind() == ValueKind::Map => {
            let found = value.get_item(key)?;
            if !found.is_undefined() {
                return Ok(found);
            }
            trace::with(|trace| trace.use_default(default));
            return Ok(default.clone());
        }
        // Zigbee2MQTT calls `dict.from_keys(pairs)`, which Jinja happens to read as `dict(pairs)`.
        ("from_keys", [pairs]) => {
            let mut entries = BTreeMap::new();
            for pair in pairs.try_iter()? {
                charge(state, 2)?;
                entries.insert(pair.get_item_by_index(0)?, pair.get_item_by_index(1)?);
            }
            return Ok(Value::from_object(entries));
        }
        // The engine charges for the results of the following methods only after they exist.
        ("format", _) => charge(state, format_cost(text, arguments)?)?,
        ("split", [separator, ..]) if separator.as_str().is_some() => {
            charge(state, text.matches(separator.as_str().unwrap_or_default()).count())?;
        }
        ("split" | "splitlines", _) => charge(state, text.matches(char::is_whitespace).count())?,
        ("strip" | "lstrip" | "rstrip", [chars]) => {
            charge(state, text.len().saturating_mul(chars.as_str().map_or(0, str::len)) / 64)?;
        }
        _ => {}
    }
    pycompat::unknown_method_callback(state, value, name, arguments)
}

fn format_cost(format: &str, arguments: &[Value]) -> Result<usize, Error> {
    let fields = || format.split('{').skip(1).map(|field| field.split_once('}').map_or(field, |(field, _)| field));
    let is_wide = |field: &str| field.split(|char: char| !char.is_ascii_digit()).any(|digits| digits.len() > 2);
    if fields().any(is_wide) {
        return Err(failure("a width in a format is above 99".to_owned()));
    }
    let longest = arguments.iter().map(|argument| to_text(argument).len()).max().unwrap_or(0);
    Ok(fields().count().saturating_mul(FORMAT_FUEL + longest / 16))
}
