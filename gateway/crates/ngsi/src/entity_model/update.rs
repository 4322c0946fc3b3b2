//! Applies requests to entities, and computes the difference between two versions.

use std::borrow::Cow;
use std::collections::BTreeMap;

use tidegate_base::json::{InvalidInput, string, write_field};

use super::json::fields;
use super::parse::{EntityFragment, NewAttribute, NewInstance};
use super::{Attribute, AttributeInstance, AttributeKind, Entity, NULL, RawJson};
use crate::names::is_uri;
use crate::query::geo_query;

/// How to treat attributes that already exist.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum OverwriteMode {
    /// Keep the existing attribute.
    Keep,
    /// Replace it with the new one.
    Replace,
    /// Merge the new one into it recursively.
    Merge,
}

/// The per-attribute results of an update.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct UpdateResult {
    /// The attributes that were applied.
    pub(crate) updated: Vec<Box<str>>,
    /// The attributes that were skipped, each with the reason.
    pub(crate) not_updated: Vec<(Box<str>, &'static str)>,
}

/// How an attribute differs between two versions of an entity.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum AttributeChange {
    Created,
    /// An instance was added or has different content.
    Updated,
    /// The attribute, or one of its instances, was deleted.
    Deleted,
}

/// Creates an entity from a fragment.
///
/// # Errors
/// If the id, the type or an attribute's value is missing.
pub(crate) fn create_entity(fragment: &EntityFragment, now_ms: i64) -> Result<Entity, InvalidInput> {
    let id = fragment.id.clone().ok_or_else(|| InvalidInput::new("id", "is missing"))?;
    if fragment.types.is_empty() {
        return Err(InvalidInput::new("type", "is missing"));
    }
    let attributes = fragment.attributes.iter().filter_map(|attribute| attribute.create(now_ms).transpose());
    Ok(Entity {
        id,
        types: fragment.types.clone(),
        scopes: fragment.scopes.clone().unwrap_or_default(),
        created_ms: now_ms,
        modified_ms: now_ms,
        attributes: attributes.collect::<Result<_, _>>()?,
    })
}

impl Entity {
    /// Adds attributes, types and scopes. An instance whose content is unchanged keeps its modification time.
    ///
    /// # Errors
    /// If a new attribute has no value.
    pub(crate) fn apply_fragment(
        &mut self,
        fragment: &EntityFragment,
        mode: OverwriteMode,
        now_ms: i64,
    ) -> Result<UpdateResult, InvalidInput> {
        let mut outcome = UpdateResult::default();
        for attribute in &fragment.attributes {
            if put_attribute(&mut self.attributes, attribute, mode, now_ms)? {
                outcome.updated.push(attribute.name.clone());
            } else {
                outcome
                    .not_updated
                    .push((attribute.name.clone(), "the attribute already exists and was not overwritten"));
            }
        }
        for name in &fragment.types {
            if !self.types.contains(name) {
                self.types.push(name.clone());
            }
        }
        match &fragment.scopes {
            Some(scopes) if mode != OverwriteMode::Keep => self.scopes.clone_from(scopes),
            Some(scopes) => {
                let missing: Vec<_> = scopes.iter().filter(|scope| !self.scopes.contains(scope)).cloned().collect();
                self.scopes.extend(missing);
            }
            None => {}
        }
        Ok(outcome)
    }

    /// Updates the given fields of one attribute instance and keeps the others. Returns false if there is no such
    /// instance.
    pub(crate) fn patch_instance(&mut self, name: &str, new: &NewInstance, now_ms: i64) -> Result<bool, InvalidInput> {
        let Some(attribute) = self.attributes.iter_mut().find(|attribute| &*attribute.name == name) else {
            return Ok(false);
        };
        let Some(index) = attribute.instances.iter().position(|instance| instance.dataset == new.dataset) else {
            return Ok(false);
        };
        if new.is_deleted {
            attribute.instances.remove(index);
            self.attributes.retain(|attribute| !attribute.instances.is_empty());
        } else {
            let old = &mut attribute.instances[index];
            if let Some(kind) =
                new.kind.filter(|kind| *kind != old.kind && (new.is_typed || !have_same_value_field(old.kind, *kind)))
            {
                return Err(InvalidInput::new(
                    "type",
                    format!("is {} and cannot become {}", old.kind.name(), kind.name()),
                ));
            }
            merge_instance(old, new, false, now_ms)?;
        }
        Ok(true)
    }

