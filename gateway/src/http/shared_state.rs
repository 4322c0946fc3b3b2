//! The shared state of all request handlers.

use std::sync::Arc;

use axum::response::IntoResponse;
use sqlx::SqlitePool;
use tokio::sync::Mutex;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::body_room::BodyRoom;
use super::problem::Problem;
use crate::access::{Authenticator, LoginTokens};
use crate::base::clock::Clock;
use crate::base::config::Config;
use crate::http::refused_logins::RefusedLogins;
use crate::line::backlog::{Bodies, Topics};
use crate::line::delivery::Epochs;
use crate::line::object_ids::ObjectIds;
use crate::line::pipeline::Pipeline;
use crate::line::push::Pushes;
use crate::line::routes_in_force::Routes;
use crate::line::uploaded_plugins::Registry;
use crate::line::writer::Writer;
use crate::plugin::Plugins;
use crate::store::LongReads;

/// The running gateway, without what belongs to one family.
pub struct Core {
    /// Settings.
    pub config: Config,
    /// Time.
    pub clock: Clock,
    /// Verifies Basic credentials.
    pub auth: Authenticator,
    /// Tokens with which devices use the REST API.
    pub login_tokens: LoginTokens,
    /// Logins that were refused.
    pub refused_logins: RefusedLogins,
    /// Reads of the operational store.
    pub store: SqlitePool,
    /// Reads of lists, which may look at every row of a tenant.
    pub long_reads: LongReads,
    /// Object ids.
    pub ids: ObjectIds,
    /// Topics with a consumer.
    pub topics: Topics,
    /// Subscriptions in force.
    pub routes: Arc<Routes>,
    /// Held while subscriptions are made or deleted, while push consumers are made, and while plugins are deleted.
    pub subscribing: Mutex<()>,
    /// The sandbox.
    pub plugins: Plugins,
    /// The uploaded plugins.
    pub registry: Registry,
    /// The line up to the disk.
    pub pipeline: Pipeline,
    /// The single writer.
    pub writer: Writer,
    /// Bodies of messages.
    pub bodies: Bodies,
    /// Tells connections apart.
    pub epochs: Epochs,
    /// Push consumers.
    pub pushes: Pushes,
    /// Ends when consumers have to close.
    pub stopping: CancellationToken,
    /// Consumers that are connected, and push consumers.
    pub consumers: TaskTracker,
    /// Memory for large bodies.
    pub body_room: BodyRoom,
}

/// The state of a family's handlers: the shared part, and the family's error type.
pub trait HandlerState: Clone + Send + Sync + 'static {
    /// An error in the family's form.
    type Error: From<Problem> + IntoResponse;

    /// What it shares with the others.
    fn core(&self) -> &Core;

    /// Adds the middleware that applies to all routes of the family.
    fn add_middleware(router: axum::Router) -> axum::Router {
        router
    }
}
