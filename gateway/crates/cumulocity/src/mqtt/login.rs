//! Authenticates MQTT clients by token, password or certificate, and opens their sessions.
//!
//! A client certificate maps to a user, which is created on the first connection, so roles, ownership and removal work
//! as for registered devices. A removed device keeps its row in `new_device`, because its certificate would otherwise
//! create the user again.

use std::sync::Arc;

use axum::Router;
use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use tidegate_base::json::{MAX_NAME_CHARS, is_too_long};
use tidegate_base::message::Tenant;
use tidegate_broker::{BrokerSession, RefusingSession};
use tidegate_core::App;
use tidegate_core::error::ApiError;
use tidegate_engine::audit::Actor;
use tidegate_server::access::accounts::device_user_name;
use tidegate_server::access::limits::ConnectionOwner;
use tidegate_server::access::{AuthError, ConsumerClaims, ConsumerTokenError, DEFAULT_TENANT, Principal, SessionLogin};
use tidegate_server::mqtt::client_ids::ClientIds;
use tidegate_server::mqtt::codec::{ProtocolVersion, Reason, ReasonCode};
use tidegate_server::mqtt::session::{MqttLogin, OpenedSession, Session, SessionFactory};

use super::consumer_session::ClientSession;
use super::device_identity::serial_from_client_id;
use super::rest_client::RestClient;
use crate::notifications::token_handlers::count_refused_login;

/// Creates users for devices that log in with a certificate.
pub(crate) trait DeviceRegistrar: Send + Sync {
    /// Creates the user for a device that has none yet.
    fn register<'a>(&'a self, tenant: &'a Tenant, id: &'a str) -> BoxFuture<'a, Result<(), ApiError>>;
}

/// Opens sessions for clients with a consumer token as the password, for users, and for devices with a certificate.
pub(crate) struct CumulocitySessionFactory {
    app: Arc<App>,
    registrar: Arc<dyn DeviceRegistrar>,
    /// The REST API, which executes what devices publish.
    router: Router,
    /// The prefix of links in the objects that devices create.
    base_url: String,
}

enum ClientIdentity {
    Consumer(ConsumerClaims),
    User(Principal),
}

impl SessionFactory for CumulocitySessionFactory {
    fn open<'a>(
        &'a self,
        login: &'a MqttLogin,
        client_ids: &'a ClientIds,
    ) -> BoxFuture<'a, Result<Option<OpenedSession>, Reason>> {
        async move {
            let Some(identity) = self.identify(login).await? else { return Ok(None) };
            // Only the last component can contain a slash, so the key is unambiguous.
            let id = match &identity {
                ClientIdentity::Consumer(ConsumerClaims { tenant, subscription, subscriber, .. }) => {
                    format!("token/{tenant}/{subscription}/{subscriber}/{}", login.client_id)
                }
                ClientIdentity::User(Principal { tenant, user, .. }) => {
                    // A token names its consumer, but a user's session is found by the client id.
                    if !login.has_client_id && !login.clean_start && login.version != ProtocolVersion::V5 {
                        return Err(Reason::new(
                            ReasonCode::ClientIdNotValid,
                            "a client without an id needs a clean session",
                        ));
                    }
                    let serial = serial_from_client_id(&login.client_id);
                    if serial.is_empty() || is_too_long(serial) {
                        let reason = format!(
                            "the client id, or its part after a colon, must have 1 to {MAX_NAME_CHARS} characters"
                        );
                        return Err(Reason::new(ReasonCode::ClientIdNotValid, reason));
                    }
                    // Only the serial identifies a Cumulocity device. Other clients may use colons for anything.
                    let name = if login.client_id.starts_with("d:") { serial } else { &login.client_id };
                    format!("user/{tenant}/{user}/{name}")
                }
            };
            let owner = match &identity {
                ClientIdentity::Consumer(claims) => claims.connection_owner(),
                ClientIdentity::User(Principal { tenant, user, .. }) => {
                    ConnectionOwner::User(tenant.clone(), user.clone())
                }
            };
            let lease = login.admit(owner, client_ids, &id).await?;
            let session: Box<dyn Session> = match identity {
                ClientIdentity::Consumer(claims) => {
                    Box::new(ClientSession::for_token(self.app.clone(), login, claims).await?)
                }
                ClientIdentity::User(principal) => {
                    let Some(user) = SessionLogin::new(&self.app.auth, principal.clone()) else { return Ok(None) };
                    let reserved = self.reserved_session(login, principal, &user);
                    Box::new(BrokerSession::open(self.app.broker.clone(), login, user, reserved).await?)
                }
            };
            Ok(Some((session, lease)))
        }
        .boxed()
    }
}

impl CumulocitySessionFactory {
    /// Creates the factory. `router` serves the REST API of `app`.
    #[must_use]
    pub(crate) fn new(app: Arc<App>, registrar: Arc<dyn DeviceRegistrar>, router: Router, base_url: String) -> Self {
        Self { app, registrar, router, base_url }
    }

