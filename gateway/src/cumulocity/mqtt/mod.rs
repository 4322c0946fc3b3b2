//! Cumulocity's clients over MQTT: devices, and consumers of Notifications 2.0.

mod device_session;
mod identity;
mod json_topics;
mod new_objects;
mod operation_topic;
mod publications;
mod requests;
mod row_topics;
mod session;
mod smartrest;
mod temporary_consumer;
mod topic_consumer;
mod topic_names;

use std::sync::Arc;

use axum::Router;
use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;

use self::identity::serial;
use self::requests::Requests;
use self::session::ClientSession;
use super::App;
use super::error::ApiError;
use super::notifications::token_requests::count_refused;
use crate::access::accounts::device_user;
use crate::access::{AuthError, ConsumerClaims, ConsumerTokenError, Principal, SessionLogin};
use crate::base::json::{MAX_NAME_CHARS, is_too_long};
use crate::base::message::Tenant;
use crate::mqtt::client_ids::ClientIds;
use crate::mqtt::refusal::{ConnectRefusal, RefusalCode};
use crate::mqtt::session::{MqttLogin, OpenedSession, Session, SessionFactory};

pub(crate) use self::operation_topic::announcements;
pub use self::temporary_consumer::remove_temporary_consumers;

/// Creates users for devices that log in with a certificate.
pub trait Registration: Send + Sync {
    /// Creates the user for a device that has none yet.
    fn admit<'a>(&'a self, tenant: &'a Tenant, id: &'a str) -> BoxFuture<'a, Result<(), ApiError>>;
}

/// Opens sessions for clients with a consumer token as the password, for users, and for devices with a certificate.
pub struct Clients {
    app: Arc<App>,
    registration: Arc<dyn Registration>,
    /// The REST API, which executes what devices publish.
    api: Router,
    /// The prefix of links in the objects that devices create.
    base_url: String,
}

enum Identity {
    Consumer(ConsumerClaims),
    User(Principal),
}

impl SessionFactory for Clients {
    fn open<'a>(
        &'a self,
        login: &'a MqttLogin,
        clients: &'a ClientIds,
    ) -> BoxFuture<'a, Result<Option<OpenedSession>, ConnectRefusal>> {
        async move {
            let Some(identity) = self.identify(login).await? else { return Ok(None) };
            // Only the last component can contain a slash, so the key is unambiguous.
            let id = match &identity {
                Identity::Consumer(ConsumerClaims { tenant, subscription, subscriber, .. }) => {
                    format!("token/{tenant}/{subscription}/{subscriber}/{}", login.client_id)
                }
                // Only the serial identifies a device. The rest of the client id is ignored.
                Identity::User(Principal { tenant, user, .. }) => {
                    // A token names its consumer, but a user's session is found by the client id.
                    if !login.has_client_id && !login.clean_session {
                        return Err(ConnectRefusal::new(
                            RefusalCode::ClientId,
                            "a client without an id needs a clean session",
                        ));
                    }
                    let serial = serial(&login.client_id);
                    if serial.is_empty() || is_too_long(serial) {
                        let reason =
                            format!("the client id has to name a device with 1 to {MAX_NAME_CHARS} characters");
                        return Err(ConnectRefusal::new(RefusalCode::ClientId, reason));
                    }
                    format!("user/{tenant}/{user}/{serial}")
                }
            };
            let place = clients.acquire(&id).await?;
            let session = match identity {
                Identity::Consumer(claims) => ClientSession::of_token(self.app.clone(), login, claims).await?,
                Identity::User(principal) => {
                    let tenant = principal.tenant.clone();
                    let Some(user) = SessionLogin::new(&self.app.auth, principal) else { return Ok(None) };
                    let requests = Requests::new(self.app.clone(), self.api.clone(), user, self.base_url.clone());
                    ClientSession::of_user(self.app.clone(), login, tenant, requests)
                }
            };
            Ok(Some((Box::new(session) as Box<dyn Session>, place)))
        }
        .boxed()
    }
}

impl Clients {
    /// Creates the factory. `api` is the router of the REST API of `app`.
    #[must_use]
    pub fn new(app: Arc<App>, registration: Arc<dyn Registration>, api: Router, base_url: String) -> Self {
        Self { app, registration, api, base_url }
    }

    async fn identify(&self, login: &MqttLogin) -> Result<Option<Identity>, ConnectRefusal> {
        if let (Some(name), None) = (&login.certificate, &login.password) {
            return Ok(Some(Identity::User(self.certified(login, name).await?)));
        }
        let password = login.password.as_deref().unwrap_or_default();
        if let Some(token) = login.token().filter(|token| token.matches('.').count() == 2) {
            match self.app.tokens.verify(token, self.app.clock.now_ms()) {
                Ok(claims) => return Ok(Some(Identity::Consumer(claims))),
                Err(error @ ConsumerTokenError::Expired { .. }) => {
                    count_refused(&self.app, &login.peer, &error).await;
                    return Err(ConnectRefusal::new(RefusalCode::Credentials, error.to_string()));
                }
                // It may be a password that only looks like a token.
                Err(_) => {}
            }
        }
        let Some(user) = &login.user else {
            match login.password {
                Some(_) => self.app.refused_logins.count_and_delay(&login.peer, AuthError::ForeignToken.reason()).await,
                None => self.app.refused_logins.count(&login.peer, AuthError::Missing.reason()),
            }
            return Ok(None);
        };
        match self.app.auth.login(user, password, &login.peer).await {
            Ok(principal) => Ok(Some(Identity::User(principal))),
            Err(error @ AuthError::Busy) => {
                self.app.refused_logins.count(&login.peer, error.reason());
                Err(ConnectRefusal::new(RefusalCode::Unavailable, error.to_string()))
            }
            Err(error) => {
                self.app.refused_logins.count_and_delay(&login.peer, error.reason()).await;
                Ok(None)
            }
        }
    }

    /// Returns the user of the device that a certificate names, registering the device if necessary.
    async fn certified(&self, login: &MqttLogin, name: &str) -> Result<Principal, ConnectRefusal> {
        let refused = |reason: String| {
            self.app.refused_logins.count(&login.peer, "certificate");
            ConnectRefusal::new(RefusalCode::NotAuthorized, reason)
        };
        if name.is_empty() {
            return Err(refused(
                "the client's certificate does not name a device: it needs one common name (CN)".into(),
            ));
        }
        if !login.has_client_id || serial(&login.client_id) != name {
            let name = name.escape_debug();
            return Err(refused(format!(
                "the client's certificate is for '{name}', so the client id has to be d:{name}"
            )));
        }
        let tenant: Tenant = self.app.config.mqtt.client_tenant.as_str().into();
        if !self.app.auth.has_tenant(&tenant) {
            return Err(refused(format!("there is no tenant '{tenant}', which mqtt.client_tenant names")));
        }
        let user = device_user(name);
        if let Some(principal) = self.app.auth.principal(&tenant, &user) {
            return Ok(principal);
        }
        self.registration.admit(&tenant, name).await.map_err(|error| match error.is_temporary() {
            true => ConnectRefusal::new(RefusalCode::Unavailable, error.to_string()),
            false => refused(error.to_string()),
        })?;
        self.app.auth.principal(&tenant, &user).ok_or_else(|| refused("the user of the device was removed".into()))
    }
}
