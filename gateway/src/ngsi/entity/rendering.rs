//! Renders entities for responses and notifications.

use std::collections::HashMap;
use std::sync::Arc;

use super::reading::NONE;
use super::{Entity, Instance, Json, Kind, NULL, language};
use crate::base::json::{InvalidInput, push_field, push_string_field};
use crate::base::timestamps;
use crate::ngsi::context::Context;
use crate::ngsi::names::expanded;

/// The representations that NGSI-LD defines.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Format {
    /// Each attribute is an object with an explicit `type`.
    #[default]
    Normalized,
    /// Like the normalized format, without the fields that can be inferred.
    Concise,
    /// Only the values.
    Simplified,
}

impl Format {
    pub(crate) const NAMES: [&'static str; 4] = ["normalized", "concise", "simplified", "keyValues"];

    pub(crate) fn named(name: &str) -> Option<Self> {
        match name {
            "normalized" => Some(Self::Normalized),
            "concise" => Some(Self::Concise),
            "simplified" | "keyValues" => Some(Self::Simplified),
            _ => None,
        }
    }
}

/// Renders entities with the options that a client chose.
#[derive(Clone, Debug)]
pub(crate) struct View<'a> {
    /// Compacts the names in the output.
    pub(crate) context: &'a Context,
    pub(crate) format: Format,
    /// Whether to include `createdAt` and `modifiedAt`.
    pub(crate) system: bool,
    pub(crate) members: &'a Members,
    /// Only instances of these datasets are shown. Empty means all.
    pub(crate) datasets: &'a [Box<str>],
    /// The preferred languages for LanguageProperties.
    pub(crate) language: Option<&'a str>,
    /// Entities to embed in the relationships that point to them, and the maximum depth.
    pub(crate) related: Option<(&'a Related, usize)>,
}

/// The targets of relationships, by URI.
pub(crate) type Related = HashMap<Box<str>, Arc<Entity>>;

/// Which fields of an entity to show.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) enum Members {
    #[default]
    All,
    /// These expanded attributes, plus `id`, `type` and `scope`.
    Attributes(Vec<Box<str>>),
    /// Only these fields: expanded attributes, `id`, `type` or `scope`.
    Pick(Vec<Box<str>>),
    /// All fields but these.
    Omit(Vec<Box<str>>),
}

const OWN: [&str; 3] = ["id", "type", "scope"];

impl Members {
    /// Expands attribute names, and leaves `id`, `type` and `scope` as they are.
    pub(crate) fn names<'n>(
        names: impl IntoIterator<Item = &'n str>,
        context: &Context,
        field: &str,
    ) -> Result<Vec<Box<str>>, InvalidInput> {
        let name = |name: &str| {
            if OWN.contains(&name) {
                return Ok(name.into());
            }
            expanded(context, name, field).map(Box::from)
        };
        let names: Vec<_> = names.into_iter().map(name).collect::<Result<_, _>>()?;
        if names.is_empty() { Err(InvalidInput::new(field, "must not be empty")) } else { Ok(names) }
    }

    /// Whether to show a field: `id`, `type`, `scope` or an expanded attribute.
    fn has(&self, name: &str) -> bool {
        let among = |names: &[Box<str>]| names.iter().any(|known| &**known == name);
        match self {
            Self::All => true,
            Self::Attributes(names) => OWN.contains(&name) || among(names),
            Self::Pick(names) => among(names),
            Self::Omit(names) => !among(names),
        }
    }

    /// Whether the entity has any of the requested fields.
    pub(crate) fn show_any_of(&self, entity: &Entity) -> bool {
        let has_own = self.has("id") || self.has("type") || self.has("scope") && !entity.scopes.is_empty();
        has_own && self.required().is_none() || entity.attributes.iter().any(|attribute| self.has(&attribute.name))
    }

    /// An entity is only listed if it has at least one of these attributes.
    pub(crate) fn required(&self) -> Option<&[Box<str>]> {
        match self {
            Self::Attributes(names) => Some(names),
            Self::Pick(names) if !names.iter().any(|name| OWN.contains(&&**name)) => Some(names),
            _ => None,
        }
    }
}

/// An attribute instance, with the change information that a notification adds.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Shown<'a> {
    /// The current instance, or the last one if it was deleted.
    pub(crate) instance: &'a Instance,
    /// The value before the change.
    pub(crate) previous: Option<&'a Json>,
    pub(crate) deleted_ms: Option<i64>,
}

impl<'a> From<&'a Instance> for Shown<'a> {
    fn from(instance: &'a Instance) -> Self {
        Self { instance, previous: None, deleted_ms: None }
    }
}