    /// The session that serves a user's reserved topics.
    fn reserved_session(&self, login: &MqttLogin, principal: Principal, user: &SessionLogin) -> Box<dyn Session> {
        if self.app.auth.is_mqtt_only(&principal.tenant, &principal.user) {
            return Box::new(RefusingSession::new(principal.tenant, login.client_id.clone()));
        }
        let rest_client = RestClient::new(
            self.app.clone(),
            self.router.clone(),
            user.clone(),
            login.peer.address(),
            self.base_url.clone(),
        );
        Box::new(ClientSession::for_user(self.app.clone(), login, principal.tenant, rest_client))
    }

    async fn identify(&self, login: &MqttLogin) -> Result<Option<ClientIdentity>, Reason> {
        if let (Some(name), None) = (&login.certificate_name, &login.password) {
            return Ok(Some(ClientIdentity::User(self.certificate_principal(login, name).await?)));
        }
        if let (None, None, Some(name)) = (&login.user, &login.password, &self.app.config.mqtt.anonymous_user) {
            let (tenant, user) = name.split_once('/').unwrap_or((DEFAULT_TENANT, name));
            let missing = || Reason::new(ReasonCode::NotAuthorized, "mqtt.anonymous_user names no existing user");
            return Ok(Some(ClientIdentity::User(self.app.auth.principal(&tenant.into(), user).ok_or_else(missing)?)));
        }
        let password = login.password.as_deref().unwrap_or_default();
        if let Some(token) = login.token().filter(|token| token.matches('.').count() == 2) {
            match self.app.tokens.verify(token, self.app.clock.now_ms()) {
                Ok(claims) => return Ok(Some(ClientIdentity::Consumer(claims))),
                Err(error @ (ConsumerTokenError::Expired { .. } | ConsumerTokenError::Revoked)) => {
                    count_refused_login(&self.app, &login.peer, &error).await;
                    return Err(Reason::new(ReasonCode::BadUserNameOrPassword, error.to_string()));
                }
                // It may be a password that only looks like a token.
                Err(_) => {}
            }
        }
        // A password without a user name is meant as a token, and its client must learn that it is invalid.
        let may_be_guest = login.user.is_some() || login.password.is_none();
        if may_be_guest && let Some(guest) = self.app.auth.guest(login.user.as_deref()) {
            return Ok(Some(ClientIdentity::User(guest)));
        }
        let Some(user) = &login.user else {
            match login.password {
                Some(_) => self.app.refused_logins.count_and_delay(&login.peer, AuthError::ForeignToken.reason()).await,
                None => self.app.refused_logins.count(&login.peer, AuthError::Missing.reason()),
            }
            return Ok(None);
        };
        match self.app.auth.login(user, password, &login.peer).await {
            Ok(principal) => Ok(Some(ClientIdentity::User(principal))),
            Err(error @ AuthError::Busy) => {
                self.app.refused_logins.count(&login.peer, error.reason());
                Err(Reason::new(ReasonCode::ServerUnavailable, error.to_string()))
            }
            Err(error) => {
                let user = login.claimed_user(&self.app.refused_logins);
                self.app.refused_logins.count_user_and_delay(&login.peer, error.reason(), user).await;
                Ok(None)
            }
        }
    }

    /// Returns the user of the device that a certificate names, registering the device if necessary.
    async fn certificate_principal(&self, login: &MqttLogin, name: &str) -> Result<Principal, Reason> {
        let refuse = |reason: String| {
            self.app.refused_logins.count(&login.peer, "certificate");
            Reason::new(ReasonCode::NotAuthorized, reason)
        };
        if name.is_empty() {
            return Err(refuse(
                "the client's certificate does not name a device: it needs one common name (CN)".into(),
            ));
        }
        if !login.has_client_id || serial_from_client_id(&login.client_id) != name {
            let name = name.escape_debug();
            return Err(refuse(format!(
                "the client's certificate is for '{name}', so the client id has to be d:{name}"
            )));
        }
        let tenant: Tenant = self.app.config.mqtt.client_tenant.as_str().into();
        if !self.app.auth.has_tenant(&tenant) {
            return Err(refuse(format!("there is no tenant '{tenant}', which mqtt.client_tenant names")));
        }
        let user = device_user_name(name);
        if let Some(principal) = self.app.auth.principal(&tenant, &user) {
            return Ok(principal);
        }
        let actor = Actor::client(&tenant, &user, "mqtt", login.peer.address());
        self.app.audited(actor, self.registrar.register(&tenant, name)).await.map_err(|error| {
            match error.is_temporary() {
                true => Reason::new(ReasonCode::ServerUnavailable, error.to_string()),
                false => refuse(error.to_string()),
            }
        })?;
        self.app.auth.principal(&tenant, &user).ok_or_else(|| refuse("the user of the device was removed".into()))
    }
}
