//! Parses the value of `@context`: URLs of other documents, and term definitions.

use std::collections::HashMap;

use serde_json::{Map, Value};

use super::core;
use crate::error::Error;

const MAX_TERMS: usize = 20_000;
/// The limit on the expanded terms that one object defines. Each use of a prefix copies it, so the size of the document
/// does not bound them.
const MAX_EXPANDED_BYTES: usize = 4 << 20;
/// How long a chain of terms defined by other terms may be.
const MAX_EXPANSION_DEPTH: usize = 8;

/// One element of a context.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum ContextPart<'a> {
    /// A reference to another document.
    Url(&'a str),
    /// Inline term definitions.
    Terms(&'a Map<String, Value>),
}

/// Returns the parts of a context in order, without the core context.
pub(super) fn split_parts(context: &Value) -> Result<Vec<ContextPart<'_>>, Error> {
    let elements = context.as_array().map_or(std::slice::from_ref(context), Vec::as_slice);
    let mut parts = Vec::new();
    for part in elements {
        match part {
            Value::String(url) if core::is_core_context_url(url) => {}
            Value::String(url) => parts.push(ContextPart::Url(url)),
            Value::Object(terms) => {
                match terms.get("@import") {
                    Some(Value::String(url)) if !core::is_core_context_url(url) => parts.push(ContextPart::Url(url)),
                    None | Some(Value::String(_)) => {}
                    Some(_) => return Err(Error::bad_request("@context: @import must be a URL")),
                }
                parts.push(ContextPart::Terms(terms));
            }
            Value::Null => {}
            _ => return Err(Error::bad_request("@context: must be a URL, an object of terms, or an array of both")),
        }
    }
    Ok(parts)
}

/// Adds `definitions` to `terms`. Later definitions override earlier ones.
pub(super) fn define_terms(
    terms: &mut HashMap<Box<str>, Box<str>>,
    definitions: &Map<String, Value>,
) -> Result<(), Error> {
    let mut new_terms: HashMap<&str, &str> = HashMap::new();
    for (term, definition) in definitions.iter().filter(|(term, _)| !term.starts_with('@')) {
        let invalid = |reason: &str| Error::bad_request(format!("@context: the term '{term}' {reason}"));
        let name = match definition {
            Value::Null => None,
            Value::String(name) => Some(name.as_str()),
            Value::Object(definition_object) if definition_object.contains_key("@context") => {
                return Err(invalid("has a context of its own, which NGSI-LD does not allow"));
            }
            Value::Object(definition_object) => match definition_object.get("@id") {
                Some(Value::String(name)) => Some(name.as_str()),
                Some(Value::Null) => None,
                None => Some(term.as_str()),
                Some(_) => return Err(invalid("must have a string as @id")),
            },
            _ => return Err(invalid("must be defined by a string or an object")),
        };
        match name {
            // A keyword alias. NGSI-LD already defines the ones it needs.
            Some(name) if name.starts_with('@') => {}
            Some(name) => drop(new_terms.insert(term, name)),
            None => drop(terms.remove(term.as_str())),
        }
    }
    if terms.len() + new_terms.len() > MAX_TERMS {
        return Err(Error::bad_request(format!("@context: has more than {MAX_TERMS} terms")));
    }
    let mut expanded: Vec<(Box<str>, Box<str>)> = Vec::with_capacity(new_terms.len());
    let mut bytes = 0;
    for (term, name) in &new_terms {
        let iri = expand(name, term, &new_terms, terms, MAX_EXPANSION_DEPTH);
        bytes += iri.len();
        if bytes > MAX_EXPANDED_BYTES {
            return Err(Error::bad_request(format!(
                "@context: the terms may expand to at most {MAX_EXPANDED_BYTES} bytes in all"
            )));
        }
        expanded.push(((*term).into(), iri.into()));
    }
    terms.extend(expanded);
    Ok(())
}

/// Expands the right-hand side of a definition to an IRI, resolving other terms and prefixes recursively.
fn expand(
    name: &str,
    defined_term: &str,
    new_terms: &HashMap<&str, &str>,
    known_terms: &HashMap<Box<str>, Box<str>>,
    depth: usize,
) -> String {
    let resolve_term = |term: &str| {
        if let Some(iri) = core::expand_prefix(term).or_else(|| core::expand(term)) {
            return Some(iri.to_owned());
        }
        match new_terms.get(term).filter(|_| term != defined_term && depth > 0) {
            Some(name) => Some(expand(name, term, new_terms, known_terms, depth - 1)),
            None => known_terms.get(term).map(ToString::to_string),
        }
    };
    match name.split_once(':') {
        Some((_, rest)) if rest.starts_with("//") => name.to_owned(),
        Some((prefix, rest)) => resolve_term(prefix).map_or_else(|| name.to_owned(), |namespace| namespace + rest),
        None => resolve_term(name).unwrap_or_else(|| format!("{}{name}", core::DEFAULT_VOCABULARY)),
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use serde_json::json;

    use super::*;

    fn define_from_json(definitions: &Value) -> Result<HashMap<Box<str>, Box<str>>, String> {
        let mut terms = HashMap::from([("gone".into(), "urn:gone".into())]);
        define_terms(&mut terms, definitions.as_object().unwrap())
            .map_err(|error| error.to_json()["detail"].to_string())?;
        Ok(terms)
    }

    #[test]
    fn terms_can_refer_to_other_terms() {
        let terms = define_from_json(&json!({
            "@version": 1.1, "@vocab": "https://not.used/", "id": "@id",
            "ex": "https://ex.org/", "Room": "ex:Room", "temp": {"@id": "Room", "@type": "@id"},
            "ex:door": {"@type": "@id"}, "plain": "word", "gone": null, "a": "b", "b": "a",
        }))
        .unwrap();
        for (term, iri) in [
            ("Room", "https://ex.org/Room"),
            ("temp", "https://ex.org/Room"),
            ("ex:door", "https://ex.org/door"),
            ("plain", "https://uri.etsi.org/ngsi-ld/default-context/word"),
        ] {
            assert_eq!(&*terms[term], iri, "{term}");
        }
        assert!(!terms.contains_key("gone") && !terms.contains_key("id"));
    }

    #[test]
    fn invalid_definitions_are_rejected() {
        for (definitions, cause) in [
            (json!({"a": {"@id": "urn:a", "@context": {}}}), "context of its own"),
            (json!({"a": 1}), "a string or an object"),
            (json!({"a": {"@id": 1}}), "a string as @id"),
        ] {
            assert!(define_from_json(&definitions).unwrap_err().contains(cause), "{definitions}");
        }
        assert!(split_parts(&json!([1])).is_err());
        let core = json!([core::DEFAULT_URL, "http://a.example/c.jsonld", null]);
        assert_eq!(split_parts(&core).unwrap(), [ContextPart::Url("http://a.example/c.jsonld")]);
    }
}
