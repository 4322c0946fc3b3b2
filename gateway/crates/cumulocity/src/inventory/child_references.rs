//! Links between managed objects: parses requests that add or remove them, and renders them.

use tidegate_base::json;
use tidegate_base::json::{InvalidInput, JsonFields, JsonLimits};
use tidegate_core::devices::hierarchy::{Ancestor, InventoryIndex, RelatedObjects};
use tidegate_core::devices::relation::{LinkSide, Relation};
use tidegate_core::fields::{
    MANAGED_OBJECT_PATH, missing_fields_error, parse_id, parse_id_value, push_decimal, push_self,
};
use tidegate_core::parameters::{QueryParameters, flag, flag_or};

/// Maximum number of references of one kind that are inlined in an object. The rest are in the collection that `self`
/// links to.
pub(crate) const MAX_INLINE_REFERENCES: usize = 1000;

/// Which references a request asks to include.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ReferenceOptions {
    /// `withChildren`, which defaults to true.
    pub(crate) with_children: bool,
    /// `withParents`: all ancestors of the object.
    pub(crate) with_parents: bool,
    /// `withGroups`: direct parents that are groups.
    pub(crate) with_groups: bool,
    /// The negation of `skipChildrenNames`.
    pub(crate) with_names: bool,
    /// `withChildrenCount`
    pub(crate) with_count: bool,
}

impl Default for ReferenceOptions {
    fn default() -> Self {
        Self { with_children: true, with_parents: false, with_groups: false, with_names: true, with_count: false }
    }
}

impl ReferenceOptions {
    /// Parses the query parameters.
    #[must_use]
    pub(crate) fn parse(query: &QueryParameters<'_>) -> Self {
        Self {
            with_children: flag_or(query, "withChildren", true),
            with_parents: flag(query, "withParents"),
            with_groups: flag(query, "withGroups"),
            with_names: !flag(query, "skipChildrenNames"),
            with_count: flag(query, "withChildrenCount"),
        }
    }

    /// Looks up the references of the object `id`.
    #[must_use]
    pub(crate) fn references_for<'a>(
        self,
        inventory: &'a InventoryIndex,
        base_url: &'a str,
        id: u64,
    ) -> ObjectReferences<'a> {
        let ancestors = if self.with_parents {
            inventory.ancestors(id, MAX_INLINE_REFERENCES)
        } else if self.with_groups {
            inventory.parent_groups(id, MAX_INLINE_REFERENCES)
        } else {
            Vec::new()
        };
        ObjectReferences { options: self, inventory, base_url, id, ancestors }
    }
}

/// The references to render with one object.
pub(crate) struct ObjectReferences<'a> {
    options: ReferenceOptions,
    inventory: &'a InventoryIndex,
    base_url: &'a str,
    id: u64,
    ancestors: Vec<Ancestor>,
}

impl ObjectReferences<'_> {
    /// Appends the fields of a relation that follow `self`.
    pub(crate) fn push(&self, relation: Relation, out: &mut Vec<u8>) {
        out.extend_from_slice(b",\"references\":[");
        if relation.side == LinkSide::Parents {
            let ancestors = self.ancestors.iter().filter(|ancestor| ancestor.kind == relation.kind);
            self.push_all(relation, ancestors.map(|ancestor| (ancestor.id, ancestor.name.as_deref())), out);
            out.push(b']');
            return;
        }
        let max_references = if self.options.with_children { MAX_INLINE_REFERENCES } else { 0 };
        let RelatedObjects { objects, total } = self.inventory.related(self.id, relation, 0, max_references);
        let named = objects.iter().map(|(id, name)| (*id, name.as_deref().filter(|_| self.options.with_names)));
        self.push_all(relation, named, out);
        out.push(b']');
        if self.options.with_count && total > 0 {
            out.extend_from_slice(b",\"count\":");
            push_decimal(total as u64, out);
        }
    }

    fn push_all<'o>(
        &self,
        relation: Relation,
        related: impl Iterator<Item = (u64, Option<&'o str>)>,
        out: &mut Vec<u8>,
    ) {
        for (index, (related_id, name)) in related.enumerate() {
            if index > 0 {
                out.push(b',');
            }
            let push_summary = |out: &mut Vec<u8>| {
                out.extend_from_slice(b"{\"id\":\"");
                push_decimal(related_id, out);
                out.push(b'"');
                if let Some(name) = name {
                    out.extend_from_slice(b",\"name\":");
                    json::write_string(name, out);
                }
                out.push(b',');
                push_self(self.base_url, MANAGED_OBJECT_PATH, related_id, "", out);
                out.push(b'}');
            };
            push_reference(self.base_url, self.id, relation, related_id, push_summary, out);
        }
    }
}

/// Appends `{"managedObject":…,"self":…}`. `push` appends the object.
pub(crate) fn push_reference(
    base_url: &str,
    id: u64,
    relation: Relation,
    related_id: u64,
    push: impl FnOnce(&mut Vec<u8>),
    out: &mut Vec<u8>,
) {
    out.extend_from_slice(b"{\"managedObject\":");
    push(out);
    out.push(b',');
    push_self(base_url, MANAGED_OBJECT_PATH, id, &format!("{}/{related_id}", relation.name()), out);
    out.push(b'}');
}

