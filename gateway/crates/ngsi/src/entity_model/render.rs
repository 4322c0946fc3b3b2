//! Renders entities for responses and notifications.

use std::collections::HashMap;
use std::sync::Arc;

use tidegate_base::json::{InvalidInput, write_field, write_string_field};
use tidegate_base::time::timestamps;

use super::parse::NONE;
use super::{AttributeInstance, AttributeKind, Entity, NULL, RawJson, language};
use crate::context::JsonLdContext;
use crate::names::expand_name;

/// The representations that NGSI-LD defines.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum EntityFormat {
    /// Each attribute is an object with an explicit `type`.
    #[default]
    Normalized,
    /// Like the normalized format, without the fields that can be inferred.
    Concise,
    /// Only the values.
    Simplified,
}

impl EntityFormat {
    pub(crate) const NAMES: [&'static str; 4] = ["normalized", "concise", "simplified", "keyValues"];

    pub(crate) fn from_name(name: &str) -> Option<Self> {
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
pub(crate) struct EntityRenderer<'a> {
    /// Compacts the names in the output.
    pub(crate) context: &'a JsonLdContext,
    pub(crate) format: EntityFormat,
    /// Whether to include `createdAt` and `modifiedAt`.
    pub(crate) with_system_times: bool,
    pub(crate) projection: &'a Projection,
    /// Only instances of these datasets are shown. Empty means all.
    pub(crate) datasets: &'a [Box<str>],
    /// The preferred languages for LanguageProperties.
    pub(crate) language: Option<&'a str>,
    /// Entities to embed in the relationships that point to them, and the maximum depth.
    pub(crate) related: Option<(&'a RelatedEntities, usize)>,
}

/// The targets of relationships, by URI.
pub(crate) type RelatedEntities = HashMap<Box<str>, Arc<Entity>>;

/// Which fields of an entity to show.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) enum Projection {
    #[default]
    All,
    /// These expanded attributes, plus `id`, `type` and `scope`.
    Attributes(Vec<Box<str>>),
    /// Only these fields: expanded attributes, `id`, `type` or `scope`.
    Pick(Vec<Box<str>>),
    /// All fields but these.
    Omit(Vec<Box<str>>),
}

const CORE_FIELDS: [&str; 3] = ["id", "type", "scope"];

impl Projection {
    /// Expands attribute names, and leaves `id`, `type` and `scope` as they are.
    pub(crate) fn expand_names<'n>(
        names: impl IntoIterator<Item = &'n str>,
        context: &JsonLdContext,
        field: &str,
    ) -> Result<Vec<Box<str>>, InvalidInput> {
        let name = |name: &str| {
            if CORE_FIELDS.contains(&name) {
                return Ok(name.into());
            }
            expand_name(context, name, field).map(Box::from)
        };
        let names: Vec<_> = names.into_iter().map(name).collect::<Result<_, _>>()?;
        if names.is_empty() { Err(InvalidInput::new(field, "must not be empty")) } else { Ok(names) }
    }

    /// Whether to show a field: `id`, `type`, `scope` or an expanded attribute.
    fn includes(&self, name: &str) -> bool {
        let is_listed = |names: &[Box<str>]| names.iter().any(|listed| &**listed == name);
        match self {
            Self::All => true,
            Self::Attributes(names) => CORE_FIELDS.contains(&name) || is_listed(names),
            Self::Pick(names) => is_listed(names),
            Self::Omit(names) => !is_listed(names),
        }
    }

    /// Whether the entity has any of the requested fields.
    pub(crate) fn shows_any_of(&self, entity: &Entity) -> bool {
        let has_core_field =
            self.includes("id") || self.includes("type") || self.includes("scope") && !entity.scopes.is_empty();
        has_core_field && self.required_attributes().is_none()
            || entity.attributes.iter().any(|attribute| self.includes(&attribute.name))
    }

    /// An entity is only listed if it has at least one of these attributes.
    pub(crate) fn required_attributes(&self) -> Option<&[Box<str>]> {
        match self {
            Self::Attributes(names) => Some(names),
            Self::Pick(names) if !names.iter().any(|name| CORE_FIELDS.contains(&&**name)) => Some(names),
            _ => None,
        }
    }
}

/// An attribute instance, with the change information that a notification adds.
#[derive(Clone, Copy, Debug)]
pub(crate) struct InstanceView<'a> {
    /// The current instance, or the last one if it was deleted.
    pub(crate) instance: &'a AttributeInstance,
    /// The value before the change.
    pub(crate) previous: Option<&'a RawJson>,
    pub(crate) deleted_ms: Option<i64>,
}

