//! Preserves the digits of long numbers that pass through a script.
//!
//! JavaScript numbers have about 16 digits, so 8949020000012345678 is parsed as 8949020000012345000. Where the script's
//! output contains such a rounded value, it is replaced with the original text.

use std::collections::HashMap;

use tidegate_base::json::{NumberToken, compare_numbers, find_numbers};

/// The number of digits that JavaScript always preserves.
const EXACT_DIGITS: usize = 15;

/// Restores rounded numbers in a script's `output` from its `input`. The error names a number that cannot be restored.
pub(crate) fn restore_digits(input: &str, output: String) -> Result<String, String> {
    if !may_be_rounded(input) {
        return Ok(output);
    }
    let input_numbers = find_numbers(input);
    // Map each `f64` that an input number was rounded to, to all the input numbers that parse as that `f64`.
    let mut rounded: HashMap<u64, Vec<&NumberToken<'_>>> = input_numbers
        .iter()
        .filter(|number| is_rounded(number.text))
        .map(|number| (float_bits(number.text), Vec::new()))
        .collect();
    if rounded.is_empty() {
        return Ok(output);
    }
    for number in &input_numbers {
        if let Some(candidates) = rounded.get_mut(&float_bits(number.text)) {
            candidates.push(number);
        }
    }
    let (mut restored, mut copied) = (String::with_capacity(output.len()), 0);
    for number in find_numbers(&output) {
        if let Some(candidates) = rounded.get(&float_bits(number.text)) {
            restored.push_str(&output[copied..number.range.start]);
            restored.push_str(find_original(candidates, number.path)?);
            copied = number.range.end;
        }
    }
    restored.push_str(&output[copied..]);
    match rounded.into_values().flatten().find(|number| appears_rounded(number.text, &restored, input)) {
        Some(NumberToken { text, .. }) => Err(precision_error(text)),
        None => Ok(restored),
    }
}

/// Picks the original among numbers that are equal in JavaScript. If the candidates differ, picks the one at `path`.
fn find_original<'a>(candidates: &[&NumberToken<'a>], path: u64) -> Result<&'a str, String> {
    let first = candidates[0];
    if candidates.iter().all(|number| compare_numbers(number.text, first.text).is_eq()) {
        return Ok(first.text);
    }
    let found = candidates.iter().find(|number| number.path == path);
    found.map(|number| number.text).ok_or_else(|| precision_error(first.text))
}

fn precision_error(number: &str) -> String {
    format!("{number} has more digits than numbers in JavaScript, and the script would round it")
}

/// Whether `output` still contains the rounded form of `number`, for example inside a string. For a number that
/// overflows `f64`, that form is `null`.
fn appears_rounded(number: &str, output: &str, input: &str) -> bool {
    let float: f64 = number.parse().unwrap_or_default();
    let text = if float.is_finite() { float.to_string() } else { "null".to_owned() };
    // Only trust a match of `null` or a long integer. Other text may occur by coincidence.
    let is_distinctive = !float.is_finite() || (text.len() > EXACT_DIGITS && !text.contains('.'));
    is_distinctive && output.matches(&text).count() > input.matches(&text).count()
}

/// A fast check that rules out most bodies.
fn may_be_rounded(text: &str) -> bool {
    let mut digits = 0;
    text.bytes().any(|byte| match byte {
        b'0'..=b'9' => {
            digits += 1;
            digits > EXACT_DIGITS
        }
        b'.' => false,
        b'e' | b'E' if digits > 0 => true,
        _ => {
            digits = 0;
            false
        }
    })
}

/// Whether a round trip through JavaScript changes the number.
fn is_rounded(number: &str) -> bool {
    let float: f64 = number.parse().unwrap_or_default();
    float != 0.0 && (float.is_infinite() || compare_numbers(&format!("{float:e}"), number).is_ne())
}

fn float_bits(number: &str) -> u64 {
    number.parse().map_or(0, f64::to_bits)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use super::*;

    #[test]
    fn passed_through_numbers_keep_their_digits() {
        for (input, output, expected) in [
            (r#"{"a":8949020000012345678}"#, r#"{"b":[8949020000012345000]}"#, r#"{"b":[8949020000012345678]}"#),
            (
                r#"{"a":-1234567890.1234567890}"#,
                r#"{"a":-1234567890.1234567,"b":1}"#,
                r#"{"a":-1234567890.1234567890,"b":1}"#,
            ),
            (r#"{"a":1.50,"b":"12345678901234567890"}"#, r#"{"a":1.5}"#, r#"{"a":1.5}"#),
            (r#"{"a":12345678901234567890123}"#, r#"{"a":1.2345678901234568e+22}"#, r#"{"a":12345678901234567890123}"#),
            // JavaScript parses both as the same number.
            (
                r#"{"sim":{"a":8949020000012345678,"b":8949020000012345679},"n":1}"#,
                r#"{"n":2,"sim":{"b":8949020000012345000,"a":8949020000012345000}}"#,
                r#"{"n":2,"sim":{"b":8949020000012345679,"a":8949020000012345678}}"#,
            ),
            (r#"{"a":8949020000012345678}"#, "x,8949020000012345000\n", "x,8949020000012345678\n"),
            (r#"{"a":1e400}"#, r#"{"b":1}"#, r#"{"b":1}"#),
            (r#"{"a":1e3,"b":100000000000000000000}"#, r#"{"a":1000}"#, r#"{"a":1000}"#),
        ] {
            assert_eq!(restore_digits(input, output.to_owned()).as_deref(), Ok(expected), "{input}");
        }
    }

    #[test]
    fn unrecoverable_numbers_are_errors() {
        for (input, output) in [
            (r#"{"a":8949020000012345678,"b":8949020000012345679}"#, r#"{"c":8949020000012345000}"#),
            (r#"{"a":8949020000012345678}"#, r#"{"a":"ICCID 8949020000012345000"}"#),
            (r#"{"a":1e400}"#, r#"{"a":null}"#),
            (r#"{"a":1e400,"b":null}"#, r#"{"a":null,"b":null}"#),
        ] {
            let error = restore_digits(input, output.to_owned()).unwrap_err();
            assert!(error.contains("has more digits than numbers in JavaScript"), "{input}: {error}");
        }
    }
}