    /// Deletes an attribute, or one instance of it. Returns false if there was nothing to delete.
    pub(crate) fn delete_attribute(&mut self, name: &str, dataset: Option<&str>, delete_all: bool) -> bool {
        let Some(attribute) = self.attributes.iter_mut().find(|attribute| &*attribute.name == name) else {
            return false;
        };
        let before = attribute.instances.len();
        attribute.instances.retain(|instance| !delete_all && instance.dataset.as_deref() != dataset);
        let is_deleted = attribute.instances.len() < before;
        self.attributes.retain(|attribute| !attribute.instances.is_empty());
        is_deleted
    }
}

/// Inserts or updates an attribute. Returns false if an existing instance was kept instead of overwritten.
fn put_attribute(
    attributes: &mut Vec<Attribute>,
    new: &NewAttribute,
    mode: OverwriteMode,
    now_ms: i64,
) -> Result<bool, InvalidInput> {
    let Some(index) = attributes.iter().position(|attribute| attribute.name == new.name) else {
        attributes.extend(new.create(now_ms)?);
        return Ok(true);
    };
    let instances = &mut attributes[index].instances;
    let mut all_applied = true;
    for new in &new.instances {
        match instances.iter_mut().find(|instance| instance.dataset == new.dataset) {
            _ if new.is_deleted => instances.retain(|instance| instance.dataset != new.dataset),
            None => instances.push(new.create("value", now_ms)?),
            Some(_) if mode == OverwriteMode::Keep => all_applied = false,
            Some(old) if mode == OverwriteMode::Merge => merge_instance(old, new, true, now_ms)?,
            Some(old) => {
                let new = new.create("value", now_ms)?;
                if !old.has_same_content(&new) {
                    *old = AttributeInstance { created_ms: old.created_ms, ..new };
                }
            }
        }
    }
    attributes.retain(|attribute| !attribute.instances.is_empty());
    Ok(all_applied)
}

/// Applies the fields of `new` to `old`. With `deep`, values and sub-attributes are merged recursively.
fn merge_instance(old: &mut AttributeInstance, new: &NewInstance, deep: bool, now_ms: i64) -> Result<(), InvalidInput> {
    let before = old.clone();
    if let Some(value) = &new.value {
        let kind = new
            .kind
            .filter(|kind| *kind != AttributeKind::Property || !is_valid_for_kind(old.kind, value))
            .unwrap_or(old.kind);
        let kind = if is_valid_for_kind(kind, value) { kind } else { AttributeKind::Property };
        old.value = if deep && kind == old.kind { merge_patch(&old.value, value) } else { value.clone() };
        old.kind = kind;
    }
    for (name, value) in &new.details {
        old.details.retain(|(detail_name, _)| detail_name != name);
        old.details.extend(value.clone().map(|value| (name.clone(), value)));
    }
    let mode = if deep { OverwriteMode::Merge } else { OverwriteMode::Replace };
    for attribute in &new.attributes {
        put_attribute(&mut old.attributes, attribute, mode, now_ms)?;
    }
    if !old.has_same_content(&before) {
        old.modified_ms = now_ms;
    }
    Ok(())
}

/// Whether both kinds store their value in the same JSON field.
fn have_same_value_field(a: AttributeKind, b: AttributeKind) -> bool {
    a.value_fields() == b.value_fields()
}

/// Whether `value` is a valid value for an attribute of this kind.
fn is_valid_for_kind(kind: AttributeKind, value: &RawJson) -> bool {
    match kind {
        AttributeKind::Property => true,
        AttributeKind::Relationship => value.strings().iter().all(|text| is_uri(text)) && !value.strings().is_empty(),
        AttributeKind::VocabProperty => !value.strings().is_empty(),
        AttributeKind::GeoProperty => geo_query::parse(&value.to_value()).is_ok(),
        AttributeKind::LanguageProperty | AttributeKind::JsonProperty => value.as_str().starts_with('{'),
        AttributeKind::ListProperty | AttributeKind::ListRelationship => value.as_str().starts_with('['),
    }
}

/// JSON Merge Patch (RFC 7396), with [`NULL`] instead of null.
fn merge_patch(old: &RawJson, new: &RawJson) -> RawJson {
    if !new.as_str().starts_with('{') || !old.as_str().starts_with('{') && !new.as_str().contains(NULL) {
        return new.clone();
    }
    RawJson::new(&merge_patch_text(old.as_str(), new.as_str()))
}

