//! Rewords the gateway's errors for the author of a TOML file. The gateway gets the file as JSON, and speaks of that.

use toml::de::DeValue;

/// What the gateway says, and what a plugin says about its settings in the words of serde.
const TERMS: [(&str, &str); 8] = [
    ("be a JSON array", "be a list"),
    ("be a JSON object", "be a table"),
    ("expected a JSON array", "expected a list"),
    ("expected a JSON object", "expected a table"),
    ("expected a sequence", "expected a list"),
    ("expected a map", "expected a table"),
    ("invalid type: sequence", "invalid type: list"),
    ("invalid type: map", "invalid type: table"),
];

/// Rewords a message about the `value` at `path`, and adds how to correct a common slip.
pub(super) fn in_toml_terms(path: &[String], value: Option<&DeValue<'_>>, message: &str) -> String {
    if path.last().is_some_and(|field| field == "settingsJson") {
        return message.to_owned();
    }
    let mut message = without_position(message).to_owned();
    for (json, toml) in TERMS {
        message = message.replace(json, toml);
    }
    let wants_list = message.ends_with("must be a list");
    let hint = match value {
        _ if is_wrongly_quoted(value, &message) => "; remove the quotes around the value",
        Some(DeValue::Table(_)) if wants_list => "; put the table in square brackets, or its header in double ones",
        Some(_) if wants_list => "; put the value in square brackets",
        _ => "",
    };
    message + hint
}

/// Explains an error about a `value` that has, or seems to have, a variable.
pub(super) fn variable_hint(value: Option<&DeValue<'_>>, message: &str, has_variables: bool) -> &'static str {
    match value.and_then(DeValue::as_str) {
        Some(text) if text.contains("${") && !has_variables => "; only a file with a table [variables] has variables",
        Some(text) if text.starts_with("${") && message.ends_with("must be a string") => {
            "; ${NAME:string} gives a variable as a string"
        }
        _ => "",
    }
}

/// Removes serde's `at line 1 column 7`, which is a position in the JSON.
fn without_position(message: &str) -> &str {
    match message.rsplit_once(" at line 1 column ") {
        Some((text, column)) if column.bytes().all(|byte| byte.is_ascii_digit()) => text,
        _ => message,
    }
}

/// Whether `message` asks for a number or a flag where the file has one in quotes.
fn is_wrongly_quoted(value: Option<&DeValue<'_>>, message: &str) -> bool {
    let is_literal = |text: &str| matches!(text, "true" | "false") || text.parse().is_ok_and(f64::is_finite);
    // A plugin reports its settings as a whole, in the words of serde.
    if let Some((_, rest)) = message.split_once("invalid type: string \"") {
        return rest.split('"').next().is_some_and(is_literal);
    }
    let lists_numbers =
        message.strip_prefix("must be ").is_some_and(|rest| rest.starts_with(|char: char| char.is_ascii_digit()));
    let wants_literal = lists_numbers || message.contains("number") || message.contains("true or false");
    wants_literal && value.and_then(DeValue::as_str).is_some_and(|text| is_literal(text.trim()))
}
