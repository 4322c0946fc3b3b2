//! Parses entities in requests, in any of the three representations: normalized, concise and simplified.

use serde_json::Value;

use super::{Attribute, Instance, Json, Kind, NULL};
use crate::base::json::{InvalidInput, JsonFields, JsonLimits, for_each_element, is_null, string};
use crate::base::timestamps;
use crate::ngsi::context::Context;
use crate::ngsi::names::{is_name, is_uri};
use crate::ngsi::query::geometry;
use crate::ngsi::query::scopes::is_scope;

/// Fields that the gateway sets or adds to responses. They are ignored in requests.
const SET_HERE: [&str; 6] = ["createdAt", "modifiedAt", "deletedAt", "instanceId", "entity", "entityList"];
/// Fields of an attribute that are not sub-attributes.
const DETAILS: [&str; 7] =
    ["observedAt", "unitCode", "objectType", "valueType", "lang", "entityIdSealed", "entityTypeSealed"];
/// Names that an attribute cannot have, because they are fields of attributes.
const NO_ATTRIBUTES: [&str; 4] = ["datasetId", "instanceId", "observedAt", "unitCode"];
/// Attributes that must be GeoProperties.
const PLACES: [&str; 3] = ["location", "observationSpace", "operationSpace"];
/// The attribute that holds a proof, which names the entity that it is about.
const PROOF: &str = "ngsildproof";
/// The nesting limit for sub-attributes.
const WITHIN: usize = 16;
const ID_BYTES: usize = 2_048;
/// Stands for the default dataset, or for no language.
pub(crate) const NONE: &str = "@none";

/// Where a request may use [`NULL`] to delete something.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Nulls {
    Refused,
    /// Only in place of an attribute or one of its fields.
    Attributes,
    /// Also inside values.
    Anywhere,
}

/// Parses entities, fragments and attributes.
#[derive(Clone, Copy)]
pub(crate) struct Reader<'a> {
    /// Expands the names in the request.
    pub(crate) context: &'a Context,
    pub(crate) limits: &'a JsonLimits,
    pub(crate) nulls: Nulls,
    /// How many attributes enclose the one being parsed.
    depth: usize,
}

/// A whole or partial entity from a request.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Fragment {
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
    pub(crate) kind: Option<Kind>,
    /// Whether the request has an explicit `type`.
    pub(crate) is_typed: bool,
    /// `None` only in a partial update or a deletion.
    pub(crate) value: Option<Json>,
    pub(crate) dataset: Option<Box<str>>,
    /// A value of `None` deletes the field.
    pub(crate) details: Vec<(Box<str>, Option<Json>)>,
    /// Sub-attributes.
    pub(crate) attributes: Vec<NewAttribute>,
    /// Whether the instance is to be deleted.
    pub(crate) is_deleted: bool,
}

impl NewInstance {
    /// Builds a new stored instance.
    pub(crate) fn create(&self, name: &str, now_ms: i64) -> Result<Instance, InvalidInput> {
        let value = self.value.clone().ok_or_else(|| InvalidInput::new(name, "has no value"))?;
        let attributes = self.attributes.iter().filter_map(|attribute| attribute.create(now_ms).transpose());
        Ok(Instance {
            kind: self.kind.unwrap_or_else(|| Self::kind_of(&value)),
            value,
            dataset: self.dataset.clone(),
            details: self.details.iter().filter_map(|(name, value)| Some((name.clone(), value.clone()?))).collect(),
            attributes: attributes.collect::<Result<_, _>>()?,
            created_ms: now_ms,
            modified_ms: now_ms,
        })
    }

    /// Infers the kind of a plain value.
    fn kind_of(value: &Json) -> Kind {
        if value.as_str().starts_with('{') && geometry::parse(&value.value()).is_ok() {
            Kind::GeoProperty
        } else {
            Kind::Property
        }
    }
}

