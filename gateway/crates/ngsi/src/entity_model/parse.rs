//! Parses entities in requests, in any of the three representations: normalized, concise and simplified.

use serde_json::Value;
use tidegate_base::json::{InvalidInput, JsonFields, JsonLimits, for_each_element, is_null, parse_tree, string};
use tidegate_base::time::timestamps;

use super::{Attribute, AttributeInstance, AttributeKind, NULL, RawJson};
use crate::context::JsonLdContext;
use crate::names::{is_name, is_uri};
use crate::query::geo_query;
use crate::query::scopes::is_scope;

/// Fields that the gateway sets or adds to responses. They are ignored in requests.
const SERVER_SET_FIELDS: [&str; 6] = ["createdAt", "modifiedAt", "deletedAt", "instanceId", "entity", "entityList"];
/// Fields of an attribute that are not sub-attributes.
const DETAIL_FIELDS: [&str; 7] =
    ["observedAt", "unitCode", "objectType", "valueType", "lang", "entityIdSealed", "entityTypeSealed"];
/// Names that an attribute cannot have, because they are fields of attributes.
const RESERVED_NAMES: [&str; 4] = ["datasetId", "instanceId", "observedAt", "unitCode"];
/// Attributes that must be GeoProperties.
const GEO_PROPERTIES: [&str; 3] = ["location", "observationSpace", "operationSpace"];
/// The attribute that holds an integrity proof. Only this attribute may have `entityIdSealed` and `entityTypeSealed`.
const PROOF: &str = "ngsildproof";
/// The nesting limit for sub-attributes.
const MAX_ATTRIBUTE_DEPTH: usize = 16;
const MAX_ID_BYTES: usize = 2_048;
/// Stands for the default dataset, or for no language.
pub(crate) const NONE: &str = "@none";

/// Where a request may use [`NULL`] to delete something.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum NullPolicy {
    Reject,
    /// Only in place of an attribute or one of its fields.
    WholeAttributes,
    /// Also inside values.
    Anywhere,
}

/// Parses entities, fragments and attributes.
#[derive(Clone, Copy)]
pub(crate) struct EntityParser<'a> {
    /// Expands the names in the request.
    pub(crate) context: &'a JsonLdContext,
    pub(crate) limits: &'a JsonLimits,
    pub(crate) nulls: NullPolicy,
    /// How many attributes enclose the one being parsed.
    depth: usize,
}

/// A whole or partial entity from a request.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct EntityFragment {
    pub(crate) id: Option<Box<str>>,
    pub(crate) types: Vec<Box<str>>,
    /// An empty list deletes all scopes.
    pub(crate) scopes: Option<Vec<Box<str>>>,
    pub(crate) attributes: Vec<NewAttribute>,
}

/// An attribute from a request.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct NewAttribute {
    /// The expanded name.
    pub(crate) name: Box<str>,
    /// One for each dataset.
    pub(crate) instances: Vec<NewInstance>,
}

/// An attribute instance from a request.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct NewInstance {
    /// `None` if the request does not determine the kind, as with a plain value.
    pub(crate) kind: Option<AttributeKind>,
    /// Whether the request has an explicit `type`.
    pub(crate) is_typed: bool,
    /// `None` only in a partial update or a deletion.
    pub(crate) value: Option<RawJson>,
    pub(crate) dataset: Option<Box<str>>,
    /// A value of `None` deletes the field.
    pub(crate) details: Vec<(Box<str>, Option<RawJson>)>,
    /// Sub-attributes.
    pub(crate) attributes: Vec<NewAttribute>,
    /// Whether the instance is to be deleted.
    pub(crate) is_deleted: bool,
}

