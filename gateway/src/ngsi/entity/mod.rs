//! Entities as they are stored: with expanded names, and values as text.

pub(crate) mod changing;
pub(crate) mod geojson;
pub(crate) mod json;
mod language;
pub(crate) mod reading;
pub(crate) mod rendering;

use serde::{Deserialize, Serialize};

pub(crate) use self::json::{Json, NULL};

/// An entity.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Entity {
    /// Its URI.
    pub(crate) id: Box<str>,
    /// What it is.
    #[serde(rename = "type")]
    pub(crate) types: Vec<Box<str>>,
    /// Where it belongs, as in `/Madrid/Gardens`.
    #[serde(rename = "scope", default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) scopes: Vec<Box<str>>,
    /// When it was made, ms since the epoch.
    #[serde(rename = "created")]
    pub(crate) created_ms: i64,
    /// When it was last changed.
    #[serde(rename = "modified")]
    pub(crate) modified_ms: i64,
    /// In the order in which they came.
    pub(crate) attributes: Vec<Attribute>,
}

/// A property or relationship of an entity, or of another one.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Attribute {
    /// What it is called.
    pub(crate) name: Box<str>,
    /// One for each data set.
    pub(crate) instances: Vec<Instance>,
}

/// What one data set says of an attribute.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Instance {
    /// What it is.
    #[serde(rename = "type")]
    pub(crate) kind: Kind,
    /// What it says.
    pub(crate) value: Json,
    /// `None`: the default one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) dataset: Option<Box<str>>,
    /// Members that are no attributes, such as `observedAt`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) details: Vec<(Box<str>, Json)>,
    /// Attributes of the attribute.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) attributes: Vec<Attribute>,
    /// When it was made, ms since the epoch.
    #[serde(rename = "created")]
    pub(crate) created_ms: i64,
    /// When it was last changed.
    #[serde(rename = "modified")]
    pub(crate) modified_ms: i64,
}

/// The kinds of attributes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Kind {
    Property,
    GeoProperty,
    Relationship,
    LanguageProperty,
    VocabProperty,
    JsonProperty,
    ListProperty,
    ListRelationship,
}

impl Kind {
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

    /// As in `type`.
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

    /// The member that has the value, and the one that has the value before.
    pub(crate) fn members(self) -> (&'static str, &'static str) {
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

    /// The kind of this name.
    pub(crate) fn named(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|kind| kind.name() == name)
    }
}

impl Entity {
    /// An attribute by its expanded name.
    pub(crate) fn attribute(&self, name: &str) -> Option<&Attribute> {
        find(&self.attributes, name)
    }
}

impl Attribute {
    /// The instance of a data set.
    pub(crate) fn instance(&self, dataset: Option<&str>) -> Option<&Instance> {
        self.instances.iter().find(|instance| instance.dataset.as_deref() == dataset)
    }
}

impl Instance {
    /// A member that is no attribute.
    pub(crate) fn detail(&self, name: &str) -> Option<&Json> {
        self.details.iter().find(|(known, _)| &**known == name).map(|(_, value)| value)
    }

    /// Whether both say the same, whenever that was said.
    pub(crate) fn says_the_same(&self, other: &Self) -> bool {
        (self.kind, &self.dataset, &self.value) == (other.kind, &other.dataset, &other.value)
            && self.details == other.details
            && say_the_same(&self.attributes, &other.attributes)
    }
}

/// An attribute by its expanded name.
pub(crate) fn find<'a>(attributes: &'a [Attribute], name: &str) -> Option<&'a Attribute> {
    attributes.iter().find(|attribute| &*attribute.name == name)
}

fn say_the_same(one: &[Attribute], other: &[Attribute]) -> bool {
    let same = |one: &Attribute, other: &Attribute| {
        one.instances.len() == other.instances.len()
            && one.instances.iter().all(|instance| {
                other.instance(instance.dataset.as_deref()).is_some_and(|other| instance.says_the_same(other))
            })
    };
    one.len() == other.len() && one.iter().all(|one| find(other, &one.name).is_some_and(|other| same(one, other)))
}
