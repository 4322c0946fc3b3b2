//! The core context, which maps NGSI-LD's own terms to IRIs. No other context can redefine these terms.

use std::borrow::Cow;
use std::collections::HashMap;
use std::sync::LazyLock;

use serde_json::Value;

/// The namespace of names that no context defines.
pub(crate) const DEFAULT_VOCABULARY: &str = "https://uri.etsi.org/ngsi-ld/default-context/";
/// The namespace of [`NGSI_LD_TERMS`].
const NGSI_LD: &str = "https://uri.etsi.org/ngsi-ld/";
const GEOJSON: &str = "https://purl.org/geojson/vocab#";

/// Pairs of a namespace IRI and its prefix.
pub(super) const PREFIXES: [(&str, &str); 2] = [(NGSI_LD, "ngsi-ld"), (GEOJSON, "geojson")];

/// The URL of the core context is this stem, one of `VERSIONS`, and `.jsonld`.
const URL_STEM: &str = "https://uri.etsi.org/ngsi-ld/v1/ngsi-ld-core-context";
const VERSIONS: [&str; 8] = ["", "-v1.3", "-v1.4", "-v1.5", "-v1.6", "-v1.7", "-v1.8", "-v1.9"];
/// The URL that responses link to if the client named no context.
pub(crate) const DEFAULT_URL: &str = "https://uri.etsi.org/ngsi-ld/v1/ngsi-ld-core-context-v1.8.jsonld";

/// The URL shown in the list of contexts. ngsildclient's `cleanup()` tries to delete every entry but this one.
pub(super) const LISTED_URL: &str = "https://uri.etsi.org/ngsi-ld/v1/ngsi-ld-core-context.jsonld";

/// Terms whose IRI is the NGSI-LD namespace followed by the term.
const NGSI_LD_TERMS: &str = "Attribute AttributeList ContextSourceIdentity ContextSourceNotification \
    ContextSourceRegistration Date DateTime EntityType EntityTypeInfo EntityTypeList ExecutionResultDetails \
    GeoProperty JsonProperty LanguageProperty ListProperty ListRelationship Notification Property Relationship \
    Snapshot SnapshotNotification Subscription TemporalProperty Time VocabProperty accept aggrMethods aggrParams \
    aggrPeriodDuration attributeList attributeName attributeNames attributeTypes attributes attrs avg cacheDuration \
    collation contextSourceAlias contextSourceExtras contextSourceInfo contextSourceTimeAt contextSourceUptime \
    cooldown createdAt csf data datasetId deletedAt detail distinctCount endAt endTimeAt endpoint entities entity \
    entityCount entityId entityList error errors expandValues expiresAt format geoQ geoproperty georel idPattern \
    information instanceId isActive join jsonKeys jsons lang lastFailure lastNotification lastSuccess lastUsedAt \
    linkedMaps localOnly location management managementInterval max min mode modifiedAt ngsildproof notUpdated \
    notification notificationTrigger notifiedAt notifierInfo observationInterval observationSpace observedAt omit \
    operationSpace operations orderBy ordering pick problemDetails propertyNames q reason receiverInfo refreshRate \
    registrationId registrationName relationshipNames resultStatus scope scopeQ showChanges snapshotId \
    snapshotLifetime snapshotPriority snapshotQueries snapshotQueriesDetails snapshotStatus snapshotTemporalQueries \
    snapshotTemporalQueriesDetails startAt status stddev subscriptionId subscriptionName success sum sumsq sysAttrs \
    temporalQ tenant throttling timeAt timeInterval timeout timeproperty timerel timesFailed timesSent totalCount \
    triggerReason typeList typeName typeNames unchanged unitCode updated uri watchedAttributes";

/// Terms that have a different name in the NGSI-LD namespace.
const RENAMED_TERMS: &[(&str, &str)] = &[
    ("containedBy", "isContainedBy"),
    ("dataset", "hasDataset"),
    ("entityMap", "hasEntityMap"),
    ("joinLevel", "hasJoinLevel"),
    ("json", "hasJSON"),
    ("key", "hasKey"),
    ("languageMap", "hasLanguageMap"),
    ("languageMaps", "hasLanguageMaps"),
    ("object", "hasObject"),
    ("objectList", "hasObjectList"),
    ("objectLists", "hasObjectLists"),
    ("objectType", "hasObjectType"),
    ("objects", "hasObjects"),
    ("previousJson", "hasPreviousJson"),
    ("previousLanguageMap", "hasPreviousLanguageMap"),
    ("previousObject", "hasPreviousObject"),
    ("previousObjectList", "hasPreviousObjectList"),
    ("previousValue", "hasPreviousValue"),
    ("previousValueList", "hasPreviousValueList"),
    ("previousVocab", "hasPreviousVocab"),
    ("value", "hasValue"),
    ("valueList", "hasValueList"),
    ("valueLists", "hasValueLists"),
    ("valueType", "hasValueType"),
    ("values", "hasValues"),
    ("vocab", "hasVocab"),
    ("vocabs", "hasVocabs"),
];

