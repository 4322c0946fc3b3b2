//! Who may use the Messaging API: API clients, their tokens, and which topics these open.

pub mod api_clients;
pub mod endpoint;
pub mod pattern;
pub mod permissions;
pub mod rates;
pub(crate) mod requests;
pub mod restriction;
pub(crate) mod token_requests;
pub mod tokens;

use std::sync::Arc;

use sqlx::SqlitePool;

use self::api_clients::ApiClients;
use self::endpoint::{Endpoint, TlsPorts};
use self::rates::Rates;
use self::tokens::Tokens;
use crate::access::SigningKey;
use crate::base::clock::Clock;
use crate::base::config;
use crate::base::locks::KeyedLocks;

/// Who may do what.
pub struct Access {
    /// Who may ask for tokens.
    pub clients: Arc<ApiClients>,
    /// Issues and verifies tokens.
    pub tokens: Tokens,
    /// How much clients may publish.
    pub rates: Rates,
    /// By client: held by the MQTT connection whose publications come first.
    pub publishers: KeyedLocks<String>,
    ports: TlsPorts,
}

impl Access {
    /// Reads what there is. The keys sign REST tokens and MQTT tokens.
    ///
    /// # Errors
    /// When the API clients cannot be read.
    pub async fn load(
        settings: &config::Dsh,
        store: &SqlitePool,
        [rest_key, mqtt_key]: [SigningKey; 2],
        ports: TlsPorts,
        clock: Clock,
    ) -> anyhow::Result<Self> {
        let clients = Arc::new(ApiClients::load(store).await?);
        Ok(Self {
            tokens: Tokens::new(&rest_key, &mqtt_key, clients.clone(), clock),
            clients,
            rates: Rates::new(settings.messages_per_second),
            publishers: KeyedLocks::new(),
            ports,
        })
    }

    /// What tokens say to somebody who reaches the gateway at `base_url`.
    pub(crate) fn endpoint(&self, base_url: &str) -> Endpoint {
        Endpoint::new(base_url, self.ports)
    }
}