impl NewInstance {
    /// Builds a new stored instance.
    pub(crate) fn create(&self, name: &str, now_ms: i64) -> Result<AttributeInstance, InvalidInput> {
        let value = self.value.clone().ok_or_else(|| InvalidInput::new(name, "has no value"))?;
        let attributes = self.attributes.iter().filter_map(|attribute| attribute.create(now_ms).transpose());
        Ok(AttributeInstance {
            kind: self.kind.unwrap_or_else(|| Self::infer_kind(&value)),
            value,
            dataset: self.dataset.clone(),
            details: self.details.iter().filter_map(|(name, value)| Some((name.clone(), value.clone()?))).collect(),
            attributes: attributes.collect::<Result<_, _>>()?,
            created_ms: now_ms,
            modified_ms: now_ms,
        })
    }

    /// Infers the kind of a plain value.
    fn infer_kind(value: &RawJson) -> AttributeKind {
        if value.as_str().starts_with('{') && geo_query::parse(&value.to_value()).is_ok() {
            AttributeKind::GeoProperty
        } else {
            AttributeKind::Property
        }
    }
}

impl NewAttribute {
    /// Builds a new stored attribute. Returns `None` if all its instances are deletions.
    pub(crate) fn create(&self, now_ms: i64) -> Result<Option<Attribute>, InvalidInput> {
        let instances = self.instances.iter().filter(|instance| !instance.is_deleted);
        let instances: Vec<_> =
            instances.map(|instance| instance.create(&self.name, now_ms)).collect::<Result<_, _>>()?;
        Ok((!instances.is_empty()).then(|| Attribute { name: self.name.clone(), instances }))
    }
}

impl<'a> EntityParser<'a> {
    pub(crate) fn new(context: &'a JsonLdContext, limits: &'a JsonLimits, nulls: NullPolicy) -> Self {
        Self { context, limits, nulls, depth: 0 }
    }

    /// Parses a whole or partial entity.
    ///
    /// # Errors
    /// Reports the first invalid field.
    pub(crate) fn parse_fragment(&self, fields: &JsonFields<'_>) -> Result<EntityFragment, InvalidInput> {
        let mut fragment = EntityFragment::default();
        for field in fields {
            match &*field.name {
                "@context" => {}
                "id" | "@id" => fragment.id = Some(parse_id(field.raw)?),
                "type" | "@type" => fragment.types = self.parse_types(field.raw)?,
                "scope" => fragment.scopes = Some(self.parse_scopes(field.raw)?),
                "expiresAt" => {
                    return Err(InvalidInput::new("expiresAt", "is not supported: delete the entity instead"));
                }
                name if SERVER_SET_FIELDS[..3].contains(&name) => {}
                name if RESERVED_NAMES.contains(&name) => {
                    return Err(InvalidInput::new(name, "cannot be the name of an attribute"));
                }
                name => {
                    let attribute = self.parse_attribute(name, field.raw)?;
                    if fragment.attributes.iter().any(|existing| existing.name == attribute.name) {
                        return Err(InvalidInput::new(name, "occurs twice"));
                    }
                    fragment.attributes.push(attribute);
                }
            }
        }
        Ok(fragment)
    }

    /// Parses an attribute. `name` is not yet expanded.
    pub(crate) fn parse_attribute(&self, name: &str, raw: &str) -> Result<NewAttribute, InvalidInput> {
        if !is_name(name) {
            return Err(InvalidInput::new(name, "must begin with a letter, and have letters, digits and _ only"));
        }
        if self.depth > MAX_ATTRIBUTE_DEPTH {
            return Err(InvalidInput::new(name, format!("is nested in more than {MAX_ATTRIBUTE_DEPTH} attributes")));
        }
        let add_path = |invalid: InvalidInput| invalid.within(name);
        let mut instances = Vec::new();
        if self.is_list_of_instances(raw) {
            for_each_element(raw, |raw| {
                instances.push(self.parse_instance(name, raw, false)?);
                Ok(())
            })
            .map_err(add_path)?;
        } else if let Some(values) = values_by_dataset(raw, self.limits) {
            for field in &JsonFields::from_validated(values, self.limits).map_err(add_path)? {
                let dataset = (field.name != NONE).then(|| Box::from(&*field.name));
                instances
                    .push(NewInstance { dataset, ..self.parse_instance(name, field.raw, false).map_err(add_path)? });
            }
        } else {
            instances.push(self.parse_instance(name, raw, false).map_err(add_path)?);
        }
        let duplicate = instances.iter().enumerate().find(|(index, instance)| {
            instances[..*index].iter().any(|other: &NewInstance| other.dataset == instance.dataset)
        });
        if let Some((_, duplicate)) = duplicate {
            let reason = match &duplicate.dataset {
                Some(dataset) => format!("has two instances with the datasetId {dataset}"),
                None => "is read as a list of instances, of which two have no datasetId. If the array is the value, \
                         write {\"type\":\"Property\",\"value\":[...]}"
                    .to_owned(),
            };
            return Err(InvalidInput::new(name, reason));
        }
        Ok(NewAttribute { name: self.context.expand(name).into(), instances })
    }

