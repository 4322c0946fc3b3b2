//! The shared state of all request handlers.

use std::sync::Arc;

use axum::response::{IntoResponse, Response};
use hyper::http::request::Parts;
use sqlx::SqlitePool;
use tidegate_base::clock::Clock;
use tidegate_base::config::Config;
use tidegate_engine::audit::{Actor, AuditScope};
use tidegate_engine::backlog::{BodyCache, TopicRegistry};
use tidegate_engine::dead_letters::ConsumerDeadLetters;
use tidegate_engine::delivery::ConnectionEpochs;
use tidegate_engine::object_ids::ObjectIds;
use tidegate_engine::output::OutputManager;
use tidegate_engine::pipeline::Pipeline;
use tidegate_engine::plugin_registry::PluginRegistry;
use tidegate_engine::routing_table::RoutingTable;
use tidegate_engine::writer::Writer;
use tidegate_plugin::Plugins;
use tidegate_store::{LongReads, PreviousRun};
use tokio::sync::Mutex;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::body_budget::BodyBudget;
use super::problem::Problem;
use crate::access::{Authenticator, LoginTokens, Principal};
use crate::http::refused_logins::RefusedLogins;

/// The state of the running gateway that all protocol families share.
pub struct SharedState {
    /// The configuration.
    pub config: Config,
    /// The source of time.
    pub clock: Clock,
    /// Verifies Basic credentials.
    pub auth: Authenticator,
    /// Issues and verifies the tokens that devices use for the REST API.
    pub login_tokens: LoginTokens,
    /// Records and delays refused logins.
    pub refused_logins: RefusedLogins,
    /// Read connections to the operational store.
    pub store: SqlitePool,
    /// Connections for list queries, which may scan every row of a tenant.
    pub long_reads: LongReads,
    /// Whether the store has everything that the previous run did. The next start does not report it again.
    pub previous_run: PreviousRun,
    /// Allocates object ids.
    pub ids: ObjectIds,
    /// The topics that have a consumer.
    pub topics: TopicRegistry,
    /// The active subscriptions.
    pub routes: Arc<RoutingTable>,
    /// Held while creating or deleting subscriptions, creating outputs, and deleting plugins.
    pub subscription_lock: Mutex<()>,
    /// The plugin sandbox.
    pub plugins: Plugins,
    /// The uploaded plugins.
    pub registry: PluginRegistry,
    /// The message path from ingest to the writer.
    pub pipeline: Pipeline,
    /// The single writer.
    pub writer: Writer,
    /// Access to message bodies.
    pub bodies: BodyCache,
    /// Issues the epochs that distinguish consumer connections.
    pub epochs: ConnectionEpochs,
    /// The dead letters of consumers.
    pub dead_letters: ConsumerDeadLetters,
    /// The outputs.
    pub outputs: OutputManager,
    /// Cancelled when consumers must close for shutdown.
    pub stopping: CancellationToken,
    /// The tasks of connected consumers and outputs, and the NGSI-LD timer task.
    pub tasks: TaskTracker,
    /// The memory budget for large request bodies.
    pub body_budget: BodyBudget,
}

impl SharedState {
    /// Runs work that no HTTP request has started, and records what it describes in the audit log.
    pub async fn audited<T, E>(&self, actor: Actor, work: impl Future<Output = Result<T, E>>) -> Result<T, E> {
        let scope = AuditScope::new(actor, &self.clock);
        let result = scope.enter(work).await;
        scope.finish(&self.writer, result.is_ok()).await;
        result
    }
}

/// The state of a family's handlers: the shared part, and the family's error type.
pub trait HandlerState: Send + Sync + 'static {
    /// An error in the family's format.
    type Error: From<Problem> + IntoResponse;

    /// The state shared with the other families.
    fn shared(&self) -> &SharedState;

    /// Adds the middleware that applies to all routes of the family.
    fn add_middleware(router: axum::Router) -> axum::Router {
        router
    }

    /// Rewrites the family's own forms of a login as an `Authorization` header, before the router authenticates a user.
    fn translate_credentials(_request: &mut Parts) -> Result<(), Problem> {
        Ok(())
    }

    /// The response to a request that the router does not admit. `user` is present if only a role is missing.
    fn refuse(_request: &Parts, _user: Option<&Principal>, error: Self::Error) -> Response {
        error.into_response()
    }
}

impl<S: HandlerState> HandlerState for Arc<S> {
    type Error = S::Error;

    fn shared(&self) -> &SharedState {
        S::shared(self)
    }

    fn add_middleware(router: axum::Router) -> axum::Router {
        S::add_middleware(router)
    }

    fn translate_credentials(request: &mut Parts) -> Result<(), Problem> {
        S::translate_credentials(request)
    }

    fn refuse(request: &Parts, user: Option<&Principal>, error: Self::Error) -> Response {
        S::refuse(request, user, error)
    }
}