/// Builds the text of a JSON object.
#[derive(Debug, Default)]
pub(crate) struct Object {
    text: Vec<u8>,
    members: usize,
}

impl Object {
    /// Adds a field whose value is JSON text.
    pub(crate) fn push(&mut self, name: &str, raw: &str) {
        push_field(name, raw, &mut self.text);
        self.members += 1;
    }

    /// Adds a string field.
    pub(crate) fn push_text(&mut self, name: &str, text: &str) {
        push_string_field(name, text, &mut self.text);
        self.members += 1;
    }

    /// Adds a string, or an array if there are several.
    fn push_texts<T: AsRef<str>>(&mut self, name: &str, texts: &[T]) {
        if let [text] = texts {
            return self.push_text(name, text.as_ref());
        }
        self.push(name, &array(texts.iter().map(|text| Json::text(text.as_ref()).as_str().to_owned())));
    }

    pub(crate) fn finish(self) -> String {
        let text = String::from_utf8(self.text).expect("invariant: the input was UTF-8");
        format!("{{{text}}}")
    }
}

fn array(elements: impl Iterator<Item = String>) -> String {
    format!("[{}]", elements.collect::<Vec<_>>().join(","))
}

impl<'a> View<'a> {
    /// A renderer with default options.
    #[cfg(test)]
    pub(crate) fn new(context: &'a Context) -> Self {
        let (format, system, datasets) = (Format::default(), false, &[][..]);
        Self { context, format, system, members: &Members::All, datasets, language: None, related: None }
    }

    pub(crate) fn entity(&self, entity: &Entity) -> Object {
        let mut object = self.head(entity, None);
        for attribute in &entity.attributes {
            self.add(&attribute.name, attribute.instances.iter().map(Shown::from), &mut object);
        }
        object
    }

    /// Renders `id`, `type`, `scope` and the timestamps of an entity.
    pub(crate) fn head(&self, entity: &Entity, deleted_ms: Option<i64>) -> Object {
        let mut object = Object::default();
        if self.members.has("id") {
            object.push_text("id", &entity.id);
        }
        if self.members.has("type") {
            let types: Vec<_> = entity.types.iter().map(|name| self.context.compact(name)).collect();
            object.push_texts("type", &types);
        }
        if self.members.has("scope") && !entity.scopes.is_empty() && deleted_ms.is_none() {
            object.push_texts("scope", &entity.scopes);
        }
        self.times(entity.created_ms, entity.modified_ms, &mut object);
        if let Some(deleted_ms) = deleted_ms {
            object.push_text("deletedAt", &timestamps::format_ms(deleted_ms));
        }
        object
    }

