//! The Messaging API over MQTT. Clients authenticate with an MQTT token as their password.

mod deliveries;
mod publish_queue;
mod session;

use std::sync::Arc;

use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use tidegate_server::access::limits::ConnectionOwner;
use tidegate_server::mqtt::client_ids::ClientIds;
use tidegate_server::mqtt::codec::{ProtocolVersion, Reason, ReasonCode};
use tidegate_server::mqtt::session::{MqttLogin, OpenedSession, Session, SessionFactory};

use self::session::DshSession;
use super::DshState;
use super::access::token_handlers::count_refused_token;
use super::access::tokens::MessagingTokenError;

/// Opens sessions for clients with an MQTT token, ignoring their user name and client id.
pub(crate) struct DshSessionFactory(pub Arc<DshState>);

impl SessionFactory for DshSessionFactory {
    fn open<'a>(
        &'a self,
        login: &'a MqttLogin,
        client_ids: &'a ClientIds,
    ) -> BoxFuture<'a, Result<Option<OpenedSession>, Reason>> {
        async move {
            let Self(app) = self;
            let Some(token) = login.token() else {
                return Ok(None);
            };
            let claims = match app.access.tokens.verify_mqtt(token, app.clock.now_ms()) {
                Ok(claims) => claims,
                Err(
                    error @ (MessagingTokenError::Expired
                    | MessagingTokenError::Revoked
                    | MessagingTokenError::ExpectedMqttToken),
                ) => {
                    count_refused_token(app, &login.peer, &error).await;
                    let is_wrong_kind = matches!(error, MessagingTokenError::ExpectedMqttToken);
                    let code =
                        if is_wrong_kind { ReasonCode::BadUserNameOrPassword } else { ReasonCode::NotAuthorized };
                    return Err(Reason::new(code, error.to_string()));
                }
                // The credential may belong to another protocol family.
                Err(_) => return Ok(None),
            };
            if login.version == ProtocolVersion::V5 {
                let text = "the Messaging API does not support MQTT 5: use MQTT 3.1.1";
                return Err(Reason::new(ReasonCode::UnsupportedProtocolVersion, text));
            }
            // The key is unambiguous, since neither name can contain a slash.
            let id = format!("dsh/{}/{}", claims.tenant, claims.client_id);
            let lease = login.admit(ConnectionOwner::ApiClient((&*claims.tenant).into()), client_ids, &id).await?;
            let session: Box<dyn Session> = Box::new(DshSession::new(app.clone(), claims));
            Ok(Some((session, lease)))
        }
        .boxed()
    }
}
