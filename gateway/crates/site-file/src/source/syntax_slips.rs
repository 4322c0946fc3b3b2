//! Says how to correct a line that is not TOML. For `site=north`, the parser only reports "invalid float, expected `nan`".
//!
//! The advice never quotes the line, which may have a secret.

use toml::de::DeValue;

/// Describes a syntax error in `line`, for which the parser has `message`.
pub(super) fn describe_syntax_error(line: &str, message: &str) -> String {
    if let Some(hint) = invisible_cause(line, message) {
        return format!("{message}; {hint}");
    }
    without_strings(line).and_then(|code| advice(code.trim())).unwrap_or(message).to_owned()
}

/// Names the causes that are hard to see in an editor.
fn invisible_cause(line: &str, message: &str) -> Option<&'static str> {
    if line.starts_with("```") {
        Some("remove this Markdown fence")
    } else if line.contains(['“', '”', '„', '‘', '’']) {
        Some("this line has typographic quotation marks: use \" or '")
    } else if line.contains(['\u{a0}', '\u{200b}', '\u{202f}', '\u{feff}']) {
        Some("this line has a non-breaking or invisible space: retype it")
    } else if line.contains('\\') && (message.contains("escape") || message.contains("unicode")) {
        Some("put text with backslashes in single quotes")
    } else {
        None
    }
}

/// Replaces each string by `""`, and removes a comment. Returns `None` if a string does not end in this line.
fn without_strings(line: &str) -> Option<String> {
    if line.contains("\"\"\"") || line.contains("'''") {
        return None;
    }
    let mut code = String::new();
    let mut open_quote = None;
    let mut chars = line.chars();
    while let Some(char) = chars.next() {
        match (open_quote, char) {
            (None, '#') => break,
            (None, '"' | '\'') => {
                open_quote = Some(char);
                code += "\"\"";
            }
            (None, _) => code.push(char),
            (Some('"'), '\\') => {
                chars.next();
            }
            (Some(quote), _) if char == quote => open_quote = None,
            (Some(_), _) => {}
        }
    }
    open_quote.is_none().then_some(code)
}

/// `code` is a line without its strings.
fn advice(code: &str) -> Option<&'static str> {
    if code.starts_with("//") || code.starts_with(';') {
        return Some("start a comment with #");
    }
    if code.contains("${") {
        return Some("put the variable in quotes, as in \"${NAME}\"; a number or a list keeps its type");
    }
    let (key, value) = code.split_once('=').unwrap_or((code, ""));
    if key.starts_with('[') {
        return None;
    }
    if key.contains(':') || (key.starts_with("export ") && key.trim_end() != "export") {
        return Some("write the line as NAME = VALUE");
    }
    if !code.contains('=') {
        return None;
    }
    if value.is_empty() {
        return Some("the value is missing; write \"\" for an empty text, and put a text with # in quotes");
    }
    if code.split('=').skip(1).any(starts_with_decimal_comma) {
        return Some("use a decimal point and no other separator, as in 1234.5; a list needs square brackets");
    }
    let items = value.split(['[', ']', '{', '}', ',']);
    let mut values = items.map(|item| item.split_once('=').map_or(item, |(_, value)| value).trim());
    values.find(|value| !value.is_empty() && DeValue::parse(value).is_err()).and_then(advice_for_value)
}

fn starts_with_decimal_comma(value: &str) -> bool {
    let Some((whole, fraction)) = value.trim_start().trim_start_matches(['-', '+']).split_once(',') else {
        return false;
    };
    let is_digit = |char: char| char.is_ascii_digit();
    whole.ends_with(is_digit)
        && whole.chars().all(|char| is_digit(char) || char == '.')
        && fraction.starts_with(is_digit)
}

/// `value` is not valid TOML.
fn advice_for_value(value: &str) -> Option<&'static str> {
    if value.contains('"') {
        // Only the parser knows whether a comma, a line break or an escape is missing.
        return None;
    }
    Some(if value.eq_ignore_ascii_case("true") || value.eq_ignore_ascii_case("false") {
        "write true and false in lower case"
    } else if value.trim_start_matches(['-', '+', '.']).starts_with(|char: char| char.is_ascii_digit()) {
        "put the text in quotes, or write a plain number such as 7 or 0.5"
    } else {
        "put the text in quotes"
    })
}

#[cfg(test)]
mod tests {
    use crate::source::syntax::TomlFile;

    #[test]
    fn common_slips_are_told_what_to_do() {
        for (line, expected) in [
            ("site=north", "put the text in quotes"),
            ("uri = http://hunter/?a=b # 4,5", "put the text in quotes"),
            ("apis = ['a', events]", "put the text in quotes"),
            ("poll = { path = 'a=1,5', mode = fast }", "put the text in quotes"),
            ("host = 192.168.1.20", "put the text in quotes, or write a plain number"),
            ("limit = 20 °C", "put the text in quotes, or write a plain number"),
            ("n = 4,5", "use a decimal point"),
            ("range = { min = -4,5 }", "use a decimal point"),
            ("times = ${n}", "put the variable in quotes"),
            ("[devices.${meter}]", "put the variable in quotes"),
            ("on = True", "write true and false in lower case"),
            ("site =", "the value is missing"),
            ("site: 'north'", "write the line as NAME = VALUE"),
            ("export site='north'", "write the line as NAME = VALUE"),
            ("// north", "start a comment with #"),
            ("a = { b = [4,5], b = '${n}' }", "duplicate key"),
        ] {
            let file = TomlFile { name: "north".to_owned(), text: format!("{line}\n") };
            let errors = file.parse().err().unwrap_or_default().join("\n");
            assert!(errors.starts_with(&format!("north:1: {expected}")), "{line}: {errors}");
            assert!(!errors.contains("hunter"), "{errors}");
        }
    }
}
