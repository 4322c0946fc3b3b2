//! `DELETE /ngsi-ld/v1/entities`: deletes the entities that a query selects, or some of their attributes.

use axum::extract::State;
use axum::response::Response;
use hyper::{HeaderMap, StatusCode, Uri};

use super::query_conditions::EntitySelection;
use super::query_parameters::QueryParameters;
use super::scan::EntityScan;
use super::{EntityChange, commit_changes};
use crate::NgsiAppExtractor;
use crate::context::JsonLdContext;
use crate::entity_model::Entity;
use crate::error::Error;
use crate::names::{expand_name, is_system_name};
use crate::request::{NgsiCaller, context_from_headers};

/// The part of each entity that a purge deletes.
enum PurgeTarget {
    Entity,
    /// The attributes listed in `drop`.
    Attributes(Vec<Box<str>>),
    /// All attributes except those listed in `keep`.
    OtherAttributes(Vec<Box<str>>),
}

impl PurgeTarget {
    fn from_parameters(parameters: &QueryParameters<'_>, context: &JsonLdContext) -> Result<Self, Error> {
        let names = |parameter: &str, list: Vec<&str>| {
            let expand = |name: &str| {
                if is_system_name(name) {
                    return Err(Error::bad_request(format!(
                        "{parameter}: '{name}' is not an attribute and is never deleted"
                    )));
                }
                Ok(expand_name(context, name, parameter)?.into())
            };
            list.into_iter().map(expand).collect::<Result<_, _>>()
        };
        match (parameters.list("drop"), parameters.list("keep")) {
            (None, None) => Ok(Self::Entity),
            (Some(drop), None) => names("drop", drop).map(Self::Attributes),
            (None, Some(keep)) => names("keep", keep).map(Self::OtherAttributes),
            (Some(_), Some(_)) => Err(Error::bad_request("drop and keep cannot be combined")),
        }
    }

    /// Returns the purged entity, or `None` if the whole entity is deleted.
    fn apply(&self, entity: &Entity) -> Option<Entity> {
        let (names, keep_listed) = match self {
            Self::Entity => return None,
            Self::Attributes(names) => (names, false),
            Self::OtherAttributes(names) => (names, true),
        };
        let mut entity = entity.clone();
        entity.attributes.retain(|attribute| names.contains(&attribute.name) == keep_listed);
        Some(entity)
    }
}

/// Commits after each step of the scan, so a purge is not atomic. An interrupted purge can be repeated.
pub(crate) async fn purge(
    State(app): NgsiAppExtractor,
    caller: NgsiCaller,
    uri: Uri,
    headers: HeaderMap,
) -> Result<Response, Error> {
    let context = context_from_headers(&app, &caller, &headers).await?;
    let allowed = [EntitySelection::PARAMETERS, &["attrs", "drop", "keep"]].concat();
    let parameters = QueryParameters::parse(&uri, &allowed)?;
    parameters.refuse_empty(&allowed)?;
    let selection = EntitySelection::from_parameters(&parameters, &context)?;
    let target = PurgeTarget::from_parameters(&parameters, &context)?;
    let tenant = caller.existing_tenant(&app)?;
    let search = selection.clone().into_search(&caller);
    let mut scan = EntityScan::new(&app, &search).without_deadline();
    while let Some(matches) = scan.next().await? {
        let ids = || matches.iter().map(|scan_match| &*scan_match.stored.entity.id);
        let _locks = app.entities.lock(tenant, ids()).await;
        let (mut changes, now_ms) = (Vec::new(), app.clock.now_ms());
        for id in ids() {
            // The entity may have changed between the scan and the lock.
            let current = app.entities.get(tenant, id).await?;
            let Some(before) = current.filter(|stored| selection.matches(&stored.entity)) else { continue };
            let after = target.apply(&before.entity);
            if after.as_ref().is_none_or(|after| after.attributes.len() < before.entity.attributes.len()) {
                let after = after.map(|after| Entity { modified_ms: now_ms, ..after });
                changes.push(EntityChange { before: Some(before), after });
            }
        }
        if !changes.is_empty() {
            commit_changes(&app, tenant, changes).await?;
        }
    }
    Ok(caller.response(StatusCode::NO_CONTENT))
}
