//! The subset of JSON-LD contexts that NGSI-LD needs: terms and prefixes that map to IRIs.
//!
//! Entities are stored with expanded names, and are compacted with the context that each client chooses. Clients with
//! different contexts therefore share entities, and conditions are plain string comparisons. A full JSON-LD processor
//! would need network access.

pub(crate) mod core;
mod document;
pub(crate) mod handlers;
pub(crate) mod registry;

use std::borrow::Cow;
use std::collections::{BTreeMap, HashMap};

use aws_lc_rs::digest::{SHA256, digest};

/// A compiled context. Terms of the core context take precedence over the terms defined here.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct JsonLdContext {
    /// Empty for the plain core context and for inline contexts.
    pub(crate) url: Box<str>,
    terms: HashMap<Box<str>, Box<str>>,
    terms_by_iri: HashMap<Box<str>, Box<str>>,
    /// Pairs of a namespace IRI and the term that serves as its prefix, longest IRI first.
    prefixes: Vec<(Box<str>, Box<str>)>,
}

impl JsonLdContext {
    /// Builds the lookup tables for `terms`.
    fn new(url: &str, terms: HashMap<Box<str>, Box<str>>) -> Self {
        let mut sorted: Vec<_> = terms.iter().collect();
        sorted.sort();
        let mut terms_by_iri = HashMap::with_capacity(terms.len());
        // Never compact to a core term or keyword, since it would expand to a different IRI.
        let is_unreserved =
            |term: &str| core::expand(term).is_none() && !["id", "type"].contains(&term) && !term.starts_with('@');
        for (term, iri) in sorted.iter().filter(|(term, _)| is_unreserved(term)) {
            terms_by_iri.entry((*iri).clone()).or_insert_with(|| (*term).clone());
        }
        let is_namespace = |iri: &str| iri.ends_with(['/', '#', ':', '?', '=']);
        let mut prefixes: Vec<_> = sorted
            .iter()
            .filter(|(_, iri)| is_namespace(iri))
            .map(|(term, iri)| ((*iri).clone(), (*term).clone()))
            .collect();
        prefixes.sort_by_key(|(iri, _)| std::cmp::Reverse(iri.len()));
        Self { url: url.into(), terms, terms_by_iri, prefixes }
    }

    pub(crate) fn with_url(&self, url: &str) -> Self {
        Self { url: url.into(), ..self.clone() }
    }

    /// The IRI of each term, without those of the core context.
    pub(crate) fn terms(&self) -> &HashMap<Box<str>, Box<str>> {
        &self.terms
    }

    /// Returns a content hash, and the terms as JSON.
    pub(crate) fn to_stored(&self) -> (String, String) {
        let terms: BTreeMap<_, _> = self.terms.iter().collect();
        let body = serde_json::to_string(&terms).expect("invariant: strings serialize");
        (hash_id(&body), body)
    }

    /// The inverse of [`JsonLdContext::to_stored`].
    pub(crate) fn from_stored(url: &str, body: &str) -> serde_json::Result<Self> {
        Ok(Self::new(url, serde_json::from_str(body)?))
    }

    /// The URL by which responses refer to this context.
    pub(crate) fn reference(&self) -> &str {
        if self.url.is_empty() { core::DEFAULT_URL } else { &self.url }
    }

    /// Expands a term or a prefixed name to an IRI.
    pub(crate) fn expand<'a>(&'a self, name: &'a str) -> Cow<'a, str> {
        if let Some(iri) = core::expand(name).or_else(|| self.terms.get(name).map(|iri| &**iri)) {
            return iri.into();
        }
        let Some((prefix, rest)) = name.split_once(':') else {
            return format!("{}{name}", core::DEFAULT_VOCABULARY).into();
        };
        match core::expand_prefix(prefix).or_else(|| self.terms.get(prefix).map(|iri| &**iri)) {
            Some(namespace) if !rest.starts_with("//") => format!("{namespace}{rest}").into(),
            _ => name.into(),
        }
    }

    /// Returns the shortest name that expands to `iri`.
    pub(crate) fn compact<'a>(&'a self, iri: &'a str) -> Cow<'a, str> {
        if let Some(term) = core::compact(iri).or_else(|| self.terms_by_iri.get(iri).map(|term| &**term)) {
            return term.into();
        }
        // A name that this context defines would expand to a different IRI.
        if let Some(name) = core::strip_default_vocabulary(iri).filter(|name| !self.terms.contains_key(&**name)) {
            return name;
        }
        let own_prefixes = self.prefixes.iter().map(|(namespace, prefix)| (&**namespace, &**prefix));
        let prefixed = own_prefixes.chain(core::PREFIXES).find_map(|(namespace, prefix)| {
            let rest = iri.strip_prefix(namespace).filter(|rest| !rest.is_empty() && !rest.starts_with("//"))?;
            Some(format!("{prefix}:{rest}"))
        });
        prefixed.map_or(iri.into(), Cow::Owned)
    }
}

/// The first 128 bits of the SHA-256 hash, in hex.
pub(super) fn hash_id(text: &str) -> String {
    tidegate_base::digest::hex(&digest(&SHA256, text.as_bytes()).as_ref()[..16])
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    pub(crate) fn context(terms: &[(&str, &str)]) -> JsonLdContext {
        JsonLdContext::new(
            "http://c.example/a.jsonld",
            terms.iter().map(|(term, iri)| ((*term).into(), (*iri).into())).collect(),
        )
    }

    #[test]
    fn names_round_trip() {
        let context =
            context(&[("Room", "https://ex.org/Room"), ("ex", "https://ex.org/"), ("value", "https://ex.org/v")]);
        for (name, iri) in [
            ("Room", "https://ex.org/Room"),
            ("temperature", "https://uri.etsi.org/ngsi-ld/default-context/temperature"),
            ("ex:Door", "https://ex.org/Door"),
            ("value", "https://uri.etsi.org/ngsi-ld/hasValue"),
            ("urn:a:b", "urn:a:b"),
            ("https://other.org/x", "https://other.org/x"),
        ] {
            assert_eq!((&*context.expand(name), &*context.compact(iri)), (iri, name));
        }
        assert_eq!(context.expand("ngsi-ld:location"), "https://uri.etsi.org/ngsi-ld/location");
        // The context defines `Room` differently, so the short name cannot be used.
        let hidden = "https://uri.etsi.org/ngsi-ld/default-context/Room";
        assert_eq!(context.compact(hidden), "ngsi-ld:default-context/Room");
        assert_eq!(JsonLdContext::default().compact(hidden), "Room");
    }
}
