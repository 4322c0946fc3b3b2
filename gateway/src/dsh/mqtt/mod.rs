//! The Messaging API over MQTT, for clients that show an MQTT token as their password.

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
use crate::mqtt::refusal::{Refusal, RefusalCode};
use crate::mqtt::session::{Door, Login, Opened, Session};

/// Lets in the clients that have an MQTT token, whatever else they say of themselves.
pub struct Clients(pub Arc<App>);

impl Door for Clients {
    fn open<'a>(&'a self, login: &'a Login, clients: &'a ClientIds) -> BoxFuture<'a, Result<Option<Opened>, Refusal>> {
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
                    return Err(Refusal::new(code, error.to_string()));
                }
                // It may be the password or the token of somebody else.
                Err(_) => return Ok(None),
            };
            // Neither name has a slash.
            let place = clients.take(&format!("dsh/{}/{}", claims.tenant, claims.client_id)).await?;
            let session: Box<dyn Session> = Box::new(ClientSession::new(app.clone(), claims));
            Ok(Some((session, place)))
        }
        .boxed()
    }
}
