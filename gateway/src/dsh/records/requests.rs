//! `/tidegate/v1/streams/{name}/records` and `latest`.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::extract::{Request, State};
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use futures_util::stream;
use hyper::header::{CONNECTION, CONTENT_TYPE, HeaderValue};
use hyper::http::request::Parts;
use hyper::{StatusCode, Uri};
use serde_json::{Value, json};
use tokio::sync::watch;
use tokio::time::sleep;

use super::new_record::NewRecord;
use super::selection::{Page, Selection};
use super::{keys, rendering};
use crate::access::{LastingLogin, Principal, Role};
use crate::dsh::error::Error;
use crate::dsh::log::{EXTERNAL, Mark, Place};
use crate::dsh::streams::{Publisher, Stream};
use crate::dsh::{App, AppState};
use crate::http::caller::Caller;
use crate::http::keep_alive::GoesOn;
use crate::http::problem::{Kind, Problem};
use crate::http::reply::plain;
use crate::http::request::{Names, json_limits, parameter, query, read_body};
use crate::store::StoreError;

const ROLE: Role = Role::TidegateStreamData;
/// An answer that goes on says so when nothing comes, so that both ends notice if the other is gone.
const SIGN_OF_LIFE: Duration = Duration::from_secs(20);

/// POST of a record. Its answer follows the commit.
pub(crate) async fn create(
    State(app): AppState,
    caller: Caller,
    Names(name): Names<String>,
    request: Request,
) -> Result<Response, Error> {
    let principal = caller.require(ROLE)?;
    let (Parts { headers, .. }, body) = request.into_parts();
    let body = read_body(&app, &headers, body, app.body_limit()).await?;
    let stream = permitted_stream(&app, &caller, &name)?;
    let origin = origin(principal)?;
    let (receipt, fault) = match NewRecord::parse(&body, &json_limits(&app.config))? {
        NewRecord::Plain(name, publication) => {
            let publisher = Publisher::service(origin, name.as_deref().unwrap_or(&principal.user));
            (stream.publish(&publisher, publication).await, None)
        }
        NewRecord::Enveloped(envelopes) => {
            let fault = envelopes.fault(origin);
            (stream.append(&origin.into(), envelopes).await, fault)
        }
    };
    let Place { origin, partition, offset } = receipt.await?;
    let mut body = json!({"origin": &*origin, "partition": partition, "offset": offset});
    if let Some(fault) = fault {
        body["fault"] = fault.to_string().into();
    }
    Ok((StatusCode::CREATED, plain(&body)).into_response())
}

/// GET of records, or of all that come.
pub(crate) async fn list(
    State(app): AppState,
    caller: Caller,
    Names(name): Names<String>,
    uri: Uri,
) -> Result<Response, Error> {
    caller.require(ROLE)?;
    let stream = permitted_stream(&app, &caller, &name)?;
    let mut selection = Selection::parse(&query(&uri))?;
    if selection.follows {
        let login = LastingLogin::new(&app.auth, caller.principal);
        return Ok(follow(app, login, stream, selection));
    }
    let Page { records, more } = selection.next(&stream).await?;
    let next = format!("{}/tidegate/v1/streams/{name}/records?{}", caller.base_url, selection.query());
    let records: Vec<Value> = records.iter().map(rendering::record).collect();
    Ok(plain(&json!({"records": records, "more": more, "next": next})))
}

/// GET of latest values.
pub(crate) async fn latest(
    State(app): AppState,
    caller: Caller,
    Names(name): Names<String>,
    uri: Uri,
) -> Result<Response, Error> {
    caller.require(ROLE)?;
    let stream = permitted_stream(&app, &caller, &name)?;
    let query = query(&uri);
    let filter = parameter(&query, "key").unwrap_or("#");
    keys::filter(filter)?;
    let latest = stream.live.latest(filter);
    let values: Vec<_> = latest.iter().map(|(topic, publication)| rendering::latest(topic, publication)).collect();
    Ok(plain(&json!({"values": values})))
}

/// The stream `name`, if it is open to the caller's tenant.
fn permitted_stream(app: &App, caller: &Caller, name: &str) -> Result<Arc<Stream>, Error> {
    let stream = app.stream(name)?;
    stream.check_tenant(&caller.principal.tenant)?;
    Ok(stream)
}

/// A service writes as its own tenant.
fn origin(principal: &Principal) -> Result<&str, Problem> {
    if principal.tenant.as_str() == EXTERNAL {
        let message = "The tenant 'dsh' cannot write records, since its name stands for external clients.";
        return Err(Problem::new(Kind::Forbidden, message));
    }
    Ok(principal.tenant.as_str())
}

/// A line of JSON for each record, for as long as the client wants them, and may have them.
fn follow(app: Arc<App>, login: Option<LastingLogin>, stream: Arc<Stream>, mut selection: Selection) -> Response {
    let newest = stream.newest();
    selection.begin(*newest.borrow());
    let state = Following { app, login, stream, selection, newest };
    let lines = stream::unfold(state, async |mut following| {
        let lines = following.next().await?;
        Some((Ok::<_, Infallible>(lines), following))
    });
    let mut response = ([(CONTENT_TYPE, "application/x-ndjson")], Body::from_stream(lines)).into_response();
    response.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
    response.extensions_mut().insert(GoesOn);
    response
}

struct Following {
    app: Arc<App>,
    login: Option<LastingLogin>,
    stream: Arc<Stream>,
    selection: Selection,
    newest: watch::Receiver<Mark>,
}

impl Following {
    /// The next lines; an empty one if nothing has come for a while, `None` at the end.
    async fn next(&mut self) -> Option<Bytes> {
        loop {
            self.newest.mark_unchanged();
            let Page { records, more } = match self.selection.next(&self.stream).await {
                Ok(page) => page,
                Err(error) => return self.give_up(&error),
            };
            let principal = self.login.as_ref()?.principal()?;
            principal.require(ROLE).ok()?;
            self.stream.check_tenant(&principal.tenant).ok()?;
            if !records.is_empty() {
                let lines: String = records.iter().map(|record| format!("{}\n", rendering::record(record))).collect();
                return Some(lines.into());
            }
            if more {
                continue;
            }
            tokio::select! {
                () = self.app.closing.cancelled() => return None,
                () = self.stream.deleted.cancelled() => return None,
                changed = self.newest.changed() => changed.ok()?,
                () = sleep(SIGN_OF_LIFE) => return Some("\n".into()),
            }
        }
    }

    fn give_up(&self, error: &StoreError) -> Option<Bytes> {
        tracing::warn!(%error, cause = ?error, stream = &*self.stream.name, "records could not be read");
        None
    }
}
