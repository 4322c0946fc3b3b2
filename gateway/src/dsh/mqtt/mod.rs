//! The Messaging API over MQTT. Clients authenticate with an MQTT token as their password.

mod deliveries;
mod publications;
mod session;

use std::sync::Arc;

use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;

use self::session::ClientSession;
use super::App;
use super::access::token_requests::count_refused_token;
use super::access::tokens::Refused;
use crate::mqtt::client_ids::ClientIds;
use crate::mqtt::refusal::{ConnectRefusal, RefusalCode};
use crate::mqtt::session::{MqttLogin, OpenedSession, Session, SessionFactory};

/// Opens sessions for clients with an MQTT token, ignoring their user name and client id.
pub struct Clients(pub Arc<App>);

impl SessionFactory for Clients {
    fn open<'a>(
        &'a self,
        login: &'a MqttLogin,
        clients: &'a ClientIds,
    ) -> BoxFuture<'a, Result<Option<OpenedSession>, ConnectRefusal>> {
        async move {
            let Self(app) = self;
            let Some(token) = login.token() else {
                return Ok(None);
            };
            let claims = match app.access.tokens.verify_mqtt(token, app.clock.now_ms()) {
                Ok(claims) => claims,
                Err(error @ (Refused::Expired | Refused::Revoked | Refused::IsRest)) => {
                    count_refused_token(app, &login.peer, &error).await;
                    let is_wrong_kind = matches!(error, Refused::IsRest);
                    let code = if is_wrong_kind { RefusalCode::Credentials } else { RefusalCode::NotAuthorized };
                    return Err(ConnectRefusal::new(code, error.to_string()));
                }
                // The credential may belong to another protocol family.
                Err(_) => return Ok(None),
            };
            // The key is unambiguous, since neither name can contain a slash.
            let place = clients.acquire(&format!("dsh/{}/{}", claims.tenant, claims.client_id)).await?;
            let session: Box<dyn Session> = Box::new(ClientSession::new(app.clone(), claims));
            Ok(Some((session, place)))
        }
        .boxed()
    }
}
