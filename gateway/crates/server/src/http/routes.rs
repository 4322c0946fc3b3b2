//! Builds routers from tables of paths and methods. The OpenAPI document is checked against the same tables.

use std::borrow::Cow;

use axum::Router;
use axum::extract::Request;
use axum::middleware::{self, Next};
use axum::response::Response;
use axum::routing::MethodRouter;

use super::problem::Problem;
use super::shared_state::HandlerState;

/// A path and its handlers.
pub struct HttpRoute<S> {
    /// The path pattern, in the router's syntax.
    pub path: Cow<'static, str>,
    /// The methods, formatted for an `Allow` header. GET implies HEAD.
    pub allowed: &'static str,
    methods: MethodRouter<S>,
}

/// Creates one table entry. `allowed` lists `methods` as an `Allow` header does.
pub fn route<S>(path: impl Into<Cow<'static, str>>, allowed: &'static str, methods: MethodRouter<S>) -> HttpRoute<S> {
    HttpRoute { path: path.into(), allowed, methods }
}

/// Builds the router of a protocol family. The `stateful` routes take locks or change in-memory state, so they always
/// run to completion.
pub fn router<S: HandlerState + Clone>(
    stateful: impl Iterator<Item = HttpRoute<S>>,
    stateless: impl Iterator<Item = HttpRoute<S>>,
    state: S,
) -> Router {
    let add_route = |router: Router<S>, HttpRoute { path, allowed, methods }: HttpRoute<S>| {
        let method_not_allowed = move || async move { S::Error::from(Problem::method_not_allowed(allowed)) };
        router.route(&path, methods.fallback(method_not_allowed))
    };
    let stateful = stateful.fold(Router::new(), add_route);
    let stateless = stateless.fold(Router::new(), add_route);
    S::add_middleware(
        stateless.merge(stateful.route_layer(middleware::from_fn(run_to_completion::<S>))).with_state(state),
    )
}

/// Runs a request in its own task, because hyper drops the future when the client disconnects. In-memory state must be
/// updated after the commit, and locks must be held until then.
async fn run_to_completion<S: HandlerState>(request: Request, next: Next) -> Result<Response, S::Error> {
    let result = tokio::spawn(next.run(request)).await.map_err(|error| {
        tracing::error!(%error, "a request's task failed");
        Problem::internal("the request failed")
    });
    Ok(result?)
}