impl NewAttribute {
    /// Builds a new stored attribute. Returns `None` if all its instances are deletions.
    pub(crate) fn create(&self, now_ms: i64) -> Result<Option<Attribute>, InvalidInput> {
        let instances = self.instances.iter().filter(|instance| !instance.is_deleted);
        let instances: Vec<_> = instances.map(|one| one.create(&self.name, now_ms)).collect::<Result<_, _>>()?;
        Ok((!instances.is_empty()).then(|| Attribute { name: self.name.clone(), instances }))
    }
}

impl<'a> Reader<'a> {
    pub(crate) fn new(context: &'a Context, limits: &'a JsonLimits, nulls: Nulls) -> Self {
        Self { context, limits, nulls, depth: 0 }
    }

    /// Parses a whole or partial entity.
    ///
    /// # Errors
    /// Reports the first invalid field.
    pub(crate) fn fragment(&self, members: &JsonFields<'_>) -> Result<Fragment, InvalidInput> {
        let mut fragment = Fragment::default();
        for member in members {
            match &*member.name {
                "@context" => {}
                "id" | "@id" => fragment.id = Some(id(member.raw)?),
                "type" | "@type" => fragment.types = self.types(member.raw)?,
                "scope" => fragment.scopes = Some(self.scopes(member.raw)?),
                "expiresAt" => {
                    return Err(InvalidInput::new("expiresAt", "is not supported: delete the entity instead"));
                }
                name if SET_HERE[..3].contains(&name) => {}
                name if NO_ATTRIBUTES.contains(&name) => {
                    return Err(InvalidInput::new(name, "cannot be the name of an attribute"));
                }
                name => {
                    let attribute = self.attribute(name, member.raw)?;
                    if fragment.attributes.iter().any(|known| known.name == attribute.name) {
                        return Err(InvalidInput::new(name, "occurs twice"));
                    }
                    fragment.attributes.push(attribute);
                }
            }
        }
        Ok(fragment)
    }

