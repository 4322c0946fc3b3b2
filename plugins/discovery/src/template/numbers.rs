//! Home Assistant's filters for numbers.

use minijinja::{Error, ErrorKind, Value};
use readings::text::is_one_of;

use super::arguments::{Arguments, Function, to_number};
use super::fields::{integer, to_text};
use super::limits::charge;
use super::trace;

pub(super) const FUNCTIONS: &[(&str, Function)] = &[
    ("float", |arguments| convert(arguments, 0, |number| Some(Value::from(number)))),
    ("int", int),
    ("round", round),
    ("bool", boolean),
    ("is_number", |arguments| Ok(Value::from(to_number(arguments.value).is_some()))),
    ("multiply", |arguments| convert(arguments, 1, |number| finite(number * arguments.number(0, "amount")?))),
    ("add", |arguments| convert(arguments, 1, |number| finite(number + arguments.number(0, "amount")?))),
    ("sqrt", |arguments| convert(arguments, 0, |number| finite(number.sqrt()))),
    ("log", log),
    ("bitwise_and", |arguments| bitwise(arguments, |left, right| left & right)),
    ("bitwise_or", |arguments| bitwise(arguments, |left, right| left | right)),
    ("bitwise_xor", |arguments| bitwise(arguments, |left, right| left ^ right)),
    ("sum", sum),
    ("min", |arguments| Ok(candidates(arguments)?.into_iter().min().unwrap_or_default())),
    ("max", |arguments| Ok(candidates(arguments)?.into_iter().max().unwrap_or_default())),
];

/// `default_index` is the position of the argument `default`.
fn convert(
    arguments: &Arguments<'_>,
    default_index: usize,
    operation: impl Fn(f64) -> Option<Value>,
) -> Result<Value, Error> {
    let Some(result) = to_number(arguments.value).and_then(operation) else {
        return arguments.default(default_index, "a number");
    };
    Ok(computed(result))
}

fn computed(result: Value) -> Value {
    trace::with(|trace| trace.forget_spelling(&result));
    result
}

fn finite(number: f64) -> Option<Value> {
    number.is_finite().then(|| Value::from(number))
}

fn whole(number: f64) -> Value {
    if number.abs() < 1e38 { integer(number as i128) } else { Value::from(number) }
}

fn int(arguments: &Arguments<'_>) -> Result<Value, Error> {
    let (base, prefix) = match arguments.number(1, "base") {
        Some(2.0) => (2, "0b"),
        Some(8.0) => (8, "0o"),
        Some(16.0) => (16, "0x"),
        _ => (10, ""),
    };
    let text = to_text(arguments.value).to_ascii_lowercase();
    let digits = text.trim().strip_prefix(prefix).unwrap_or(text.trim());
    // The base applies only to a text. A whole number does not go through a float, which would round it.
    match i128::from_str_radix(digits, if arguments.value.is_number() { 10 } else { base }) {
        Ok(parsed) => Ok(computed(integer(parsed))),
        Err(_) => convert(arguments, 0, |number| Some(whole(number.trunc()))),
    }
}

fn round(arguments: &Arguments<'_>) -> Result<Value, Error> {
    let decimals = arguments.number(0, "precision").unwrap_or(0.0).clamp(-255.0, 255.0) as i32;
    let method = arguments.text(1, "method");
    let scale = 10_f64.powi(decimals);
    // Each digit takes time to compute.
    let whole_digits = to_number(arguments.value).map_or(0.0, |number| number.abs().log10());
    charge(arguments.state, decimals.unsigned_abs() as usize + whole_digits as usize)?;
    convert(arguments, 2, |number| {
        let rounded = match (method.as_deref(), usize::try_from(decimals)) {
            (Some("ceil"), _) => (number * scale).ceil() / scale,
            (Some("floor"), _) => (number * scale).floor() / scale,
            (Some("half"), _) => (number * 2.0).round_ties_even() / 2.0,
            // Formatting rounds the exact value, and ties to even, as Python does.
            (_, Ok(decimals)) => format!("{number:.decimals$}").parse().ok()?,
            (_, Err(_)) => (number * scale).round_ties_even() * 10_f64.powi(-decimals),
        };
        if decimals == 0 { Some(whole(rounded)) } else { finite(rounded) }
    })
}

fn log(arguments: &Arguments<'_>) -> Result<Value, Error> {
    let divisor = arguments.number(0, "base").map_or(1.0, f64::ln);
    convert(arguments, 1, |number| finite(number.ln() / divisor))
}

fn boolean(arguments: &Arguments<'_>) -> Result<Value, Error> {
    let text = to_text(arguments.value);
    if arguments.value.is_number() {
        Ok(Value::from(arguments.value.is_true()))
    } else if is_one_of(text.trim(), &["1", "true", "yes", "on", "enable"]) {
        Ok(Value::from(true))
    } else if is_one_of(text.trim(), &["0", "false", "no", "off", "disable"]) {
        Ok(Value::from(false))
    } else {
        arguments.default(0, "true or false")
    }
}

fn bitwise(arguments: &Arguments<'_>, operation: fn(i128, i128) -> i128) -> Result<Value, Error> {
    let other = arguments.get(0, "second_value").ok_or(ErrorKind::MissingArgument)?;
    Ok(integer(operation(arguments.value.clone().try_into()?, other.try_into()?)))
}

fn sum(arguments: &Arguments<'_>) -> Result<Value, Error> {
    if !arguments.rest.is_empty() {
        return Err(ErrorKind::TooManyArguments.into());
    }
    let mut sum = 0.0;
    let mut is_whole = true;
    for item in arguments.value.try_iter()? {
        is_whole &= item.is_integer();
        sum += f64::try_from(item)?;
    }
    Ok(computed(if is_whole { whole(sum) } else { Value::from(sum) }))
}

/// `min` and `max` take a list, or several arguments.
fn candidates(arguments: &Arguments<'_>) -> Result<Vec<Value>, Error> {
    let candidates: Vec<_> = match arguments.rest {
        [] => arguments.value.try_iter()?.collect(),
        rest => [arguments.value].into_iter().chain(rest).cloned().collect(),
    };
    candidates.windows(2).try_for_each(|pair| require_comparable(&pair[0], &pair[1]))?;
    Ok(candidates)
}

/// The engine would order values by their type, so that `null` was below any limit, and a text above it.
pub(super) fn require_comparable(left: &Value, right: &Value) -> Result<(), Error> {
    if left.kind() == right.kind() && !left.is_none() && !left.is_undefined() {
        return Ok(());
    }
    Err(Error::new(ErrorKind::InvalidOperation, format!("cannot compare {} with {}", left.kind(), right.kind())))
}