/// Works on text, so that numbers keep their digits.
fn merge_patch_text<'a>(old: &str, new: &'a str) -> Cow<'a, str> {
    if !new.starts_with('{') {
        return new.into();
    }
    let mut merged: BTreeMap<_, _> = fields(old).into_iter().map(|(name, value)| (name, Cow::from(value))).collect();
    for (name, value) in fields(new) {
        let old = merged.remove(&name).unwrap_or_default();
        if !string(value, "").is_ok_and(|text| text == NULL) {
            merged.insert(name, merge_patch_text(&old, value));
        }
    }
    let mut object = Vec::new();
    merged.iter().for_each(|(name, value)| write_field(name, value, &mut object));
    format!("{{{}}}", String::from_utf8_lossy(&object)).into()
}

/// Lists the changed attributes. An attribute appears twice if one instance was deleted and another was updated.
pub(crate) fn diff_attributes<'a>(
    before: Option<&'a Entity>,
    after: Option<&'a Entity>,
) -> Vec<(&'a str, AttributeChange)> {
    let attributes = |entity: Option<&'a Entity>| entity.map_or(&[][..], |entity| &entity.attributes);
    let mut changes = Vec::new();
    for attribute in attributes(after) {
        let Some(old) = before.and_then(|before| before.attribute(&attribute.name)) else {
            changes.push((&*attribute.name, AttributeChange::Created));
            continue;
        };
        let has_instance =
            |attribute: &Attribute, dataset: &Option<Box<str>>| attribute.instance(dataset.as_deref()).is_some();
        if old.instances.iter().any(|instance| !has_instance(attribute, &instance.dataset)) {
            changes.push((&attribute.name, AttributeChange::Deleted));
        }
        let is_new = |instance: &AttributeInstance| {
            old.instance(instance.dataset.as_deref()).is_none_or(|old| !old.has_same_content(instance))
        };
        if attribute.instances.iter().any(is_new) {
            changes.push((&attribute.name, AttributeChange::Updated));
        }
    }
    let deleted =
        attributes(before).iter().filter(|old| after.is_none_or(|after| after.attribute(&old.name).is_none()));
    changes.extend(deleted.map(|attribute| (&*attribute.name, AttributeChange::Deleted)));
    changes
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use serde_json::{Value, json};
    use tidegate_base::json::{JsonFields, JsonLimits};

    use super::*;
    use crate::context::JsonLdContext;
    use crate::entity_model::parse::{EntityParser, NullPolicy};
    use crate::entity_model::render::{EntityFormat, EntityRenderer};

    fn fragment(attributes: &str, nulls: NullPolicy) -> EntityFragment {
        let (context, limits) = (JsonLdContext::default(), JsonLimits::default());
        let body = format!(r#"{{"id":"urn:a:1","type":"A"{attributes}}}"#);
        let fields = JsonFields::parse(body.as_bytes(), &limits).unwrap();
        EntityParser::new(&context, &limits, nulls).parse_fragment(&fields).unwrap()
    }

    fn entity(attributes: &str) -> Entity {
        create_entity(&fragment(attributes, NullPolicy::Reject), 1).unwrap()
    }

    fn render(entity: &Entity) -> Value {
        let context = JsonLdContext::default();
        let renderer = EntityRenderer { format: EntityFormat::Concise, ..EntityRenderer::new(&context) };
        let mut rendered: Value = serde_json::from_str(&renderer.entity(entity).finish()).unwrap();
        rendered.as_object_mut().unwrap().retain(|name, _| name != "id" && name != "type");
        rendered
    }

    fn apply_and_render(mode: OverwriteMode, old: &str, new: &str) -> Value {
        let mut entity = entity(old);
        let nulls = if mode == OverwriteMode::Merge { NullPolicy::Anywhere } else { NullPolicy::WholeAttributes };
        entity.apply_fragment(&fragment(new, nulls), mode, 2).unwrap();
        render(&entity)
    }

    // GS CIM 009 V1.9.1, 5.5.8 and 5.5.12.
    #[test]
    fn attributes_are_replaced_or_merged() {
        let old = r#","t":{"value":25,"unitCode":"CEL"},"a":{"street":"x","country":"y"}"#;
        let new = r#","t":{"value":100},"a":{"street":"z","country":"urn:ngsi-ld:null"}"#;
        let merged = serde_json::json!({"t": {"value": 100, "unitCode": "CEL"}, "a": {"value": {"street": "z"}}});
        assert_eq!(apply_and_render(OverwriteMode::Merge, old, new), merged);
        let replaced = apply_and_render(OverwriteMode::Replace, old, r#","t":{"value":100},"b":1"#);
        assert_eq!(replaced, serde_json::json!({"t": 100, "a": {"value": {"street": "x", "country": "y"}}, "b": 1}));
        assert_eq!(
            apply_and_render(OverwriteMode::Keep, r#","t":1"#, r#","t":2,"b":1"#),
            serde_json::json!({"t": 1, "b": 1})
        );
        for mode in [OverwriteMode::Replace, OverwriteMode::Merge] {
            let deleted =
                apply_and_render(mode, r#","t":1,"b":2"#, r#","t":"urn:ngsi-ld:null","c":"urn:ngsi-ld:null""#);
            assert_eq!(deleted, serde_json::json!({"b": 2}));
        }
    }

    #[test]
    fn plain_value_keeps_the_attribute_kind() {
        let mut entity = entity(r#","r":{"object":"urn:a:2"},"l":{"languageMap":{"en":"a","fr":"b"}}"#);
        let new = fragment(r#","r":"urn:a:3","l":{"languageMap":{"en":"c"}}"#, NullPolicy::Anywhere);
        entity.apply_fragment(&new, OverwriteMode::Merge, 2).unwrap();
        let expected = serde_json::json!({"r": {"object": "urn:a:3"}, "l": {"languageMap": {"en": "c", "fr": "b"}}});
        assert_eq!(render(&entity), expected);
    }

    #[test]
    fn diff_lists_changes_by_attribute() {
        let old = entity(r#","same":1,"other":1,"gone":1,"many":[{"value":1},{"value":2,"datasetId":"urn:d:1"}]"#);
        let mut new = entity(r#","same":1.0,"other":{"value":1,"unitCode":"X"},"new":1,"many":{"value":1}"#);
        new.modified_ms = 9;
        let mut changes: Vec<_> = diff_attributes(Some(&old), Some(&new))
            .into_iter()
            .map(|(name, change)| (name.rsplit('/').next().unwrap().to_owned(), change))
            .collect();
        changes.sort_by(|a, b| a.0.cmp(&b.0));
        let expected = [
            ("gone", AttributeChange::Deleted),
            ("many", AttributeChange::Deleted),
            ("new", AttributeChange::Created),
            ("other", AttributeChange::Updated),
        ];
        assert_eq!(changes, expected.map(|(name, change)| (name.to_owned(), change)));
        assert_eq!(diff_attributes(None, Some(&old)).len(), 4);
    }

    #[test]
    fn instances_are_deleted_one_by_one_or_together() {
        let old = entity(r#","a":[{"value":1},{"value":2,"datasetId":"urn:d:1"}]"#);
        let name = old.attributes[0].name.clone();
        for (dataset, delete_all, remaining) in [(None, false, 1), (Some("urn:d:1"), false, 1), (None, true, 0)] {
            let mut entity = old.clone();
            assert!(entity.delete_attribute(&name, dataset, delete_all));
            assert_eq!(entity.attribute(&name).map_or(0, |attribute| attribute.instances.len()), remaining);
        }
        assert!(!old.clone().delete_attribute(&name, Some("urn:d:2"), false));
    }

    #[test]
    fn invalid_entities_are_refused_with_the_cause() {
        let (context, limits) = (JsonLdContext::default(), JsonLimits::default());
        let parser = EntityParser::new(&context, &limits, NullPolicy::Reject);
        for (body, cause) in [
            (json!({"type": "Room"}), "id: is missing"),
            (json!({"id": "Room1", "type": "Room"}), "id: must be a URI"),
            (json!({"id": "urn:a:1"}), "type: is missing"),
            (json!({"id": "urn:a:1", "type": "Room", "my attr": 1}), "my attr: must begin with a letter"),
            (json!({"id": "urn:a:1", "type": "Room", "a": {"type": "Property"}}), "a.value: is missing"),
            (
                json!({"id": "urn:a:1", "type": "Room", "a": {"value": 2, "observedAt": "2026-05-14T07:00:00+05:00"}}),
                "in UTC",
            ),
            (json!({"id": "urn:a:1", "type": "Room", "a": null}), "a: must not be null"),
            (json!({"id": "urn:a:1", "type": "Room", "location": 5}), "location: must be a GeoJSON"),
        ] {
            let text = body.to_string();
            let fields = JsonFields::parse(text.as_bytes(), &limits).unwrap();
            let error = parser.parse_fragment(&fields).and_then(|fragment| create_entity(&fragment, 1)).err().unwrap();
            assert!(!error.is_unreadable && error.to_string().contains(cause), "{body}: {error}");
        }
    }
}