    /// Parses one instance. If `is_partial` is set, the value may be missing.
    pub(crate) fn parse_instance(&self, name: &str, raw: &str, is_partial: bool) -> Result<NewInstance, InvalidInput> {
        if !raw.starts_with('{') {
            return self.parse_plain_value(name, raw);
        }
        let fields = JsonFields::from_validated(raw, self.limits)?;
        let type_name = fields.get("type").or_else(|| fields.get("@type")).and_then(|raw| string(raw, "type").ok());
        let kind = type_name.as_deref().and_then(AttributeKind::from_name);
        let has_value = |kind: &AttributeKind| fields.get(kind.value_fields().0).is_some();
        let inferred =
            AttributeKind::ALL.into_iter().filter(|kind| *kind != AttributeKind::GeoProperty).find(has_value);
        match (kind, &type_name) {
            (None, Some(type_name)) if inferred.is_some() => {
                Err(InvalidInput::new("type", format!("'{type_name}' is not an attribute type")))
            }
            // The object is itself the value.
            (None, Some(_)) => self.parse_plain_value(name, raw),
            (None, None) if inferred.is_none() && !is_partial => self.parse_plain_value(name, raw),
            _ => self.parse_reified(name, &fields, kind, kind.or(inferred), is_partial),
        }
    }

    /// Parses a bare value, as in the simplified and concise representations.
    fn parse_plain_value(&self, name: &str, raw: &str) -> Result<NewInstance, InvalidInput> {
        let value = RawJson::new(raw);
        if value.is_null_marker() && self.nulls != NullPolicy::Reject {
            return Ok(NewInstance { is_deleted: true, ..NewInstance::default() });
        }
        if is_null(raw) {
            return Err(InvalidInput::new("", format!("must not be null; to delete it, use \"{NULL}\"")));
        }
        let kind = NewInstance::infer_kind(&value);
        if kind != AttributeKind::GeoProperty && GEO_PROPERTIES.contains(&name) {
            geo_query::parse(&value.to_value())?;
        }
        let value =
            self.parse_value(if kind == AttributeKind::GeoProperty { kind } else { AttributeKind::Property }, raw)?;
        Ok(NewInstance { value: Some(value), ..NewInstance::default() })
    }