const GEOJSON_TERMS: &str = "Feature FeatureCollection GeometryCollection LineString MultiLineString MultiPoint \
    MultiPolygon Point Polygon bbox coordinates features geometry properties";

const EXTERNAL_TERMS: &[(&str, &str)] = &[
    ("description", "http://purl.org/dc/terms/description"),
    ("title", "http://purl.org/dc/terms/title"),
    ("langString", "http://www.w3.org/1999/02/22-rdf-syntax-ns#langString"),
];

static IRIS_BY_TERM: LazyLock<HashMap<&str, String>> = LazyLock::new(|| {
    let ngsi_ld = NGSI_LD_TERMS.split_whitespace().map(|term| (term, format!("{NGSI_LD}{term}")));
    let renamed = RENAMED_TERMS.iter().map(|(term, name)| (*term, format!("{NGSI_LD}{name}")));
    let geojson = GEOJSON_TERMS.split_whitespace().map(|term| (term, format!("{GEOJSON}{term}")));
    let external = EXTERNAL_TERMS.iter().map(|(term, iri)| (*term, (*iri).to_owned()));
    ngsi_ld.chain(renamed).chain(geojson).chain(external).collect()
});

static TERMS_BY_IRI: LazyLock<HashMap<&str, &str>> =
    LazyLock::new(|| IRIS_BY_TERM.iter().map(|(term, iri)| (iri.as_str(), *term)).collect());

/// The terms as a JSON-LD context. Unlike ETSI's file, it has no type coercions: the gateway does not use them.
pub(super) fn document() -> Value {
    let keywords = [("@vocab", DEFAULT_VOCABULARY), ("id", "@id"), ("type", "@type")];
    let prefixes = PREFIXES.map(|(iri, prefix)| (prefix, iri));
    let mut terms: Vec<_> = IRIS_BY_TERM.iter().map(|(term, iri)| (*term, iri.as_str())).collect();
    terms.sort();
    keywords.into_iter().chain(prefixes).chain(terms).collect()
}

/// Returns the IRI of a core term.
pub(super) fn expand(term: &str) -> Option<&'static str> {
    IRIS_BY_TERM.get(term).map(String::as_str)
}

/// Returns the core term for an IRI, if there is one.
pub(super) fn compact(iri: &str) -> Option<&'static str> {
    TERMS_BY_IRI.get(iri).copied()
}

/// Returns the namespace IRI of a core prefix.
pub(super) fn expand_prefix(name: &str) -> Option<&'static str> {
    PREFIXES.into_iter().find(|(_, prefix)| *prefix == name).map(|(iri, _)| iri)
}

/// Whether `url` is one of the URLs of the core context.
pub(crate) fn is_core_context_url(url: &str) -> bool {
    let version = url.strip_prefix(URL_STEM).and_then(|rest| rest.strip_suffix(".jsonld"));
    version.is_some_and(|version| VERSIONS.contains(&version))
}

/// Returns the short name of an IRI in the default vocabulary.
pub(super) fn strip_default_vocabulary(iri: &str) -> Option<Cow<'_, str>> {
    let name =
        iri.strip_prefix(DEFAULT_VOCABULARY).filter(|name| !name.is_empty() && !name.contains([':', '/', '#']))?;
    // A name that equals a core term would expand to a different IRI.
    expand(name).is_none().then_some(name.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn terms_expand_and_compact() {
        for (term, iri) in [
            ("location", "https://uri.etsi.org/ngsi-ld/location"),
            ("value", "https://uri.etsi.org/ngsi-ld/hasValue"),
            ("Point", "https://purl.org/geojson/vocab#Point"),
            ("title", "http://purl.org/dc/terms/title"),
        ] {
            assert_eq!((expand(term), compact(iri)), (Some(iri), Some(term)));
        }
        assert_eq!(IRIS_BY_TERM.len(), TERMS_BY_IRI.len(), "no two terms share an IRI");
    }

    #[test]
    fn only_known_urls_are_the_core_context() {
        assert!(
            is_core_context_url(DEFAULT_URL)
                && is_core_context_url("https://uri.etsi.org/ngsi-ld/v1/ngsi-ld-core-context.jsonld")
        );
        for other in ["-non-existing.jsonld", "-v1.10.jsonld", "-v1.8"] {
            assert!(!is_core_context_url(&format!("{URL_STEM}{other}")), "{other}");
        }
    }
}