impl<'a> From<&'a AttributeInstance> for InstanceView<'a> {
    fn from(instance: &'a AttributeInstance) -> Self {
        Self { instance, previous: None, deleted_ms: None }
    }
}

/// Builds the text of a JSON object.
#[derive(Debug, Default)]
pub(crate) struct ObjectBuilder {
    text: Vec<u8>,
    field_count: usize,
}

impl ObjectBuilder {
    /// Adds a field whose value is JSON text.
    pub(crate) fn push(&mut self, name: &str, raw: &str) {
        write_field(name, raw, &mut self.text);
        self.field_count += 1;
    }

    /// Adds a string field.
    pub(crate) fn push_text(&mut self, name: &str, text: &str) {
        write_string_field(name, text, &mut self.text);
        self.field_count += 1;
    }

    /// Adds a string, or an array if there are several.
    fn push_texts<T: AsRef<str>>(&mut self, name: &str, texts: &[T]) {
        if let [text] = texts {
            return self.push_text(name, text.as_ref());
        }
        self.push(name, &json_array(texts.iter().map(|text| RawJson::text(text.as_ref()).as_str().to_owned())));
    }

    pub(crate) fn finish(self) -> String {
        let text = String::from_utf8(self.text).expect("invariant: the input was UTF-8");
        format!("{{{text}}}")
    }
}

fn json_array(elements: impl Iterator<Item = String>) -> String {
    format!("[{}]", elements.collect::<Vec<_>>().join(","))
}

impl<'a> EntityRenderer<'a> {
    /// A renderer with default options.
    #[cfg(test)]
    pub(crate) fn new(context: &'a JsonLdContext) -> Self {
        let format = EntityFormat::default();
        let with_system_times = false;
        let datasets = &[][..];
        Self {
            context,
            format,
            with_system_times,
            projection: &Projection::All,
            datasets,
            language: None,
            related: None,
        }
    }

    pub(crate) fn entity(&self, entity: &Entity) -> ObjectBuilder {
        let mut object = self.render_header(entity, None);
        for attribute in &entity.attributes {
            self.push_attribute(&attribute.name, attribute.instances.iter().map(InstanceView::from), &mut object);
        }
        object
    }

    /// Renders `id`, `type`, `scope` and the timestamps of an entity.
    pub(crate) fn render_header(&self, entity: &Entity, deleted_ms: Option<i64>) -> ObjectBuilder {
        let mut object = ObjectBuilder::default();
        if self.projection.includes("id") {
            object.push_text("id", &entity.id);
        }
        if self.projection.includes("type") {
            let types: Vec<_> = entity.types.iter().map(|name| self.context.compact(name)).collect();
            object.push_texts("type", &types);
        }
        if self.projection.includes("scope") && !entity.scopes.is_empty() && deleted_ms.is_none() {
            object.push_texts("scope", &entity.scopes);
        }
        self.push_system_times(entity.created_ms, entity.modified_ms, &mut object);
        if let Some(deleted_ms) = deleted_ms {
            object.push_text("deletedAt", &timestamps::format_ms(deleted_ms));
        }
        object
    }

