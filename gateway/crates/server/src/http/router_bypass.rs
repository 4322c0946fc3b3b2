//! Bypasses the router for the most frequent device requests, which it would box and copy several times.
//!
//! These are the POST requests for measurements and events. A layer that is added to the router does not see them.

use std::sync::Arc;

use axum::Router;
use axum::body::Body;
use axum::extract::Request;
use axum::response::Response;
use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use hyper::Method;
use hyper::body::Incoming;
use hyper::header::ORIGIN;
use tower_service::Service as _;

use super::methods::HandlerFn;

/// A direct call of the handler that the router has for a POST to this path.
pub struct FastRoute {
    path: &'static str,
    call: Box<dyn Fn(Request) -> BoxFuture<'static, Response> + Send + Sync>,
}

impl FastRoute {
    /// `handler` and `state` must be those that the router has for `path`.
    pub fn post<T, S: Clone + Send + Sync + 'static>(
        path: &'static str,
        handler: impl HandlerFn<T, S>,
        state: S,
    ) -> Self {
        Self { path, call: Box::new(move |request| handler.clone().call(request, state.clone())) }
    }
}

/// The router and its fast routes. Cheap to clone.
#[derive(Clone)]
pub struct HttpHandlers {
    /// Serves every request that no fast route matches.
    pub router: Router,
    /// Tried before the router.
    pub fast_routes: Arc<[FastRoute]>,
}

impl HttpHandlers {
    pub(super) fn call(&self, request: Request<Incoming>) -> BoxFuture<'static, Response> {
        // Browsers need the CORS headers that the router adds.
        if request.method() == Method::POST
            && !request.headers().contains_key(ORIGIN)
            && let Some(route) = self.fast_routes.iter().find(|route| route.path == request.uri().path())
        {
            return (route.call)(request.map(Body::new));
        }
        self.router.clone().call(request).map(|Ok(response)| response).boxed()
    }
}