    /// Parses an object that has a value and metadata. `declared_kind` is the object's explicit `type`.
    fn parse_reified(
        &self,
        name: &str,
        fields: &JsonFields<'_>,
        declared_kind: Option<AttributeKind>,
        kind: Option<AttributeKind>,
        is_partial: bool,
    ) -> Result<NewInstance, InvalidInput> {
        let mut instance = NewInstance { kind, is_typed: declared_kind.is_some(), ..NewInstance::default() };
        for field in fields {
            match &*field.name {
                "type" | "@type" => {}
                name if SERVER_SET_FIELDS.contains(&name) => {}
                "@context" => return Err(InvalidInput::new("@context", "must not be within an attribute")),
                "datasetId" => instance.dataset = parse_dataset_id(field.raw)?,
                field_name if kind.is_some_and(|kind| field_name == kind.value_fields().0) => {
                    let kind = kind.unwrap_or(AttributeKind::Property);
                    if is_deletion(kind, field.raw) && self.nulls != NullPolicy::Reject {
                        instance.is_deleted = true;
                        continue;
                    }
                    let value = self.parse_value(kind, field.raw).map_err(|invalid| invalid.within(field_name))?;
                    if declared_kind.is_none() && kind == AttributeKind::Property {
                        instance.kind = Some(NewInstance::infer_kind(&value));
                    }
                    instance.value = Some(value);
                }
                field_name
                    if AttributeKind::ALL
                        .iter()
                        .any(|kind| [kind.value_fields().0, kind.value_fields().1].contains(&field_name)) =>
                {
                    let kind = kind.map_or("an attribute", AttributeKind::name);
                    return Err(InvalidInput::new(field_name, format!("cannot be a field of {kind}")));
                }
                field_name if DETAIL_FIELDS.contains(&field_name) => {
                    instance.details.push((field_name.into(), self.parse_detail(name, kind, field_name, field.raw)?));
                }
                name => {
                    let inner = EntityParser { depth: self.depth + 1, ..*self };
                    instance.attributes.push(inner.parse_attribute(name, field.raw)?);
                }
            }
        }
        if instance.value.is_none() && !instance.is_deleted && !is_partial {
            let field = kind.map_or("value", |kind| kind.value_fields().0);
            return Err(InvalidInput::new(field, "is missing"));
        }
        if let Some(value) = instance.value.as_ref().filter(|_| GEO_PROPERTIES.contains(&name))
            && instance.kind != Some(AttributeKind::GeoProperty)
        {
            if !instance.is_typed {
                geo_query::parse(&value.to_value()).map_err(|invalid| invalid.within("value"))?;
            }
            return Err(InvalidInput::new("type", "must be GeoProperty"));
        }
        if name == PROOF && instance.value.as_ref().is_some_and(|value| !value.as_str().starts_with('{')) {
            return Err(InvalidInput::new("value", "must be an object with a proof"));
        }
        Ok(instance)
    }