/// The body of a POST to a collection of children.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum ChildPost {
    /// `…managedobjectreference+json`: an existing object.
    Reference(u64),
    /// `…managedobjectreferencecollection+json`: several existing objects.
    References(Vec<u64>),
    /// `…managedobject+json`: a new object, whose fields are the body.
    Object,
}

/// Parses a POST. The variant depends on the media type, or on the body's structure if the client sends plain
/// `application/json`.
///
/// # Errors
/// Names the first invalid or missing field.
pub(crate) fn parse_posted(
    content_type: Option<&str>,
    body: &[u8],
    limits: &JsonLimits,
) -> Result<ChildPost, InvalidInput> {
    let fields = JsonFields::parse(body, limits)?;
    let media_type = content_type.unwrap_or_default().to_ascii_lowercase();
    if media_type.contains("managedobjectreferencecollection") {
        parse_reference_list(&fields, limits).map(ChildPost::References)
    } else if media_type.contains("managedobjectreference") {
        parse_reference(&fields).map(ChildPost::Reference)
    } else if media_type.contains("vnd.com.nsn.cumulocity.managedobject+json") {
        Ok(ChildPost::Object)
    } else if fields.get("references").is_some() {
        parse_reference_list(&fields, limits).map(ChildPost::References)
    } else if fields.get("managedObject").is_some() {
        parse_reference(&fields).map(ChildPost::Reference)
    } else {
        Ok(ChildPost::Object)
    }
}

/// Parses `{"references":[{"managedObject":{"id":…}},…]}`, with at most `limits.elements` entries. Returns the ids
/// sorted and de-duplicated.
///
/// # Errors
/// Names the first invalid or missing field.
pub(crate) fn parse_references(body: &[u8], limits: &JsonLimits) -> Result<Vec<u64>, InvalidInput> {
    parse_reference_list(&JsonFields::parse(body, limits)?, limits)
}

fn parse_reference_list(fields: &JsonFields<'_>, limits: &JsonLimits) -> Result<Vec<u64>, InvalidInput> {
    const ARRAY: &str = "references";
    let array = fields.get(ARRAY).ok_or_else(|| missing_fields_error(&[(ARRAY, false)]))?;
    let mut ids = Vec::new();
    json::for_each_element(array, |raw| {
        let index = ids.len();
        if index == limits.elements {
            return Err(InvalidInput::new(ARRAY, format!("has more than {index} elements")));
        }
        let element = JsonFields::from_validated(raw, limits).and_then(|fields| parse_reference(&fields));
        ids.push(element.map_err(|error| error.within(&format!("{ARRAY}[{index}]")))?);
        Ok(())
    })
    .map_err(|error| if error.field.is_empty() { error.within(ARRAY) } else { error })?;
    ids.sort_unstable();
    ids.dedup();
    Ok(ids)
}

/// Returns the id in a reference, taken from `id` or else from the `self` link.
fn parse_reference(fields: &JsonFields<'_>) -> Result<u64, InvalidInput> {
    let object = fields.get("managedObject").ok_or_else(|| InvalidInput::new("managedObject.id", "is missing"))?;
    let (mut id, mut self_link) = (None, None);
    json::for_each_field(object, |name, raw| {
        match &*name {
            _ if json::is_null(raw) => {}
            "id" => id = Some(parse_id_value(raw, "id")?),
            "self" => self_link = Some(raw),
            _ => {}
        }
        Ok(())
    })
    .and_then(|()| match (id, self_link) {
        (Some(id), _) => Ok(id),
        (None, Some(self_link)) => id_from_link(self_link),
        (None, None) => Err(InvalidInput::new("id", "is missing")),
    })
    .map_err(|error| error.within("managedObject"))
}

