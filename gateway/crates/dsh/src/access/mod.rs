//! Access control for the Messaging API: API clients, tokens, topic permissions and rate limits.

pub mod api_client_handlers;
pub(crate) mod api_clients;
pub mod endpoint;
pub(crate) mod permissions;
pub(crate) mod rate_limiter;
pub(crate) mod token_handlers;
pub(crate) mod token_restriction;
pub(crate) mod tokens;
pub(crate) mod topic_pattern;

use std::sync::Arc;

use sqlx::SqlitePool;
use tidegate_base::clock::Clock;
use tidegate_base::locks::KeyedLocks;
use tidegate_server::access::SigningKey;

use self::api_clients::ApiClients;
use self::endpoint::{Endpoint, TlsPorts};
pub use self::permissions::{AclAction, AclEntry};
use self::rate_limiter::PublishRateLimiter;
use self::tokens::TokenIssuer;
use crate::settings::DshConfig;

/// Shared state for authentication, authorization and rate limiting.
pub struct AccessControl {
    /// The API clients that may request tokens.
    pub(crate) clients: Arc<ApiClients>,
    /// Issues and verifies tokens.
    pub(crate) tokens: TokenIssuer,
    /// Limits each client's publish rate.
    pub(crate) rate_limiter: PublishRateLimiter,
    /// One lock per client, which keeps publications in order across reconnects. The oldest connection with pending
    /// publications holds it.
    pub(crate) publish_locks: KeyedLocks<String>,
    ports: TlsPorts,
}

impl AccessControl {
    /// Loads the API clients. `rest_key` and `mqtt_key` sign the two kinds of token.
    ///
    /// # Errors
    /// Fails if the API clients cannot be loaded.
    pub async fn load(
        settings: &DshConfig,
        store: &SqlitePool,
        [rest_key, mqtt_key]: [SigningKey; 2],
        ports: TlsPorts,
        clock: Clock,
    ) -> anyhow::Result<Self> {
        let clients = Arc::new(ApiClients::load(store).await?);
        Ok(Self {
            tokens: TokenIssuer::new(&rest_key, &mqtt_key, clients.clone(), clock),
            clients,
            rate_limiter: PublishRateLimiter::new(settings.messages_per_second),
            publish_locks: KeyedLocks::new(),
            ports,
        })
    }

    /// Returns the addresses to advertise to a client that reaches the gateway at `base_url`.
    pub(crate) fn endpoint(&self, base_url: &str) -> Endpoint {
        Endpoint::new(base_url, self.ports)
    }
}