    /// Validates a value for its kind and converts it to the stored form.
    fn parse_value(&self, kind: AttributeKind, raw: &str) -> Result<RawJson, InvalidInput> {
        let value = RawJson::new(raw);
        if is_null(raw) {
            return Err(InvalidInput::new("", format!("must not be null; to delete it, use \"{NULL}\"")));
        }
        // The caller has already handled deletions. Inside a value, the null marker is only allowed in a merge.
        if self.nulls != NullPolicy::Anywhere && raw.contains(NULL) && has_null(&value.to_value()) {
            return Err(InvalidInput::new("", format!("\"{NULL}\" cannot be stored")));
        }
        match kind {
            AttributeKind::Property => Ok(value),
            AttributeKind::GeoProperty => {
                let mut tree = value.to_value();
                if let Value::String(text) = &tree {
                    let parsed = parse_tree(text, geo_query::MAX_GEOMETRY_NODES);
                    tree = parsed.map_err(|_| InvalidInput::new("", "must be a GeoJSON geometry"))?;
                }
                geo_query::parse(&tree)?;
                Ok(if value.as_str().starts_with('{') { value } else { RawJson::from(&tree) })
            }
            AttributeKind::Relationship => {
                let objects = value.strings();
                let all_strings = value.to_value().as_array().is_none_or(|elements| elements.len() == objects.len());
                if objects.is_empty() || !all_strings || !objects.iter().all(|object| is_uri(object)) {
                    return Err(InvalidInput::new("", "must be a URI, or an array of URIs"));
                }
                Ok(value)
            }
            AttributeKind::LanguageProperty => {
                let is_text = |value: &Value| {
                    value.is_string() || value.as_array().is_some_and(|elements| elements.iter().all(Value::is_string))
                };
                let is_map = value.to_value().as_object().is_some_and(|map| {
                    !map.is_empty() && map.iter().all(|(language, text)| !language.is_empty() && is_text(text))
                });
                if is_map { Ok(value) } else { Err(InvalidInput::new("", "must be an object of languages and texts")) }
            }
            AttributeKind::VocabProperty => {
                let expand = |name: &Value| Some(Value::String(self.context.expand(name.as_str()?).into_owned()));
                let expanded = match value.to_value() {
                    Value::Array(elements) => elements.iter().map(expand).collect::<Option<Vec<_>>>().map(Value::Array),
                    element => expand(&element),
                };
                expanded
                    .as_ref()
                    .map(RawJson::from)
                    .ok_or_else(|| InvalidInput::new("", "must be a string, or an array of strings"))
            }
            AttributeKind::JsonProperty => match value.to_value() {
                Value::Object(_) => Ok(value),
                Value::Array(elements) if elements.iter().all(Value::is_object) => Ok(value),
                _ => Err(InvalidInput::new("", "must be an object, or an array of objects")),
            },
            AttributeKind::ListProperty => {
                if raw.starts_with('[') {
                    Ok(value)
                } else {
                    Err(InvalidInput::new("", "must be an array"))
                }
            }
            AttributeKind::ListRelationship => {
                let object =
                    |element: &Value| element.as_str().or_else(|| element["object"].as_str()).map(str::to_owned);
                let tree = value.to_value();
                let objects =
                    tree.as_array().and_then(|elements| elements.iter().map(object).collect::<Option<Vec<_>>>());
                match objects.filter(|objects| objects.iter().all(|object| is_uri(object))) {
                    Some(objects) => Ok(RawJson::from(&Value::from(objects))),
                    None => Err(InvalidInput::new("", "must be an array of URIs")),
                }
            }
        }
    }

    /// Parses a field that is not a sub-attribute. Returns `None` if the field is to be deleted.
    fn parse_detail(
        &self,
        attribute_name: &str,
        kind: Option<AttributeKind>,
        name: &str,
        raw: &str,
    ) -> Result<Option<RawJson>, InvalidInput> {
        let text = string(raw, name)?;
        if text == NULL {
            return match self.nulls {
                NullPolicy::Reject => Err(InvalidInput::new(name, format!("\"{NULL}\" cannot be stored"))),
                _ => Ok(None),
            };
        }
        let kind = kind.unwrap_or(AttributeKind::Property);
        let is_allowed = match name {
            "unitCode" => matches!(kind, AttributeKind::Property | AttributeKind::ListProperty),
            "objectType" => matches!(kind, AttributeKind::Relationship | AttributeKind::ListRelationship),
            "valueType" if kind == AttributeKind::LanguageProperty => text == "langString",
            "valueType" => !matches!(kind, AttributeKind::Relationship | AttributeKind::ListRelationship),
            "entityIdSealed" | "entityTypeSealed" => attribute_name == PROOF,
            _ => true,
        };
        if !is_allowed {
            return Err(InvalidInput::new(name, format!("cannot be a field of this {}", kind.name())));
        }
        match name {
            "observedAt" if !text.ends_with('Z') || timestamps::parse(&text).is_err() => {
                Err(InvalidInput::new(name, "must be a time in UTC, such as 2026-01-31T12:00:00Z"))
            }
            "observedAt" if text.contains(' ') => Ok(Some(RawJson::text(&text.replace(' ', "T")))),
            "objectType" | "entityTypeSealed" => Ok(Some(RawJson::text(&self.context.expand(&text)))),
            _ => Ok(Some(RawJson::new(raw))),
        }
    }

