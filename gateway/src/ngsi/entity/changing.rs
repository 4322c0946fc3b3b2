//! Applies requests to entities, and computes the difference between two versions.

use std::borrow::Cow;
use std::collections::BTreeMap;

use super::json::fields;
use super::reading::{Fragment, NewAttribute, NewInstance};
use super::{Attribute, Entity, Instance, Json, Kind, NULL};
use crate::base::json::{InvalidInput, push_field, string};
use crate::ngsi::names::is_uri;
use crate::ngsi::query::geometry;

/// How to treat attributes that already exist.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Existing {
    /// Keep the existing attribute.
    Kept,
    /// Replace it with the new one.
    Replaced,
    /// Merge the new one into it recursively.
    Merged,
}

/// The per-attribute results of an update.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Outcome {
    /// The attributes that were applied.
    pub(crate) updated: Vec<Box<str>>,
    /// The attributes that were skipped, each with the reason.
    pub(crate) not_updated: Vec<(Box<str>, &'static str)>,
}

/// How an attribute differs between two versions of an entity.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Change {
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
pub(crate) fn create(fragment: &Fragment, now_ms: i64) -> Result<Entity, InvalidInput> {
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
    pub(crate) fn add(&mut self, new: &Fragment, existing: Existing, now_ms: i64) -> Result<Outcome, InvalidInput> {
        let mut outcome = Outcome::default();
        for attribute in &new.attributes {
            if put(&mut self.attributes, attribute, existing, now_ms)? {
                outcome.updated.push(attribute.name.clone());
            } else {
                outcome
                    .not_updated
                    .push((attribute.name.clone(), "the attribute already exists and was not overwritten"));
            }
        }
        for name in &new.types {
            if !self.types.contains(name) {
                self.types.push(name.clone());
            }
        }
        match &new.scopes {
            Some(scopes) if existing != Existing::Kept => self.scopes.clone_from(scopes),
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
    pub(crate) fn change(&mut self, name: &str, new: &NewInstance, now_ms: i64) -> Result<bool, InvalidInput> {
        let Some(attribute) = self.attributes.iter_mut().find(|attribute| &*attribute.name == name) else {
            return Ok(false);
        };
        let Some(at) = attribute.instances.iter().position(|instance| instance.dataset == new.dataset) else {
            return Ok(false);
        };
        if new.is_deleted {
            attribute.instances.remove(at);
            self.attributes.retain(|attribute| !attribute.instances.is_empty());
        } else {
            let old = &mut attribute.instances[at];
            if let Some(kind) =
                new.kind.filter(|kind| *kind != old.kind && (new.is_typed || !fits_members(old.kind, *kind)))
            {
                return Err(InvalidInput::new(
                    "type",
                    format!("is {} and cannot become {}", old.kind.name(), kind.name()),
                ));
            }
            overlay(old, new, false, now_ms)?;
        }
        Ok(true)
    }

    /// Deletes an attribute, or one instance of it. Returns false if there was nothing to delete.
    pub(crate) fn delete(&mut self, name: &str, dataset: Option<&str>, all: bool) -> bool {
        let Some(attribute) = self.attributes.iter_mut().find(|attribute| &*attribute.name == name) else {
            return false;
        };
        let before = attribute.instances.len();
        attribute.instances.retain(|instance| !all && instance.dataset.as_deref() != dataset);
        let is_deleted = attribute.instances.len() < before;
        self.attributes.retain(|attribute| !attribute.instances.is_empty());
        is_deleted
    }
}

/// Inserts or updates an attribute. Returns false if an existing instance was kept instead of overwritten.
fn put(
    attributes: &mut Vec<Attribute>,
    new: &NewAttribute,
    existing: Existing,
    now_ms: i64,
) -> Result<bool, InvalidInput> {
    let Some(at) = attributes.iter().position(|attribute| attribute.name == new.name) else {
        attributes.extend(new.create(now_ms)?);
        return Ok(true);
    };
    let instances = &mut attributes[at].instances;
    let mut is_done = true;
    for new in &new.instances {
        match instances.iter_mut().find(|instance| instance.dataset == new.dataset) {
            _ if new.is_deleted => instances.retain(|instance| instance.dataset != new.dataset),
            None => instances.push(new.create("value", now_ms)?),
            Some(_) if existing == Existing::Kept => is_done = false,
            Some(old) if existing == Existing::Merged => overlay(old, new, true, now_ms)?,
            Some(old) => {
                let new = new.create("value", now_ms)?;
                if !old.says_the_same(&new) {
                    *old = Instance { created_ms: old.created_ms, ..new };
                }
            }
        }
    }
    attributes.retain(|attribute| !attribute.instances.is_empty());
    Ok(is_done)
}

/// Applies the fields of `new` to `old`. With `deep`, values and sub-attributes are merged recursively.
fn overlay(old: &mut Instance, new: &NewInstance, deep: bool, now_ms: i64) -> Result<(), InvalidInput> {
    let before = old.clone();
    if let Some(value) = &new.value {
        let kind = new.kind.filter(|kind| *kind != Kind::Property || !fits(old.kind, value)).unwrap_or(old.kind);
        let kind = if fits(kind, value) { kind } else { Kind::Property };
        old.value = if deep && kind == old.kind { merged(&old.value, value) } else { value.clone() };
        old.kind = kind;
    }
    for (name, value) in &new.details {
        old.details.retain(|(known, _)| known != name);
        old.details.extend(value.clone().map(|value| (name.clone(), value)));
    }
    let existing = if deep { Existing::Merged } else { Existing::Replaced };
    for attribute in &new.attributes {
        put(&mut old.attributes, attribute, existing, now_ms)?;
    }
    if !old.says_the_same(&before) {
        old.modified_ms = now_ms;
    }
    Ok(())
}

/// Whether both kinds store their value in the same JSON field.
fn fits_members(one: Kind, other: Kind) -> bool {
    one.members() == other.members()
}

/// Whether `value` is a valid value for an attribute of this kind.
fn fits(kind: Kind, value: &Json) -> bool {
    match kind {
        Kind::Property => true,
        Kind::Relationship => value.texts().iter().all(|text| is_uri(text)) && !value.texts().is_empty(),
        Kind::VocabProperty => !value.texts().is_empty(),
        Kind::GeoProperty => geometry::parse(&value.value()).is_ok(),
        Kind::LanguageProperty | Kind::JsonProperty => value.as_str().starts_with('{'),
        Kind::ListProperty | Kind::ListRelationship => value.as_str().starts_with('['),
    }
}

/// JSON Merge Patch (RFC 7396), with [`NULL`] instead of null.
fn merged(old: &Json, new: &Json) -> Json {
    if !new.as_str().starts_with('{') || !old.as_str().starts_with('{') && !new.as_str().contains(NULL) {
        return new.clone();
    }
    Json::new(&merge(old.as_str(), new.as_str()))
}

/// Works on text, so that numbers keep their digits.
fn merge<'a>(old: &str, new: &'a str) -> Cow<'a, str> {
    if !new.starts_with('{') {
        return new.into();
    }
    let mut merged: BTreeMap<_, _> = fields(old).into_iter().map(|(name, value)| (name, Cow::from(value))).collect();
    for (name, value) in fields(new) {
        let old = merged.remove(&name).unwrap_or_default();
        if !string(value, "").is_ok_and(|text| text == NULL) {
            merged.insert(name, merge(&old, value));
        }
    }
    let mut object = Vec::new();
    merged.iter().for_each(|(name, value)| push_field(name, value, &mut object));
    format!("{{{}}}", String::from_utf8_lossy(&object)).into()
}