    /// Adds an attribute to `object`, unless the projection or the dataset filter excludes it.
    pub(crate) fn add<'s>(&self, name: &str, instances: impl Iterator<Item = Shown<'s>>, object: &mut Object) {
        if !self.members.has(name) {
            return;
        }
        let dataset = |shown: &Shown<'s>| shown.instance.dataset.as_deref().unwrap_or(NONE);
        let is_wanted = |shown: &Shown<'s>| {
            self.datasets.is_empty() || self.datasets.iter().any(|wanted| **wanted == *dataset(shown))
        };
        let all: Vec<_> = instances.filter(is_wanted).collect();
        let value = match &all[..] {
            [] => return,
            [one] => self.instance(one),
            _ if self.format == Format::Simplified => {
                let mut by_dataset = Object::default();
                all.iter().for_each(|one| by_dataset.push(dataset(one), &self.instance(one)));
                let mut value = Object::default();
                value.push("dataset", &by_dataset.finish());
                value.finish()
            }
            _ => array(all.iter().map(|one| self.instance(one))),
        };
        object.push(&self.context.compact(name), &value);
    }

    fn instance(&self, shown: &Shown<'_>) -> String {
        let Shown { instance, previous, deleted_ms } = *shown;
        let (kind, is_deleted) = (instance.kind, deleted_ms.is_some());
        let value = match deleted_ms {
            Some(_) if kind == Kind::LanguageProperty && self.format != Format::Simplified => {
                format!("{{\"{NONE}\":\"{NULL}\"}}")
            }
            Some(_) => format!("\"{NULL}\""),
            None => self.value(kind, &instance.value),
        };
        // With a language, a LanguageProperty is shown as a Property.
        let ranges = self.language.filter(|_| kind == Kind::LanguageProperty && !is_deleted);
        let chosen = ranges.and_then(|ranges| language::choose(instance.value.as_str(), ranges));
        let (kind, value) = chosen.as_ref().map_or((kind, value), |(_, text)| (Kind::Property, (*text).to_owned()));
        let (member, before) = kind.members();
        let mut object = Object::default();
        if self.format == Format::Simplified {
            return match kind {
                Kind::LanguageProperty | Kind::VocabProperty | Kind::JsonProperty if !is_deleted => {
                    object.push(member, &value);
                    object.finish()
                }
                Kind::ListRelationship if !is_deleted => instance.value.as_str().to_owned(),
                Kind::Relationship if !is_deleted => self.entities_of(&instance.value).unwrap_or(value),
                _ => value,
            };
        }
        if self.format == Format::Normalized {
            object.push_text("type", kind.name());
        }
        object.push(member, &value);
        if let Some((language, _)) = &chosen {
            object.push_text("lang", language);
        }
        if let Some(previous) = previous {
            let text = ranges.and_then(|ranges| language::choose(previous.as_str(), ranges));
            object.push(before, &text.map_or_else(|| self.value(kind, previous), |(_, text)| text.to_owned()));
        }
        if let Some(dataset) = &instance.dataset {
            object.push_text("datasetId", dataset);
        }
        if !is_deleted {
            if let Some(entities) =
                Some(&instance.value).filter(|_| kind == Kind::Relationship).and_then(|of| self.entities_of(of))
            {
                object.push("entity", &entities);
            }
            self.rest(instance, chosen.is_some(), &mut object);
        }
        self.times(instance.created_ms, instance.modified_ms, &mut object);
        if let Some(deleted_ms) = deleted_ms.filter(|_| self.system) {
            object.push_text("deletedAt", &timestamps::format_ms(deleted_ms));
        }
        // A bare object value could be mistaken for an attribute, so it keeps its wrapper.
        let goes_without_saying = self.format == Format::Concise && object.members == 1 && member == "value";
        if goes_without_saying && (kind == Kind::GeoProperty || !value.starts_with('{')) {
            value
        } else {
            object.finish()
        }
    }

    /// Renders the targets of a relationship, if they are to be embedded and all of them are available.
    fn entities_of(&self, objects: &Json) -> Option<String> {
        let (related, levels) = self.related.filter(|(_, levels)| *levels > 0)?;
        let within =
            View { members: &Members::All, datasets: &[], related: Some((related, levels - 1)), ..self.clone() };
        let objects = objects.texts();
        let found = objects.iter().map(|id| Some(within.entity(related.get(&**id)?).finish()));
        let mut found: Vec<String> = found.collect::<Option<_>>()?;
        Some(if found.len() == 1 { found.remove(0) } else { array(found.into_iter()) })
    }

    /// Adds the details and sub-attributes of an instance.
    fn rest(&self, instance: &Instance, has_language: bool, object: &mut Object) {
        for (name, value) in instance.details.iter().filter(|(name, _)| !has_language || &**name != "lang") {
            if matches!(&**name, "objectType" | "entityTypeSealed") {
                let names = value.texts();
                object.push_texts(name, &names.iter().map(|name| self.context.compact(name)).collect::<Vec<_>>());
            } else {
                object.push(name, value.as_str());
            }
        }
        let within = View { members: &Members::All, datasets: &[], ..self.clone() };
        for attribute in &instance.attributes {
            within.add(&attribute.name, attribute.instances.iter().map(Shown::from), object);
        }
    }

    /// Renders a value, compacting vocabulary names with the client's context.
    fn value(&self, kind: Kind, value: &Json) -> String {
        match kind {
            Kind::VocabProperty => {
                let names: Vec<_> = value.texts();
                let names = names.iter().map(|name| Json::text(&self.context.compact(name)).as_str().to_owned());
                if value.as_str().starts_with('[') { array(names) } else { names.collect() }
            }
            Kind::ListRelationship => {
                array(value.texts().iter().map(|object| format!("{{\"object\":{}}}", Json::text(object).as_str())))
            }
            _ => value.as_str().to_owned(),
        }
    }

    fn times(&self, created_ms: i64, modified_ms: i64, object: &mut Object) {
        if self.system {
            object.push_text("createdAt", &timestamps::format_ms(created_ms));
            object.push_text("modifiedAt", &timestamps::format_ms(modified_ms));
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;
    use crate::base::json::{self, JsonLimits};
    use crate::ngsi::context::tests::context;
    use crate::ngsi::entity::changing::create;
    use crate::ngsi::entity::reading::{Nulls, Reader};

    const BODY: &str = r#"{"id":"urn:a:1","type":["Room","Hall"],"scope":"/A",
        "temperature":{"type":"Property","value":21.50,"unitCode":"CEL","accuracy":{"value":0.5}},
        "location":{"type":"Point","coordinates":[8.0,50.0]},"isIn":{"object":"urn:a:2","objectType":"House"},
        "street":{"languageMap":{"fr":"Rue","nl":"Straat"}},"use":{"vocab":"Room"},"raw":{"json":{"b":1,"a":2}},
        "list":{"valueList":[1,2]},"route":{"objectList":["urn:a:3"]},"address":{"value":{"value":1}},
        "name":[{"value":"a"},{"value":"b","datasetId":"urn:d:1"}]}"#;

    fn shown(view: &View<'_>) -> String {
        let (limits, context) = (JsonLimits::default(), view.context);
        let members = json::JsonFields::parse(BODY.as_bytes(), &limits).unwrap();
        let fragment = Reader::new(context, &limits, Nulls::Refused).fragment(&members).unwrap();
        view.entity(&create(&fragment, 0).unwrap()).finish()
    }

    #[test]
    fn each_representation_has_its_form() {
        let context = context(&[("Room", "https://ex.org/Room")]);
        let head = r#"{"id":"urn:a:1","type":["Room","Hall"],"scope":"/A","#;
        let normalized = r#""temperature":{"type":"Property","value":21.50,"unitCode":"CEL","accuracy":{"type":"Property","value":0.5}},
            "location":{"type":"GeoProperty","value":{"type":"Point","coordinates":[8.0,50.0]}},
            "isIn":{"type":"Relationship","object":"urn:a:2","objectType":"House"},
            "street":{"type":"LanguageProperty","languageMap":{"fr":"Rue","nl":"Straat"}},
            "use":{"type":"VocabProperty","vocab":"Room"},"raw":{"type":"JsonProperty","json":{"b":1,"a":2}},
            "list":{"type":"ListProperty","valueList":[1,2]},
            "route":{"type":"ListRelationship","objectList":[{"object":"urn:a:3"}]},
            "address":{"type":"Property","value":{"value":1}},
            "name":[{"type":"Property","value":"a"},{"type":"Property","value":"b","datasetId":"urn:d:1"}]}"#;
        let concise = r#""temperature":{"value":21.50,"unitCode":"CEL","accuracy":0.5},
            "location":{"type":"Point","coordinates":[8.0,50.0]},"isIn":{"object":"urn:a:2","objectType":"House"},
            "street":{"languageMap":{"fr":"Rue","nl":"Straat"}},"use":{"vocab":"Room"},"raw":{"json":{"b":1,"a":2}},
            "list":{"valueList":[1,2]},"route":{"objectList":[{"object":"urn:a:3"}]},"address":{"value":{"value":1}},
            "name":["a",{"value":"b","datasetId":"urn:d:1"}]}"#;
        let simplified = r#""temperature":21.50,"location":{"type":"Point","coordinates":[8.0,50.0]},"isIn":"urn:a:2",
            "street":{"languageMap":{"fr":"Rue","nl":"Straat"}},"use":{"vocab":"Room"},"raw":{"json":{"b":1,"a":2}},
            "list":[1,2],"route":["urn:a:3"],"address":{"value":1},"name":{"dataset":{"@none":"a","urn:d:1":"b"}}}"#;
        for (format, rest) in
            [(Format::Normalized, normalized), (Format::Concise, concise), (Format::Simplified, simplified)]
        {
            let wanted = Json::new(&format!("{head}{rest}"));
            assert_eq!(shown(&View { format, ..View::new(&context) }), wanted.as_str(), "{format:?}");
        }
    }

    #[test]
    fn members_data_sets_and_languages_are_chosen() {
        let context = Context::default();
        let view = View { format: Format::Simplified, ..View::new(&context) };
        let members = |names: &[&str]| Members::names(names.iter().copied(), &context, "pick").unwrap();
        let pick = Members::Pick(members(&["id", "name"]));
        let datasets = [Box::from("urn:d:1")];
        assert_eq!(
            shown(&View { members: &pick, datasets: &datasets, ..view.clone() }),
            r#"{"id":"urn:a:1","name":"b"}"#
        );
        let street = Members::Attributes(members(&["street"]));
        for (language, text) in [("nl", "Straat"), ("fr-FR,nl;q=0.5", "Rue"), ("de", "Rue")] {
            let shown = shown(&View { members: &street, language: Some(language), ..view.clone() });
            assert_eq!(shown, format!(r#"{{"id":"urn:a:1","type":["Room","Hall"],"scope":"/A","street":"{text}"}}"#));
        }
    }
}
