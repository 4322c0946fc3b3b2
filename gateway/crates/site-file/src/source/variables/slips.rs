//! Recognizes uses of variables that are valid, but almost certainly not what the author meant.
//!
//! A slip repeats at every site, and the gateway cannot find it, because it sees only the substituted file. The warnings
//! never quote a value.

use serde_json::Value;

use super::escaping::open_literal;

/// Whether a text is a number, also with a decimal comma, or a boolean.
pub(super) fn is_quoted_literal(text: &str) -> bool {
    let text = text.trim();
    matches!(text, "true" | "false") || text.replace(',', ".").parse().is_ok_and(f64::is_finite)
}

/// Checks a variable that follows the code `before` in an expression. In JavaScript, `"20" + 2` is `"202"`.
pub(super) fn check_operand(name: &str, value: &Value, before: &str) -> Option<String> {
    match (value, open_literal(before).ok()?) {
        (Value::String(text), None) if is_quoted_literal(text) => Some(format!(
            "the variable {name} is a string, so the expression gets a text and not a number or a boolean; declare it \
             without quotes or with another type, or write ${{{name}:string}} if you mean a text"
        )),
        (Value::Number(_), Some(quote @ ('"' | '\''))) => {
            let operator = before.strip_suffix(quote)?.trim_end().trim_end_matches('=');
            operator.ends_with(['<', '>', '-', '*', '/']).then(|| {
                format!("the quotes around ${{{name}}} turn its number into a text; remove them from the expression")
            })
        }
        _ => None,
    }
}

/// The words that follow a dollar sign without a brace, as in a shell.
pub(super) fn unbraced_names(text: &str) -> impl Iterator<Item = &str> {
    text.split('$').skip(1).flat_map(|rest| {
        let word = |punctuation: &str| {
            let is_end = |char: char| !char.is_ascii_alphanumeric() && !punctuation.contains(char);
            &rest[..rest.find(is_end).unwrap_or(rest.len())]
        };
        // A dash or a dot can belong to the name, or follow it.
        [word("_"), word("_-.")]
    })
}

/// The words that stand between `${` and `}`.
pub(super) fn braced_names(text: &str) -> impl Iterator<Item = &str> {
    text.split("${").skip(1).filter_map(|rest| Some(rest.split_once('}')?.0))
}
