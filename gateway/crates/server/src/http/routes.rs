//! Builds routers from lists of routes. The OpenAPI document is generated from, or checked against, the same lists.

use std::borrow::Cow;
use std::sync::Arc;

use axum::Router;
use axum::extract::Request;
use axum::middleware::{self, Next};
use axum::response::Response;
use axum::routing::MethodFilter;

use super::methods::{HandlerFn, Interceptor, Methods};
use super::openapi::{Operation, Parameter};
use super::problem::Problem;
use super::route_access::Access;
use super::shared_state::HandlerState;

/// Only a test generates the OpenAPI document. A release build drops the functions that describe routes, so that they
/// are not compiled.
const KEEPS_DESCRIPTIONS: bool = cfg!(debug_assertions);

type Describe<T> = Arc<dyn Fn() -> T + Send + Sync>;

/// A path and its handlers.
pub struct HttpRoute<S> {
    /// The path pattern, in the router's syntax.
    pub path: Cow<'static, str>,
    /// What the OpenAPI document says about the path.
    pub description: RouteDescription,
    methods: Methods<S>,
    is_stateless: bool,
}

/// The functions that describe a route in the OpenAPI document. A release build has none, nor has a route whose part of
/// that document is written by hand.
#[derive(Clone, Default)]
pub struct RouteDescription {
    /// The parameters that all methods have.
    pub parameters: Vec<Describe<Parameter>>,
    /// Each method, in upper case, with its operation.
    pub operations: Vec<(&'static str, Describe<Operation>)>,
}

/// A route whose part of the OpenAPI document is written by hand, as for the APIs that others define.
pub fn route<S>(path: impl Into<Cow<'static, str>>, methods: Methods<S>) -> HttpRoute<S> {
    let description = RouteDescription::default();
    HttpRoute { path: path.into(), description, methods, is_stateless: false }
}

impl<S: HandlerState + Clone> HttpRoute<S> {
    /// A route whose part of the OpenAPI document is generated. It has no methods yet.
    pub fn new(path: impl Into<Cow<'static, str>>) -> Self {
        route(path, Methods::none())
    }

    /// Each method, in upper case, and who may call it. GET implies HEAD.
    pub fn access(&self) -> Vec<(&'static str, Access)> {
        self.methods.access()
    }

    /// Describes a parameter that all methods have. Each placeholder in the path needs one.
    pub fn parameter(mut self, describe: impl Fn() -> Parameter + Send + Sync + 'static) -> Self {
        if KEEPS_DESCRIPTIONS {
            self.description.parameters.push(Arc::new(describe));
        }
        self
    }

    /// Handles GET and HEAD.
    pub fn get<T: 'static>(
        self,
        access: Access,
        handler: impl HandlerFn<T, S>,
        describe: impl Fn() -> Operation + Send + Sync + 'static,
    ) -> Self {
        Self { methods: self.methods.get(access, handler), ..self }.add_operation("GET", describe)
    }

    /// Handles POST.
    pub fn post<T: 'static>(
        self,
        access: Access,
        handler: impl HandlerFn<T, S>,
        describe: impl Fn() -> Operation + Send + Sync + 'static,
    ) -> Self {
        Self { methods: self.methods.post(access, handler), ..self }.add_operation("POST", describe)
    }

    /// Handles PUT.
    pub fn put<T: 'static>(
        self,
        access: Access,
        handler: impl HandlerFn<T, S>,
        describe: impl Fn() -> Operation + Send + Sync + 'static,
    ) -> Self {
        Self { methods: self.methods.put(access, handler), ..self }.add_operation("PUT", describe)
    }

    /// Handles DELETE.
    pub fn delete<T: 'static>(
        self,
        access: Access,
        handler: impl HandlerFn<T, S>,
        describe: impl Fn() -> Operation + Send + Sync + 'static,
    ) -> Self {
        Self { methods: self.methods.delete(access, handler), ..self }.add_operation("DELETE", describe)
    }

    /// Declares that the handlers neither take locks nor change in-memory state, and so need no task of their own.
    pub fn stateless(self) -> Self {
        Self { is_stateless: true, ..self }
    }

    /// Wraps each handler for whose path and method `select` returns an interceptor.
    pub fn intercept(mut self, select: &dyn Fn(&str, MethodFilter) -> Option<Interceptor>) -> Self {
        self.methods.intercept(&|method| select(&self.path, method));
        self
    }

    fn add_operation(mut self, method: &'static str, describe: impl Fn() -> Operation + Send + Sync + 'static) -> Self {
        if KEEPS_DESCRIPTIONS {
            self.description.operations.push((method, Arc::new(describe)));
        }
        self
    }
}

/// Builds the router of a protocol family. Requests always run to completion, unless their route is
/// [stateless](HttpRoute::stateless).
pub fn router<S: HandlerState + Clone>(routes: Vec<HttpRoute<S>>, state: S) -> Router {
    let add_route = |router: Router<S>, route: HttpRoute<S>| {
        // The router is built once, and lives as long as the process.
        let allowed: &'static str = Vec::from_iter(route.access().into_iter().map(|(name, _)| name)).join(", ").leak();
        let method_not_allowed = move || async move { S::Error::from(Problem::method_not_allowed(allowed)) };
        let mut methods = route.methods.into_router().fallback(method_not_allowed);
        if !route.is_stateless {
            methods = methods.layer(middleware::from_fn(run_to_completion::<S>));
        }
        router.route(&route.path, methods)
    };
    S::add_middleware(routes.into_iter().fold(Router::new(), add_route).with_state(state))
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