    /// Whether `raw` is an array of instances, one for each dataset, rather than an array value.
    fn is_list_of_instances(&self, raw: &str) -> bool {
        let mut count = 0;
        let is_instance = |raw: &str| {
            let Some(fields) = JsonFields::from_validated(raw, self.limits).ok().filter(|_| raw.starts_with('{'))
            else {
                return false;
            };
            let kind = fields
                .get("type")
                .and_then(|raw| string(raw, "").ok())
                .and_then(|name| AttributeKind::from_name(&name));
            kind.is_some() || AttributeKind::ALL.iter().any(|kind| fields.get(kind.value_fields().0).is_some())
        };
        let check_result = for_each_element(raw, |raw| {
            count += 1;
            if is_instance(raw) { Ok(()) } else { Err(InvalidInput::new("", "")) }
        });
        raw.starts_with('[') && count > 0 && check_result.is_ok()
    }

    fn parse_types(&self, raw: &str) -> Result<Vec<Box<str>>, InvalidInput> {
        let names = RawJson::new(raw).strings();
        if names.is_empty() {
            return Err(InvalidInput::new("type", "must be a name, or an array of names"));
        }
        let mut types: Vec<Box<str>> = Vec::new();
        for name in &names {
            if !is_name(name) || ["id", "type", NULL].contains(&name.as_str()) {
                let rule =
                    format!("'{name}' must begin with a letter, have letters, digits and _ only, and not be a keyword");
                return Err(InvalidInput::new("type", rule));
            }
            let name = Box::from(&*self.context.expand(name));
            if !types.contains(&name) {
                types.push(name);
            }
        }
        Ok(types)
    }

    fn parse_scopes(&self, raw: &str) -> Result<Vec<Box<str>>, InvalidInput> {
        let scopes = RawJson::new(raw).strings();
        if scopes == [NULL] && self.nulls != NullPolicy::Reject {
            return Ok(Vec::new());
        }
        if scopes.is_empty() || !scopes.iter().all(|scope| is_scope(scope)) {
            return Err(InvalidInput::new("scope", "must be a path such as /Madrid/Gardens, or an array of paths"));
        }
        Ok(scopes.into_iter().map(Box::from).collect())
    }
}

pub(crate) fn parse_id(raw: &str) -> Result<Box<str>, InvalidInput> {
    let id = string(raw, "id")?;
    if id.len() > MAX_ID_BYTES {
        Err(InvalidInput::new("id", format!("must have at most {MAX_ID_BYTES} bytes")))
    } else if is_uri(&id) && id != NULL {
        Ok(id.into())
    } else {
        Err(InvalidInput::new("id", "must be a URI, such as urn:ngsi-ld:Room:1"))
    }
}

/// Returns `None` for the default instance.
fn parse_dataset_id(raw: &str) -> Result<Option<Box<str>>, InvalidInput> {
    let text = string(raw, "datasetId")?;
    match &*text {
        NONE => Ok(None),
        text if is_uri(text) && text != NULL => Ok(Some(text.into())),
        _ => Err(InvalidInput::new("datasetId", "must be a URI, or @none")),
    }
}

/// Returns the `dataset` object of a multi-instance attribute in the simplified representation.
fn values_by_dataset<'a>(raw: &'a str, limits: &JsonLimits) -> Option<&'a str> {
    let fields = JsonFields::from_validated(raw, limits).ok().filter(|fields| fields.iter().count() == 1)?;
    fields.get("dataset").filter(|values| values.starts_with('{'))
}

/// Whether the value requests the deletion of its attribute.
fn is_deletion(kind: AttributeKind, raw: &str) -> bool {
    let value = RawJson::new(raw);
    value.is_null_marker()
        || kind == AttributeKind::LanguageProperty && value == RawJson::from(&serde_json::json!({NONE: NULL}))
}

/// Whether [`NULL`] occurs anywhere in a value.
fn has_null(value: &Value) -> bool {
    match value {
        Value::String(text) => text == NULL,
        Value::Array(elements) => elements.iter().any(has_null),
        Value::Object(fields) => fields.values().any(has_null),
        _ => false,
    }
}
