//! The handlers of one path, by HTTP method.
//!
//! These functions are like those of `axum::routing`, but hide each handler's type from axum. axum would otherwise
//! instantiate its services for each of several hundred handlers.

use std::sync::Arc;

use axum::extract::Request;
use axum::handler::Handler;
use axum::response::Response;
use axum::routing::{MethodFilter, MethodRouter};
use futures_util::future::BoxFuture;

use super::revocable_body::tie_to_user;
use super::route_access::Access;
use super::shared_state::HandlerState;

/// The handlers of one path.
pub struct Methods<S>(Vec<Endpoint<S>>);

struct Endpoint<S> {
    name: &'static str,
    filter: MethodFilter,
    access: Access,
    handler: BoxedHandler<S>,
}

/// Runs around the handler of one method.
pub type Interceptor = Arc<dyn Fn(Request, NextHandler) -> BoxFuture<'static, Response> + Send + Sync>;
/// Calls the handler that an [`Interceptor`] wraps.
pub type NextHandler = Box<dyn FnOnce(Request) -> BoxFuture<'static, Response> + Send>;

/// An async function whose arguments are extractors.
pub trait HandlerFn<T, S>: Handler<T, S, Future = BoxFuture<'static, Response>> {}

impl<H: Handler<T, S, Future = BoxFuture<'static, Response>>, T, S> HandlerFn<T, S> for H {}

/// Handles the methods in `filter`. The `Allow` header lists them as `name`.
pub fn on<T: 'static, S: HandlerState + Clone>(
    name: &'static str,
    filter: MethodFilter,
    access: Access,
    handler: impl HandlerFn<T, S>,
) -> Methods<S> {
    Methods::none().on(name, filter, access, handler)
}

/// Handles GET and HEAD.
pub fn get<T: 'static, S: HandlerState + Clone>(access: Access, handler: impl HandlerFn<T, S>) -> Methods<S> {
    on("GET", MethodFilter::GET, access, handler)
}

/// Handles POST.
pub fn post<T: 'static, S: HandlerState + Clone>(access: Access, handler: impl HandlerFn<T, S>) -> Methods<S> {
    on("POST", MethodFilter::POST, access, handler)
}

/// Handles PUT.
pub fn put<T: 'static, S: HandlerState + Clone>(access: Access, handler: impl HandlerFn<T, S>) -> Methods<S> {
    on("PUT", MethodFilter::PUT, access, handler)
}

/// Handles DELETE.
pub fn delete<T: 'static, S: HandlerState + Clone>(access: Access, handler: impl HandlerFn<T, S>) -> Methods<S> {
    on("DELETE", MethodFilter::DELETE, access, handler)
}

impl<S: HandlerState + Clone> Methods<S> {
    pub(super) fn none() -> Self {
        Self(Vec::new())
    }

    /// Also handles GET and HEAD.
    pub fn get<T: 'static>(self, access: Access, handler: impl HandlerFn<T, S>) -> Self {
        self.on("GET", MethodFilter::GET, access, handler)
    }

    /// Also handles POST.
    pub fn post<T: 'static>(self, access: Access, handler: impl HandlerFn<T, S>) -> Self {
        self.on("POST", MethodFilter::POST, access, handler)
    }

    /// Also handles PUT.
    pub fn put<T: 'static>(self, access: Access, handler: impl HandlerFn<T, S>) -> Self {
        self.on("PUT", MethodFilter::PUT, access, handler)
    }

    /// Also handles PATCH.
    pub fn patch<T: 'static>(self, access: Access, handler: impl HandlerFn<T, S>) -> Self {
        self.on("PATCH", MethodFilter::PATCH, access, handler)
    }

    /// Also handles DELETE.
    pub fn delete<T: 'static>(self, access: Access, handler: impl HandlerFn<T, S>) -> Self {
        self.on("DELETE", MethodFilter::DELETE, access, handler)
    }

    /// The name of each method, in upper case, and who may call it.
    pub(super) fn access(&self) -> Vec<(&'static str, Access)> {
        self.0.iter().map(|endpoint| (endpoint.name, endpoint.access)).collect()
    }

    pub(super) fn into_router(self) -> MethodRouter<S> {
        self.0.into_iter().fold(MethodRouter::new(), |router, endpoint| router.on(endpoint.filter, endpoint.handler))
    }

    pub(super) fn intercept(&mut self, select: &dyn Fn(MethodFilter) -> Option<Interceptor>) {
        for Endpoint { filter, handler, .. } in &mut self.0 {
            let Some(interceptor) = select(*filter) else { continue };
            let inner = handler.0.clone();
            handler.0 = Arc::new(move |request, state| {
                let inner = inner.clone();
                interceptor(request, Box::new(move |request| inner(request, state)))
            });
        }
    }

    fn on<T: 'static>(
        mut self,
        name: &'static str,
        filter: MethodFilter,
        access: Access,
        handler: impl HandlerFn<T, S>,
    ) -> Self {
        let handler = BoxedHandler(Arc::new(move |request, state| handler.clone().call(request, state)));
        self.0.push(Endpoint { name, filter, access, handler: handler.guarded_by(access) });
        self
    }
}

#[derive(Clone)]
struct BoxedHandler<S>(Arc<dyn Fn(Request, S) -> BoxFuture<'static, Response> + Send + Sync>);

impl<S: HandlerState + Clone> BoxedHandler<S> {
    fn guarded_by(self, access: Access) -> Self {
        Self(Arc::new(move |request, state| {
            if !access.needs_user(&state.shared().config) {
                return (self.0)(request, state);
            }
            let handler = self.0.clone();
            Box::pin(async move {
                let (mut parts, body) = request.into_parts();
                let user = match access.admit(&mut parts, &state).await {
                    Ok(user) => user,
                    Err(refusal) => return refusal,
                };
                let response = handler(Request::from_parts(parts, body), state.clone()).await;
                tie_to_user(response, &state.shared().auth, user)
            })
        }))
    }
}

impl<S: Clone + Send + Sync + 'static> Handler<(), S> for BoxedHandler<S> {
    type Future = BoxFuture<'static, Response>;

    fn call(self, request: Request, state: S) -> Self::Future {
        (self.0)(request, state)
    }
}
