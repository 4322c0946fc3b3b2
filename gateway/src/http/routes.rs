//! Routers made of tables of paths and methods: the OpenAPI document is held against the same tables.

use std::borrow::Cow;

use axum::Router;
use axum::extract::Request;
use axum::middleware::{self, Next};
use axum::response::Response;
use axum::routing::MethodRouter;

use super::problem::Problem;
use super::shared_state::HandlerState;

/// A path and what it answers.
pub(crate) struct Route<S> {
    /// As the router matches it.
    pub(crate) path: Cow<'static, str>,
    /// The methods, as an `Allow` header names them; HEAD comes with GET.
    pub(crate) allowed: &'static str,
    methods: MethodRouter<S>,
}

pub(crate) fn route<S>(
    path: impl Into<Cow<'static, str>>,
    allowed: &'static str,
    methods: MethodRouter<S>,
) -> Route<S> {
    Route { path: path.into(), allowed, methods }
}

/// The router of a family. `changing` are the routes that take locks or change memory: they are carried out to their end.
pub(crate) fn router<S: HandlerState>(
    changing: impl Iterator<Item = Route<S>>,
    others: impl Iterator<Item = Route<S>>,
    state: S,
) -> Router {
    let add = |router: Router<S>, Route { path, allowed, methods }: Route<S>| {
        let refuse = move || async move { S::Error::from(Problem::method_not_allowed(allowed)) };
        router.route(&path, methods.fallback(refuse))
    };
    let changing = changing.fold(Router::new(), add);
    let others = others.fold(Router::new(), add);
    S::add_middleware(others.merge(changing.route_layer(middleware::from_fn(to_the_end::<S>))).with_state(state))
}

/// Carries a request out to its end even if the client goes away, since hyper would drop it: memory follows its commit, and
/// locks are held until then.
async fn to_the_end<S: HandlerState>(request: Request, next: Next) -> Result<Response, S::Error> {
    let done = tokio::spawn(next.run(request)).await.map_err(|error| {
        tracing::error!(%error, "a request was not carried out");
        Problem::internal("the request failed")
    });
    Ok(done?)
}