    /// Parses an attribute. `name` is not yet expanded.
    pub(crate) fn attribute(&self, name: &str, raw: &str) -> Result<NewAttribute, InvalidInput> {
        if !is_name(name) {
            return Err(InvalidInput::new(name, "must begin with a letter, and have letters, digits and _ only"));
        }
        if self.depth > WITHIN {
            return Err(InvalidInput::new(name, format!("is nested in more than {WITHIN} attributes")));
        }
        let within = |invalid: InvalidInput| invalid.within(name);
        let mut instances = Vec::new();
        if self.is_list_of_instances(raw) {
            for_each_element(raw, |raw| {
                instances.push(self.instance(name, raw, false)?);
                Ok(())
            })
            .map_err(within)?;
        } else if let Some(values) = datasets(raw, self.limits) {
            for member in &JsonFields::from_validated(values, self.limits).map_err(within)? {
                let dataset = (member.name != NONE).then(|| Box::from(&*member.name));
                instances.push(NewInstance { dataset, ..self.instance(name, member.raw, false).map_err(within)? });
            }
        } else {
            instances.push(self.instance(name, raw, false).map_err(within)?);
        }
        let twice = instances
            .iter()
            .enumerate()
            .find(|(at, one)| instances[..*at].iter().any(|other: &NewInstance| other.dataset == one.dataset));
        if let Some((_, twice)) = twice {
            let reason = match &twice.dataset {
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
    pub(crate) fn instance(&self, name: &str, raw: &str, is_partial: bool) -> Result<NewInstance, InvalidInput> {
        if !raw.starts_with('{') {
            return self.plain(name, raw);
        }
        let members = JsonFields::from_validated(raw, self.limits)?;
        let named = members.get("type").or_else(|| members.get("@type")).and_then(|raw| string(raw, "type").ok());
        let kind = named.as_deref().and_then(Kind::named);
        let has_value = |kind: &Kind| members.get(kind.members().0).is_some();
        let inferred = Kind::ALL.into_iter().filter(|kind| *kind != Kind::GeoProperty).find(has_value);
        match (kind, &named) {
            (None, Some(named)) if inferred.is_some() => {
                Err(InvalidInput::new("type", format!("'{named}' is not an attribute type")))
            }
            // The object is itself the value.
            (None, Some(_)) => self.plain(name, raw),
            (None, None) if inferred.is_none() && !is_partial => self.plain(name, raw),
            _ => self.reified(name, &members, kind, kind.or(inferred), is_partial),
        }
    }

    /// Parses a bare value, as in the simplified and concise representations.
    fn plain(&self, name: &str, raw: &str) -> Result<NewInstance, InvalidInput> {
        let value = Json::new(raw);
        if value.is_null() && self.nulls != Nulls::Refused {
            return Ok(NewInstance { is_deleted: true, ..NewInstance::default() });
        }
        if is_null(raw) {
            return Err(InvalidInput::new("", format!("must not be null; to delete it, use \"{NULL}\"")));
        }
        let kind = NewInstance::kind_of(&value);
        if kind != Kind::GeoProperty && PLACES.contains(&name) {
            geometry::parse(&value.value())?;
        }
        let value = self.value(if kind == Kind::GeoProperty { kind } else { Kind::Property }, raw)?;
        Ok(NewInstance { value: Some(value), ..NewInstance::default() })
    }

    /// Parses an object that has a value and metadata. `declared_kind` is the object's explicit `type`.
    fn reified(
        &self,
        name: &str,
        members: &JsonFields<'_>,
        written: Option<Kind>,
        kind: Option<Kind>,
        is_partial: bool,
    ) -> Result<NewInstance, InvalidInput> {
        let mut instance = NewInstance { kind, is_typed: written.is_some(), ..NewInstance::default() };
        for member in members {
            match &*member.name {
                "type" | "@type" => {}
                name if SET_HERE.contains(&name) => {}
                "@context" => return Err(InvalidInput::new("@context", "must not be within an attribute")),
                "datasetId" => instance.dataset = dataset(member.raw)?,
                known if kind.is_some_and(|kind| known == kind.members().0) => {
                    let kind = kind.unwrap_or(Kind::Property);
                    if is_deletion(kind, member.raw) && self.nulls != Nulls::Refused {
                        instance.is_deleted = true;
                        continue;
                    }
                    let value = self.value(kind, member.raw).map_err(|invalid| invalid.within(known))?;
                    if written.is_none() && kind == Kind::Property {
                        instance.kind = Some(NewInstance::kind_of(&value));
                    }
                    instance.value = Some(value);
                }
                known if Kind::ALL.iter().any(|kind| [kind.members().0, kind.members().1].contains(&known)) => {
                    let kind = kind.map_or("an attribute", Kind::name);
                    return Err(InvalidInput::new(known, format!("cannot be a field of {kind}")));
                }
                known if DETAILS.contains(&known) => {
                    instance.details.push((known.into(), self.detail(name, kind, known, member.raw)?));
                }
                name => {
                    let inner = Reader { depth: self.depth + 1, ..*self };
                    instance.attributes.push(inner.attribute(name, member.raw)?);
                }
            }
        }
        if instance.value.is_none() && !instance.is_deleted && !is_partial {
            let member = kind.map_or("value", |kind| kind.members().0);
            return Err(InvalidInput::new(member, "is missing"));
        }
        if let Some(value) = instance.value.as_ref().filter(|_| PLACES.contains(&name))
            && instance.kind != Some(Kind::GeoProperty)
        {
            if !instance.is_typed {
                geometry::parse(&value.value()).map_err(|invalid| invalid.within("value"))?;
            }
            return Err(InvalidInput::new("type", "must be GeoProperty"));
        }
        if name == PROOF && instance.value.as_ref().is_some_and(|value| !value.as_str().starts_with('{')) {
            return Err(InvalidInput::new("value", "must be an object with a proof"));
        }
        Ok(instance)
    }

    /// Validates a value for its kind and converts it to the stored form.
    fn value(&self, kind: Kind, raw: &str) -> Result<Json, InvalidInput> {
        let value = Json::new(raw);
        if is_null(raw) {
            return Err(InvalidInput::new("", format!("must not be null; to delete it, use \"{NULL}\"")));
        }
        // The caller has already handled deletions. Inside a value, the null marker is only allowed in a merge.
        if self.nulls != Nulls::Anywhere && raw.contains(NULL) && has_null(&value.value()) {
            return Err(InvalidInput::new("", format!("\"{NULL}\" cannot be stored")));
        }
        match kind {
            Kind::Property => Ok(value),
            Kind::GeoProperty => {
                let mut tree = value.value();
                if let Value::String(text) = &tree {
                    tree =
                        serde_json::from_str(text).map_err(|_| InvalidInput::new("", "must be a GeoJSON geometry"))?;
                }
                geometry::parse(&tree)?;
                Ok(if value.as_str().starts_with('{') { value } else { Json::from(&tree) })
            }
            Kind::Relationship => {
                let objects = value.texts();
                let is_whole = value.value().as_array().is_none_or(|all| all.len() == objects.len());
                if objects.is_empty() || !is_whole || !objects.iter().all(|object| is_uri(object)) {
                    return Err(InvalidInput::new("", "must be a URI, or an array of URIs"));
                }
                Ok(value)
            }
            Kind::LanguageProperty => {
                let is_text = |value: &Value| {
                    value.is_string() || value.as_array().is_some_and(|all| all.iter().all(Value::is_string))
                };
                let is_map = value.value().as_object().is_some_and(|map| {
                    !map.is_empty() && map.iter().all(|(language, text)| !language.is_empty() && is_text(text))
                });
                if is_map { Ok(value) } else { Err(InvalidInput::new("", "must be an object of languages and texts")) }
            }
            Kind::VocabProperty => {
                let expand = |name: &Value| Some(Value::String(self.context.expand(name.as_str()?).into_owned()));
                let expanded = match value.value() {
                    Value::Array(all) => all.iter().map(expand).collect::<Option<Vec<_>>>().map(Value::Array),
                    one => expand(&one),
                };
                expanded
                    .as_ref()
                    .map(Json::from)
                    .ok_or_else(|| InvalidInput::new("", "must be a string, or an array of strings"))
            }
            Kind::JsonProperty => match value.value() {
                Value::Object(_) => Ok(value),
                Value::Array(all) if all.iter().all(Value::is_object) => Ok(value),
                _ => Err(InvalidInput::new("", "must be an object, or an array of objects")),
            },
            Kind::ListProperty => {
                if raw.starts_with('[') {
                    Ok(value)
                } else {
                    Err(InvalidInput::new("", "must be an array"))
                }
            }
            Kind::ListRelationship => {
                let object = |one: &Value| one.as_str().or_else(|| one["object"].as_str()).map(str::to_owned);
                let tree = value.value();
                let objects = tree.as_array().and_then(|all| all.iter().map(object).collect::<Option<Vec<_>>>());
                match objects.filter(|objects| objects.iter().all(|object| is_uri(object))) {
                    Some(objects) => Ok(Json::from(&Value::from(objects))),
                    None => Err(InvalidInput::new("", "must be an array of URIs")),
                }
            }
        }
    }

    /// Parses a field that is not a sub-attribute. Returns `None` if the field is to be deleted.
    fn detail(&self, of: &str, kind: Option<Kind>, name: &str, raw: &str) -> Result<Option<Json>, InvalidInput> {
        let text = string(raw, name)?;
        if text == NULL {
            return match self.nulls {
                Nulls::Refused => Err(InvalidInput::new(name, format!("\"{NULL}\" cannot be stored"))),
                _ => Ok(None),
            };
        }
        let kind = kind.unwrap_or(Kind::Property);
        let belongs = match name {
            "unitCode" => matches!(kind, Kind::Property | Kind::ListProperty),
            "objectType" => matches!(kind, Kind::Relationship | Kind::ListRelationship),
            "valueType" if kind == Kind::LanguageProperty => text == "langString",
            "valueType" => !matches!(kind, Kind::Relationship | Kind::ListRelationship),
            "entityIdSealed" | "entityTypeSealed" => of == PROOF,
            _ => true,
        };
        if !belongs {
            return Err(InvalidInput::new(name, format!("cannot be a field of this {}", kind.name())));
        }
        match name {
            "observedAt" if !text.ends_with('Z') || timestamps::parse(&text).is_err() => {
                Err(InvalidInput::new(name, "must be a time in UTC, such as 2026-01-31T12:00:00Z"))
            }
            "observedAt" if text.contains(' ') => Ok(Some(Json::text(&text.replace(' ', "T")))),
            "objectType" | "entityTypeSealed" => Ok(Some(Json::text(&self.context.expand(&text)))),
            _ => Ok(Some(Json::new(raw))),
        }
    }

    /// Whether `raw` is an array of instances, one for each dataset, rather than an array value.
    fn is_list_of_instances(&self, raw: &str) -> bool {
        let mut count = 0;
        let is_instance = |raw: &str| {
            let Some(members) = JsonFields::from_validated(raw, self.limits).ok().filter(|_| raw.starts_with('{'))
            else {
                return false;
            };
            let kind = members.get("type").and_then(|raw| string(raw, "").ok()).and_then(|name| Kind::named(&name));
            kind.is_some() || Kind::ALL.iter().any(|kind| members.get(kind.members().0).is_some())
        };
        let all = for_each_element(raw, |raw| {
            count += 1;
            if is_instance(raw) { Ok(()) } else { Err(InvalidInput::new("", "")) }
        });
        raw.starts_with('[') && count > 0 && all.is_ok()
    }

    fn types(&self, raw: &str) -> Result<Vec<Box<str>>, InvalidInput> {
        let names = Json::new(raw).texts();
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

    fn scopes(&self, raw: &str) -> Result<Vec<Box<str>>, InvalidInput> {
        let scopes = Json::new(raw).texts();
        if scopes == [NULL] && self.nulls != Nulls::Refused {
            return Ok(Vec::new());
        }
        if scopes.is_empty() || !scopes.iter().all(|scope| is_scope(scope)) {
            return Err(InvalidInput::new("scope", "must be a path such as /Madrid/Gardens, or an array of paths"));
        }
        Ok(scopes.into_iter().map(Box::from).collect())
    }
}

pub(crate) fn id(raw: &str) -> Result<Box<str>, InvalidInput> {
    let id = string(raw, "id")?;
    if id.len() > ID_BYTES {
        Err(InvalidInput::new("id", format!("must have at most {ID_BYTES} bytes")))
    } else if is_uri(&id) && id != NULL {
        Ok(id.into())
    } else {
        Err(InvalidInput::new("id", "must be a URI, such as urn:ngsi-ld:Room:1"))
    }
}

/// Returns `None` for the default instance.
fn dataset(raw: &str) -> Result<Option<Box<str>>, InvalidInput> {
    let text = string(raw, "datasetId")?;
    match &*text {
        NONE => Ok(None),
        text if is_uri(text) && text != NULL => Ok(Some(text.into())),
        _ => Err(InvalidInput::new("datasetId", "must be a URI, or @none")),
    }
}

/// Returns the `dataset` object of a multi-instance attribute in the simplified representation.
fn datasets<'a>(raw: &'a str, limits: &JsonLimits) -> Option<&'a str> {
    let members = JsonFields::from_validated(raw, limits).ok().filter(|members| members.iter().count() == 1)?;
    members.get("dataset").filter(|values| values.starts_with('{'))
}

/// Whether the value requests the deletion of its attribute.
fn is_deletion(kind: Kind, raw: &str) -> bool {
    let value = Json::new(raw);
    value.is_null() || kind == Kind::LanguageProperty && value == Json::from(&serde_json::json!({NONE: NULL}))
}

/// Whether [`NULL`] occurs anywhere in a value.
fn has_null(value: &Value) -> bool {
    match value {
        Value::String(text) => text == NULL,
        Value::Array(all) => all.iter().any(has_null),
        Value::Object(members) => members.values().any(has_null),
        _ => false,
    }
}
