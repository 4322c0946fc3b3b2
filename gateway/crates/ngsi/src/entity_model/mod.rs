//! The entity model as it is stored: names are expanded, and values are JSON text.

pub(crate) mod geojson;
pub(crate) mod json;
mod language;
pub(crate) mod parse;
pub(crate) mod render;
pub(crate) mod update;

use serde::{Deserialize, Serialize};

pub(crate) use self::json::{NULL, RawJson};

/// An NGSI-LD entity.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Entity {
    /// A URI.
    pub(crate) id: Box<str>,
    /// Expanded type names.
    #[serde(rename = "type")]
    pub(crate) types: Vec<Box<str>>,
    /// Hierarchical scopes, such as `/Madrid/Gardens`.
    #[serde(rename = "scope", default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) scopes: Vec<Box<str>>,
    /// Milliseconds since the epoch.
    #[serde(rename = "created")]
    pub(crate) created_ms: i64,
    #[serde(rename = "modified")]
    pub(crate) modified_ms: i64,
    /// In insertion order.
    pub(crate) attributes: Vec<Attribute>,
}

/// A property or relationship of an entity, or of another attribute.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Attribute {
    /// The expanded name.
    pub(crate) name: Box<str>,
    /// One for each dataset.
    pub(crate) instances: Vec<AttributeInstance>,
}

/// The value and metadata of an attribute for one dataset.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct AttributeInstance {
    #[serde(rename = "type")]
    pub(crate) kind: AttributeKind,
    pub(crate) value: RawJson,
    /// The `datasetId`, or `None` for the default instance.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) dataset: Option<Box<str>>,
    /// Fields that are not sub-attributes, such as `observedAt`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) details: Vec<(Box<str>, RawJson)>,
    /// Sub-attributes.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) attributes: Vec<Attribute>,
    /// Milliseconds since the epoch.
    #[serde(rename = "created")]
    pub(crate) created_ms: i64,
    #[serde(rename = "modified")]
    pub(crate) modified_ms: i64,
}

/// The attribute types of NGSI-LD.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum AttributeKind {
    Property,
    GeoProperty,
    Relationship,
    LanguageProperty,
    VocabProperty,
    JsonProperty,
    ListProperty,
    ListRelationship,
}

impl AttributeKind {
    const ALL: [Self; 8] = [
        Self::Property,
        Self::GeoProperty,
        Self::Relationship,
        Self::LanguageProperty,
        Self::VocabProperty,
        Self::JsonProperty,
        Self::ListProperty,
        Self::ListRelationship,
    ];

    /// The value of the attribute's `type` field.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Property => "Property",
            Self::GeoProperty => "GeoProperty",
            Self::Relationship => "Relationship",
            Self::LanguageProperty => "LanguageProperty",
            Self::VocabProperty => "VocabProperty",
            Self::JsonProperty => "JsonProperty",
            Self::ListProperty => "ListProperty",
            Self::ListRelationship => "ListRelationship",
        }
    }

    /// The names of the JSON fields that hold the value and the previous value.
    pub(crate) fn value_fields(self) -> (&'static str, &'static str) {
        match self {
            Self::Property | Self::GeoProperty => ("value", "previousValue"),
            Self::Relationship => ("object", "previousObject"),
            Self::LanguageProperty => ("languageMap", "previousLanguageMap"),
            Self::VocabProperty => ("vocab", "previousVocab"),
            Self::JsonProperty => ("json", "previousJson"),
            Self::ListProperty => ("valueList", "previousValueList"),
            Self::ListRelationship => ("objectList", "previousObjectList"),
        }
    }

    pub(crate) fn from_name(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|kind| kind.name() == name)
    }
}

impl Entity {
    /// Finds an attribute by its expanded name.
    pub(crate) fn attribute(&self, name: &str) -> Option<&Attribute> {
        find_attribute(&self.attributes, name)
    }
}

impl Attribute {
    /// Finds the instance for a dataset, or the default instance for `None`.
    pub(crate) fn instance(&self, dataset: Option<&str>) -> Option<&AttributeInstance> {
        self.instances.iter().find(|instance| instance.dataset.as_deref() == dataset)
    }
}

impl AttributeInstance {
    /// Returns a field that is not a sub-attribute, such as `observedAt`.
    pub(crate) fn detail(&self, name: &str) -> Option<&RawJson> {
        self.details.iter().find(|(detail_name, _)| &**detail_name == name).map(|(_, value)| value)
    }

    /// Compares two instances, ignoring their creation and modification times.
    pub(crate) fn has_same_content(&self, other: &Self) -> bool {
        (self.kind, &self.dataset, &self.value) == (other.kind, &other.dataset, &other.value)
            && self.details == other.details
            && have_same_content(&self.attributes, &other.attributes)
    }
}

/// Finds an attribute by its expanded name.
pub(crate) fn find_attribute<'a>(attributes: &'a [Attribute], name: &str) -> Option<&'a Attribute> {
    attributes.iter().find(|attribute| &*attribute.name == name)
}

fn have_same_content(a: &[Attribute], b: &[Attribute]) -> bool {
    let have_same_instances = |a: &Attribute, b: &Attribute| {
        a.instances.len() == b.instances.len()
            && a.instances
                .iter()
                .all(|instance| b.instance(instance.dataset.as_deref()).is_some_and(|b| instance.has_same_content(b)))
    };
    a.len() == b.len() && a.iter().all(|a| find_attribute(b, &a.name).is_some_and(|b| have_same_instances(a, b)))
}