fn id_from_link(self_link: &str) -> Result<u64, InvalidInput> {
    let self_link = json::string(self_link, "self")?;
    let id = self_link.rsplit_once(MANAGED_OBJECT_PATH).and_then(|(_, id)| parse_id(id));
    id.ok_or_else(|| InvalidInput::new("self", format!("must end in {MANAGED_OBJECT_PATH} and an id")))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use tidegate_core::devices::relation::LinkKind;

    use super::*;

    fn parse(content_type: Option<&str>, body: &str) -> Result<ChildPost, InvalidInput> {
        parse_posted(content_type, body.as_bytes(), &JsonLimits::default())
    }

    #[test]
    fn post_is_classified_by_media_type_or_structure() {
        const VENDOR: &str = "application/vnd.com.nsn.cumulocity.managedobject";
        let vendor = |rest: &str| format!("{VENDOR}{rest}+json;charset=UTF-8;ver=0.9");
        let one = r#"{"managedObject":{"id":"128","name":"x"}}"#;
        let many =
            r#"{"references":[{"managedObject":{"id":"9"}},{"managedObject":{"id":7}},{"managedObject":{"id":9}}]}"#;
        for (content_type, body, expected) in [
            (None, one, ChildPost::Reference(128)),
            (Some("application/json"), many, ChildPost::References(vec![7, 9])),
            (Some("application/json"), r#"{"name":"new"}"#, ChildPost::Object),
            (None, r#"{"references":null,"managedObject":null}"#, ChildPost::Object),
            (
                None,
                r#"{"managedObject":{"self":"https://g/edge1/inventory/managedObjects/128"}}"#,
                ChildPost::Reference(128),
            ),
            (Some(&vendor("Reference")), one, ChildPost::Reference(128)),
            (Some(&vendor("ReferenceCollection")), many, ChildPost::References(vec![7, 9])),
            (Some(&vendor("")), one, ChildPost::Object),
            (Some(&vendor("referencecollection")), r#"{"references":[]}"#, ChildPost::References(vec![])),
        ] {
            assert_eq!(parse(content_type, body), Ok(expected), "{content_type:?} {body}");
        }
    }

    #[test]
    fn invalid_references_are_named() {
        let collection = Some("application/vnd.com.nsn.cumulocity.managedobjectreferencecollection+json");
        let reference = Some("application/vnd.com.nsn.cumulocity.managedobjectreference+json");
        for (content_type, body, reason) in [
            (None, "[]", "must be a JSON object"),
            (collection, "{}", "Following mandatory fields should be included: references"),
            (None, r#"{"references":{}}"#, "references: must be a JSON array"),
            (None, r#"{"references":[1]}"#, "references[0]: must be a JSON object"),
            (None, r#"{"references":[{"managedObject":{}}]}"#, "references[0].managedObject.id: is missing"),
            (reference, "{}", "managedObject.id: is missing"),
            (
                reference,
                r#"{"managedObject":{"self":"http://g/alarm/alarms/1"}}"#,
                "managedObject.self: must end in /inventory/managedObjects/ and an id",
            ),
            (None, r#"{"managedObject":7}"#, "managedObject: must be a JSON object"),
            (None, r#"{"managedObject":{"id":"x"}}"#, "managedObject.id: must be an id of decimal digits"),
        ] {
            assert_eq!(parse(content_type, body).unwrap_err().to_string(), reason, "{body}");
        }
        let limits = JsonLimits { elements: 1, ..JsonLimits::default() };
        let body = br#"{"references":[{"managedObject":{"id":"1"}},{"managedObject":{"id":"2"}}]}"#;
        assert_eq!(parse_references(body, &limits).unwrap_err().to_string(), "references: has more than 1 elements");
    }

    #[test]
    fn references_follow_the_options_and_are_limited() {
        let inventory = InventoryIndex::default();
        for id in 1..=1003 {
            inventory.insert(&"t".into(), id, (id == 2).then_some("a\"b"));
        }
        inventory.link(LinkKind::Devices, 1, 2);
        inventory.link(LinkKind::Devices, 1, 3);
        let shown = |shown: ReferenceOptions, id, relation| {
            let mut out = Vec::new();
            shown.references_for(&inventory, "http://g", id).push(relation, &mut out);
            let out = String::from_utf8(out).unwrap();
            out.strip_prefix(",\"references\":[").unwrap().to_owned()
        };
        let both = ReferenceOptions { with_parents: true, ..ReferenceOptions::default() };
        let three = r#"{"managedObject":{"id":"3","self":"http://g/inventory/managedObjects/3"},"self":"http://g/inventory/managedObjects/1/childDevices/3"}"#;
        let two = three.replace("/3", "/2").replace("\"3\"", "\"2\"");
        let named = two.replace("\"2\"", r#""2","name":"a\"b""#);
        let [devices, assets, _, parents, ..] = Relation::ALL;
        assert_eq!(shown(both, 1, devices), format!("{named},{three}]"));
        assert_eq!(shown(ReferenceOptions { with_names: false, ..both }, 1, devices), format!("{two},{three}]"));
        assert_eq!(shown(ReferenceOptions { with_children: false, ..both }, 1, devices), "]");
        assert_eq!(
            shown(ReferenceOptions { with_children: false, with_count: true, ..both }, 1, devices),
            "],\"count\":2"
        );
        assert_eq!((&*shown(both, 1, assets), &*shown(ReferenceOptions::default(), 2, parents)), ("]", "]"));
        assert!(shown(both, 2, parents).ends_with("/inventory/managedObjects/2/deviceParents/1\"}]"));
        assert_eq!(shown(ReferenceOptions { with_count: true, ..both }, 1, assets), "]", "a count of zero is omitted");
        for id in 2..=1003 {
            inventory.link(LinkKind::Assets, 1, id);
        }
        assert_eq!(shown(both, 1, assets).matches("\"managedObject\"").count(), MAX_INLINE_REFERENCES);
    }

    #[test]
    fn kinds_are_stored_as_numbers() {
        for kind in LinkKind::ALL {
            assert_eq!(LinkKind::from_stored(kind as i64), Some(kind));
        }
        assert_eq!(LinkKind::from_stored(3), None);
    }
}