/// Lists the changed attributes. An attribute appears twice if one instance was deleted and another was updated.
pub(crate) fn changes<'a>(before: Option<&'a Entity>, after: Option<&'a Entity>) -> Vec<(&'a str, Change)> {
    let attributes = |entity: Option<&'a Entity>| entity.map_or(&[][..], |entity| &entity.attributes);
    let mut changes = Vec::new();
    for attribute in attributes(after) {
        let Some(old) = before.and_then(|before| before.attribute(&attribute.name)) else {
            changes.push((&*attribute.name, Change::Created));
            continue;
        };
        let has = |one: &Attribute, dataset: &Option<Box<str>>| one.instance(dataset.as_deref()).is_some();
        if old.instances.iter().any(|instance| !has(attribute, &instance.dataset)) {
            changes.push((&attribute.name, Change::Deleted));
        }
        let is_new = |instance: &Instance| {
            old.instance(instance.dataset.as_deref()).is_none_or(|old| !old.says_the_same(instance))
        };
        if attribute.instances.iter().any(is_new) {
            changes.push((&attribute.name, Change::Updated));
        }
    }
    let gone = attributes(before).iter().filter(|old| after.is_none_or(|after| after.attribute(&old.name).is_none()));
    changes.extend(gone.map(|attribute| (&*attribute.name, Change::Deleted)));
    changes
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use serde_json::Value;

    use super::*;
    use crate::base::json::{JsonFields, JsonLimits};
    use crate::ngsi::context::Context;
    use crate::ngsi::entity::reading::{Nulls, Reader};
    use crate::ngsi::entity::rendering::{Format, View};

    fn fragment(attributes: &str, nulls: Nulls) -> Fragment {
        let (context, limits) = (Context::default(), JsonLimits::default());
        let body = format!(r#"{{"id":"urn:a:1","type":"A"{attributes}}}"#);
        let members = JsonFields::parse(body.as_bytes(), &limits).unwrap();
        Reader::new(&context, &limits, nulls).fragment(&members).unwrap()
    }

    fn entity(attributes: &str) -> Entity {
        create(&fragment(attributes, Nulls::Refused), 1).unwrap()
    }

    fn shown(entity: &Entity) -> Value {
        let context = Context::default();
        let view = View { format: Format::Concise, ..View::new(&context) };
        let mut shown: Value = serde_json::from_str(&view.entity(entity).finish()).unwrap();
        shown.as_object_mut().unwrap().retain(|name, _| name != "id" && name != "type");
        shown
    }

    fn after(existing: Existing, old: &str, new: &str) -> Value {
        let mut entity = entity(old);
        let nulls = if existing == Existing::Merged { Nulls::Anywhere } else { Nulls::Attributes };
        entity.add(&fragment(new, nulls), existing, 2).unwrap();
        shown(&entity)
    }

    // GS CIM 009 V1.9.1, 5.5.8 and 5.5.12.
    #[test]
    fn attributes_are_replaced_or_merged() {
        let old = r#","t":{"value":25,"unitCode":"CEL"},"a":{"street":"x","country":"y"}"#;
        let new = r#","t":{"value":100},"a":{"street":"z","country":"urn:ngsi-ld:null"}"#;
        let merged = serde_json::json!({"t": {"value": 100, "unitCode": "CEL"}, "a": {"value": {"street": "z"}}});
        assert_eq!(after(Existing::Merged, old, new), merged);
        let replaced = after(Existing::Replaced, old, r#","t":{"value":100},"b":1"#);
        assert_eq!(replaced, serde_json::json!({"t": 100, "a": {"value": {"street": "x", "country": "y"}}, "b": 1}));
        assert_eq!(after(Existing::Kept, r#","t":1"#, r#","t":2,"b":1"#), serde_json::json!({"t": 1, "b": 1}));
        for existing in [Existing::Replaced, Existing::Merged] {
            let gone = after(existing, r#","t":1,"b":2"#, r#","t":"urn:ngsi-ld:null","c":"urn:ngsi-ld:null""#);
            assert_eq!(gone, serde_json::json!({"b": 2}));
        }
    }

    #[test]
    fn a_plain_value_leaves_the_kind_as_it_is() {
        let mut entity = entity(r#","r":{"object":"urn:a:2"},"l":{"languageMap":{"en":"a","fr":"b"}}"#);
        let new = fragment(r#","r":"urn:a:3","l":{"languageMap":{"en":"c"}}"#, Nulls::Anywhere);
        entity.add(&new, Existing::Merged, 2).unwrap();
        let wanted = serde_json::json!({"r": {"object": "urn:a:3"}, "l": {"languageMap": {"en": "c", "fr": "b"}}});
        assert_eq!(shown(&entity), wanted);
    }

    #[test]
    fn what_has_changed_is_told_by_attribute() {
        let old = entity(r#","same":1,"other":1,"gone":1,"many":[{"value":1},{"value":2,"datasetId":"urn:d:1"}]"#);
        let mut new = entity(r#","same":1.0,"other":{"value":1,"unitCode":"X"},"new":1,"many":{"value":1}"#);
        new.modified_ms = 9;
        let mut found: Vec<_> = changes(Some(&old), Some(&new))
            .into_iter()
            .map(|(name, change)| (name.rsplit('/').next().unwrap().to_owned(), change))
            .collect();
        found.sort_by(|one, other| one.0.cmp(&other.0));
        let wanted = [
            ("gone", Change::Deleted),
            ("many", Change::Deleted),
            ("new", Change::Created),
            ("other", Change::Updated),
        ];
        assert_eq!(found, wanted.map(|(name, change)| (name.to_owned(), change)));
        assert_eq!(changes(None, Some(&old)).len(), 4);
    }

    #[test]
    fn instances_are_deleted_one_by_one_or_together() {
        let old = entity(r#","a":[{"value":1},{"value":2,"datasetId":"urn:d:1"}]"#);
        let name = old.attributes[0].name.clone();
        for (dataset, all, left) in [(None, false, 1), (Some("urn:d:1"), false, 1), (None, true, 0)] {
            let mut entity = old.clone();
            assert!(entity.delete(&name, dataset, all));
            assert_eq!(entity.attribute(&name).map_or(0, |attribute| attribute.instances.len()), left);
        }
        assert!(!old.clone().delete(&name, Some("urn:d:2"), false));
    }
}