    /// Adds an attribute to `object`, unless the projection or the dataset filter excludes it.
    pub(crate) fn push_attribute<'s>(
        &self,
        name: &str,
        instances: impl Iterator<Item = InstanceView<'s>>,
        object: &mut ObjectBuilder,
    ) {
        if !self.projection.includes(name) {
            return;
        }
        let dataset = |view: &InstanceView<'s>| view.instance.dataset.as_deref().unwrap_or(NONE);
        let is_selected = |view: &InstanceView<'s>| {
            self.datasets.is_empty() || self.datasets.iter().any(|selected| **selected == *dataset(view))
        };
        let views: Vec<_> = instances.filter(is_selected).collect();
        let value = match &views[..] {
            [] => return,
            [view] => self.render_instance(view),
            _ if self.format == EntityFormat::Simplified => {
                let mut by_dataset = ObjectBuilder::default();
                views.iter().for_each(|view| by_dataset.push(dataset(view), &self.render_instance(view)));
                let mut value = ObjectBuilder::default();
                value.push("dataset", &by_dataset.finish());
                value.finish()
            }
            _ => json_array(views.iter().map(|view| self.render_instance(view))),
        };
        object.push(&self.context.compact(name), &value);
    }

    fn render_instance(&self, view: &InstanceView<'_>) -> String {
        let InstanceView { instance, previous, deleted_ms } = *view;
        let (kind, is_deleted) = (instance.kind, deleted_ms.is_some());
        let value = match deleted_ms {
            Some(_) if kind == AttributeKind::LanguageProperty && self.format != EntityFormat::Simplified => {
                format!("{{\"{NONE}\":\"{NULL}\"}}")
            }
            Some(_) => format!("\"{NULL}\""),
            None => self.value(kind, &instance.value),
        };
        // With a language, a LanguageProperty is shown as a Property.
        let ranges = self.language.filter(|_| kind == AttributeKind::LanguageProperty && !is_deleted);
        let chosen = ranges.and_then(|ranges| language::choose_language(instance.value.as_str(), ranges));
        let (kind, value) =
            chosen.as_ref().map_or((kind, value), |(_, text)| (AttributeKind::Property, (*text).to_owned()));
        let (value_field, previous_field) = kind.value_fields();
        let mut object = ObjectBuilder::default();
        if self.format == EntityFormat::Simplified {
            return match kind {
                AttributeKind::LanguageProperty | AttributeKind::VocabProperty | AttributeKind::JsonProperty
                    if !is_deleted =>
                {
                    object.push(value_field, &value);
                    object.finish()
                }
                AttributeKind::ListRelationship if !is_deleted => instance.value.as_str().to_owned(),
                AttributeKind::Relationship if !is_deleted => self.render_related(&instance.value).unwrap_or(value),
                _ => value,
            };
        }
        if self.format == EntityFormat::Normalized {
            object.push_text("type", kind.name());
        }
        object.push(value_field, &value);
        if let Some((language, _)) = &chosen {
            object.push_text("lang", language);
        }
        if let Some(previous) = previous {
            let text = ranges.and_then(|ranges| language::choose_language(previous.as_str(), ranges));
            object.push(previous_field, &text.map_or_else(|| self.value(kind, previous), |(_, text)| text.to_owned()));
        }
        if let Some(dataset) = &instance.dataset {
            object.push_text("datasetId", dataset);
        }
        if !is_deleted {
            if kind == AttributeKind::Relationship
                && let Some(entities) = self.render_related(&instance.value)
            {
                object.push("entity", &entities);
            }
            self.push_metadata(instance, chosen.is_some(), &mut object);
        }
        self.push_system_times(instance.created_ms, instance.modified_ms, &mut object);
        if let Some(deleted_ms) = deleted_ms.filter(|_| self.with_system_times) {
            object.push_text("deletedAt", &timestamps::format_ms(deleted_ms));
        }
        // A bare object value could be mistaken for an attribute, so it keeps its wrapper.
        let has_only_value = self.format == EntityFormat::Concise && object.field_count == 1 && value_field == "value";
        if has_only_value && (kind == AttributeKind::GeoProperty || !value.starts_with('{')) {
            value
        } else {
            object.finish()
        }
    }

    /// Renders the targets of a relationship, if they are to be embedded and all of them are available.
    fn render_related(&self, objects: &RawJson) -> Option<String> {
        let (related, levels) = self.related.filter(|(_, levels)| *levels > 0)?;
        let nested = EntityRenderer {
            projection: &Projection::All,
            datasets: &[],
            related: Some((related, levels - 1)),
            ..self.clone()
        };
        let objects = objects.strings();
        let rendered = objects.iter().map(|id| Some(nested.entity(related.get(&**id)?).finish()));
        let mut rendered: Vec<String> = rendered.collect::<Option<_>>()?;
        Some(if rendered.len() == 1 { rendered.remove(0) } else { json_array(rendered.into_iter()) })
    }

    /// Adds the details and sub-attributes of an instance.
    fn push_metadata(&self, instance: &AttributeInstance, has_language: bool, object: &mut ObjectBuilder) {
        for (name, value) in instance.details.iter().filter(|(name, _)| !has_language || &**name != "lang") {
            if matches!(&**name, "objectType" | "entityTypeSealed") {
                let names = value.strings();
                object.push_texts(name, &names.iter().map(|name| self.context.compact(name)).collect::<Vec<_>>());
            } else {
                object.push(name, value.as_str());
            }
        }
        let nested = EntityRenderer { projection: &Projection::All, datasets: &[], ..self.clone() };
        for attribute in &instance.attributes {
            nested.push_attribute(&attribute.name, attribute.instances.iter().map(InstanceView::from), object);
        }
    }

    /// Renders a value, compacting vocabulary names with the client's context.
    fn value(&self, kind: AttributeKind, value: &RawJson) -> String {
        match kind {
            AttributeKind::VocabProperty => {
                let names: Vec<_> = value.strings();
                let names = names.iter().map(|name| RawJson::text(&self.context.compact(name)).as_str().to_owned());
                if value.as_str().starts_with('[') { json_array(names) } else { names.collect() }
            }
            AttributeKind::ListRelationship => json_array(
                value.strings().iter().map(|object| format!("{{\"object\":{}}}", RawJson::text(object).as_str())),
            ),
            _ => value.as_str().to_owned(),
        }
    }

    fn push_system_times(&self, created_ms: i64, modified_ms: i64, object: &mut ObjectBuilder) {
        if self.with_system_times {
            object.push_text("createdAt", &timestamps::format_ms(created_ms));
            object.push_text("modifiedAt", &timestamps::format_ms(modified_ms));
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use tidegate_base::json;
    use tidegate_base::json::JsonLimits;

    use super::*;
    use crate::context::tests::context;
    use crate::entity_model::parse::{EntityParser, NullPolicy};
    use crate::entity_model::update::create_entity;

    const BODY: &str = r#"{"id":"urn:a:1","type":["Room","Hall"],"scope":"/A",
        "temperature":{"type":"Property","value":21.50,"unitCode":"CEL","accuracy":{"value":0.5}},
        "location":{"type":"Point","coordinates":[8.0,50.0]},"isIn":{"object":"urn:a:2","objectType":"House"},
        "street":{"languageMap":{"fr":"Rue","nl":"Straat"}},"use":{"vocab":"Room"},"raw":{"json":{"b":1,"a":2}},
        "list":{"valueList":[1,2]},"route":{"objectList":["urn:a:3"]},"address":{"value":{"value":1}},
        "name":[{"value":"a"},{"value":"b","datasetId":"urn:d:1"}]}"#;

    fn render(renderer: &EntityRenderer<'_>) -> String {
        let (limits, context) = (JsonLimits::default(), renderer.context);
        let fields = json::JsonFields::parse(BODY.as_bytes(), &limits).unwrap();
        let fragment = EntityParser::new(context, &limits, NullPolicy::Reject).parse_fragment(&fields).unwrap();
        renderer.entity(&create_entity(&fragment, 0).unwrap()).finish()
    }

    #[test]
    fn renders_each_format() {
        let context = context(&[("Room", "https://ex.org/Room")]);
        let prefix = r#"{"id":"urn:a:1","type":["Room","Hall"],"scope":"/A","#;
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
        for (format, rest) in [
            (EntityFormat::Normalized, normalized),
            (EntityFormat::Concise, concise),
            (EntityFormat::Simplified, simplified),
        ] {
            let expected = RawJson::new(&format!("{prefix}{rest}"));
            assert_eq!(
                render(&EntityRenderer { format, ..EntityRenderer::new(&context) }),
                expected.as_str(),
                "{format:?}"
            );
        }
    }

    #[test]
    fn selects_fields_datasets_and_languages() {
        let context = JsonLdContext::default();
        let renderer = EntityRenderer { format: EntityFormat::Simplified, ..EntityRenderer::new(&context) };
        let expand = |names: &[&str]| Projection::expand_names(names.iter().copied(), &context, "pick").unwrap();
        let pick = Projection::Pick(expand(&["id", "name"]));
        let datasets = [Box::from("urn:d:1")];
        assert_eq!(
            render(&EntityRenderer { projection: &pick, datasets: &datasets, ..renderer.clone() }),
            r#"{"id":"urn:a:1","name":"b"}"#
        );
        let street = Projection::Attributes(expand(&["street"]));
        for (language, text) in [("nl", "Straat"), ("fr-FR,nl;q=0.5", "Rue"), ("de", "Rue")] {
            let rendered =
                render(&EntityRenderer { projection: &street, language: Some(language), ..renderer.clone() });
            assert_eq!(
                rendered,
                format!(r#"{{"id":"urn:a:1","type":["Room","Hall"],"scope":"/A","street":"{text}"}}"#)
            );
        }
    }
}
