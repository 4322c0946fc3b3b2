//! `/ngsi-ld/v1/jsonldContexts`

use axum::extract::{FromRequestParts as _, Request, State};
use axum::response::Response;
use hyper::header::{AUTHORIZATION, LOCATION};
use hyper::http::request::Parts;
use hyper::{StatusCode, Uri};
use serde_json::{Value, json};

use super::library::{Document, Kind, PATH};
use crate::base::json::Members;
use crate::base::message::Tenant;
use crate::base::random::random;
use crate::base::time;
use crate::http::reply::plain;
use crate::http::request::{Names, json_limits};
use crate::ngsi::entities::parameters::Parameters;
use crate::ngsi::error::{Error, Kind as ErrorKind};
use crate::ngsi::request::{Asker, ReadAccess, WriteAccess, read};
use crate::ngsi::tenants::{HEADER, named_by_header};
use crate::ngsi::{App, AppState};

/// POST.
pub(crate) async fn create(
    State(app): AppState,
    WriteAccess(asker): WriteAccess,
    request: Request,
) -> Result<Response, Error> {
    let (parts, body) = request.into_parts();
    let (text, _) = read(&app, &parts.headers, body).await?;
    let members = Members::parse(&text, &json_limits(&app.config))?;
    let context = members.get("@context").ok_or_else(|| Error::bad("@context: is missing"))?;
    let context: Value = serde_json::from_str(context).map_err(|error| Error::bad(error.to_string()))?;
    if !context.is_object() && !context.is_array() {
        return Err(Error::bad("@context: must be an object of terms, or an array of objects and URLs"));
    }
    // Whether it can be used shows now rather than later.
    app.contexts.context(&asker.tenant, &context).await?;
    app.tenants.create(&asker.tenant).await?;
    let id = format!("{:032x}", u128::from_be_bytes(random()));
    app.contexts.add(&asker.tenant, &id, None, Kind::Hosted, context).await?;
    Ok(asker.answer((StatusCode::CREATED, [(LOCATION, format!("{PATH}{id}"))])))
}

/// GET of all.
pub(crate) async fn list(State(app): AppState, ReadAccess(asker): ReadAccess, uri: Uri) -> Result<Response, Error> {
    let parameters = Parameters::of(&uri, &["details", "kind"])?;
    let wanted = Kind::named;
    let kind = match parameters.get("kind") {
        None => None,
        Some(name) => {
            Some(wanted(name).ok_or_else(|| Error::bad("kind: must be Hosted, Cached or ImplicitlyCreated"))?)
        }
    };
    let details = parameters.flag("details")?;
    let all = app.contexts.list(asker.existing(&app)?);
    let all = all.iter().filter(|document| kind.is_none_or(|kind| kind == document.kind));
    let shown: Vec<_> =
        all.map(|document| if details { describe(&asker, document) } else { json!(url(&asker, document)) }).collect();
    Ok(asker.answer(plain(&json!(shown))))
}

/// GET of one.
///
/// Notifications link to hosted contexts, and their receivers have no login. So the plain URL of a hosted context
/// works without one; its id has 128 bits and is listed only to users.
pub(crate) async fn get(State(app): AppState, Names(id): Names<String>, mut parts: Parts) -> Result<Response, Error> {
    let is_plain_link = parts.uri.query().is_none()
        && !parts.headers.contains_key(AUTHORIZATION)
        && !parts.headers.contains_key(HEADER);
    let is_active = |tenant: &Tenant| named_by_header(tenant).is_some() || app.auth.knows(tenant);
    if is_plain_link && let Some(document) = app.contexts.hosted(&id, is_active) {
        return Ok(plain(&json!({"@context": document.body})));
    }
    let ReadAccess(asker) = ReadAccess::from_request_parts(&mut parts, &app).await?;
    let document = existing(&app, &asker, &id)?;
    if Parameters::of(&parts.uri, &["details"])?.flag("details")? {
        return Ok(asker.answer(plain(&describe(&asker, &document))));
    }
    if document.kind == Kind::Cached {
        let reason = "this context is a copy of one that lies elsewhere; ask there, or with details=true";
        return Err(Error::new(ErrorKind::OperationNotSupported, reason));
    }
    Ok(asker.answer(plain(&json!({"@context": document.body}))))
}

/// DELETE, or another fetch.
pub(crate) async fn delete(
    State(app): AppState,
    WriteAccess(asker): WriteAccess,
    Names(id): Names<String>,
    uri: Uri,
) -> Result<Response, Error> {
    let document = existing(&app, &asker, &id)?;
    if Parameters::of(&uri, &["reload"])?.flag("reload")? {
        if document.kind != Kind::Cached {
            return Err(Error::bad("reload: is for contexts that were fetched"));
        }
        app.contexts.reload(&asker.tenant, &document).await?;
    } else {
        app.contexts.remove(&asker.tenant, &document).await?;
    }
    Ok(asker.answer(StatusCode::NO_CONTENT))
}

fn existing(app: &App, asker: &Asker, id: &str) -> Result<std::sync::Arc<Document>, Error> {
    let document = app.contexts.get(asker.existing(app)?, id);
    document.ok_or_else(|| Error::not_found(format!("there is no context '{id}'")))
}

fn url(asker: &Asker, document: &Document) -> String {
    document.url.as_deref().map_or_else(|| format!("{}{PATH}{}", asker.base_url, document.id), str::to_owned)
}

fn describe(asker: &Asker, document: &Document) -> Value {
    let (last_ms, hits) = *document.used.lock().unwrap_or_else(std::sync::PoisonError::into_inner);
    let mut described = json!({
        "URL": url(asker, document),
        "localId": document.id,
        "kind": document.kind.name(),
        "timestamp": time::text(document.created_ms),
        "numberOfHits": hits,
    });
    if let Some(last_ms) = last_ms {
        described["lastUsage"] = time::text(last_ms).into();
    }
    described
}
