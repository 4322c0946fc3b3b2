//! Reads the query parameters of a request.

use std::borrow::Cow;

use tidegate_base::json::InvalidInput;

/// The decoded query parameters of a request, in their original order.
pub type QueryParameters<'a> = [(Cow<'a, str>, Cow<'a, str>)];

/// Returns the value of the first parameter with this name.
pub fn parameter<'q>(query: &'q QueryParameters<'_>, name: &str) -> Option<&'q str> {
    query.iter().find(|(other, _)| other == name).map(|(_, value)| &**value)
}

/// Whether a parameter is `true`. Case-insensitive, because Python clients send `True`.
pub fn flag(query: &QueryParameters<'_>, name: &str) -> bool {
    flag_or(query, name, false)
}

/// Like [`flag`], but refuses other values than `true` and `false`.
pub fn parse_flag(query: &QueryParameters<'_>, name: &str) -> Result<bool, InvalidInput> {
    let parsed = parameter(query, name).map_or(Ok(false), |text| text.to_ascii_lowercase().parse());
    parsed.map_err(|_| InvalidInput::new(name, "must be true or false"))
}

/// Parses `true` or `false`, case-insensitively. Returns `default` for anything else.
pub fn flag_or(query: &QueryParameters<'_>, name: &str, default: bool) -> bool {
    match parameter(query, name) {
        Some(value) if value.eq_ignore_ascii_case("true") => true,
        Some(value) if value.eq_ignore_ascii_case("false") => false,
        _ => default,
    }
}

/// Rejects parameters that are not in `allowed`, so that a misspelt filter cannot turn a bulk change into an unfiltered
/// one.
///
/// # Errors
/// Names the first unknown parameter.
pub fn reject_unknown_parameters(query: &QueryParameters<'_>, allowed: &[&str]) -> Result<(), InvalidInput> {
    match query.iter().find(|(name, _)| !allowed.contains(&&**name)) {
        Some((name, _)) => {
            Err(InvalidInput::new(name, format!("is not a parameter of this request; known: {}", allowed.join(", "))))
        }
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;

    fn query<'a>(pairs: &[(&'a str, &'a str)]) -> Vec<(Cow<'a, str>, Cow<'a, str>)> {
        pairs.iter().map(|(name, value)| (Cow::Borrowed(*name), Cow::Borrowed(*value))).collect()
    }

    #[test]
    fn unknown_parameters_are_rejected() {
        assert!(reject_unknown_parameters(&query(&[("type", "t")]), &["source", "type"]).is_ok());
        let error =
            reject_unknown_parameters(&query(&[("source", "1"), ("typ", "t")]), &["source", "type"]).unwrap_err();
        assert_eq!(error.to_string(), "typ: is not a parameter of this request; known: source, type");
    }
}
