//! Adds to an error how a common slip in a TOML value is corrected. The gateway sees only the JSON of that value.

use toml::de::DeValue;

/// The advice for a `value` of the wrong type, or an empty text.
pub(super) fn type_hint(value: Option<&DeValue<'_>>, message: &str) -> &'static str {
    let wants_list = message.ends_with("must be a JSON array") || message.ends_with("must be a list");
    match value {
        _ if is_wrongly_quoted(value, message) => "; remove the quotes around the value",
        Some(DeValue::Table(_)) if wants_list => "; put the table in square brackets, or its header in double ones",
        Some(_) if wants_list => "; put the value in square brackets",
        Some(_) if message.ends_with("must be a JSON object") => "; write a table, such as { name = value }",
        _ => "",
    }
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
