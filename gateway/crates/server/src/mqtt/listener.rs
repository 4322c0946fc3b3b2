//! The MQTT listeners, with and without TLS.

use std::io;
use std::net::SocketAddr;
use std::sync::atomic::Ordering;

use futures_util::future::BoxFuture;
use tidegate_base::tls::client_certificates::rejection_reason;
use tidegate_base::tls::common_name::common_name;
use tokio::net::TcpListener;
use tokio_rustls::TlsAcceptor;
use tokio_util::sync::CancellationToken;

use super::MqttServer;
use super::refusal_log::report_failed_handshake;
use crate::access::refusal_history::{LoginFailure, LoginProtocol};
use crate::http::accept::{self, Acceptor, ConnectionLimits};

/// A bound listener.
pub struct MqttListener {
    listener: TcpListener,
    tls: Option<TlsAcceptor>,
    /// The local address.
    pub addr: SocketAddr,
}

impl MqttListener {
    /// Binds `addr`; port 0 picks a free port. Uses TLS if `tls` is given.
    ///
    /// # Errors
    /// Fails if the address cannot be bound.
    pub async fn bind(addr: SocketAddr, tls: Option<TlsAcceptor>) -> io::Result<Self> {
        let (listener, addr) = accept::bind(addr).await?;
        Ok(Self { listener, tls, addr })
    }

    /// Passes accepted connections to `server` until `stop` is cancelled.
    pub fn serve(
        self,
        server: MqttServer,
        limits: ConnectionLimits,
        stop: CancellationToken,
    ) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            let handshake_timeout = limits.head_timeout;
            let acceptor = Acceptor::new(self.listener, LoginProtocol::Mqtt, limits);
            while let Some((socket, peer)) = stop.run_until_cancelled(acceptor.next()).await {
                // Mark the socket as long-lived. A consumer may take a long time over one message, so only the MQTT
                // keep-alive limits idleness.
                socket.upgraded_flag().store(true, Ordering::Relaxed);
                match self.tls.clone() {
                    None => server.spawn_connection(socket, peer, None),
                    Some(tls) => {
                        let server = server.clone();
                        tokio::spawn(async move {
                            let handshake = accept::handshake(&tls, socket, handshake_timeout);
                            let Some(result) = peer.handle().until_evicted(handshake).await else { return };
                            match result {
                                Ok(stream) => {
                                    let peer_certificate =
                                        stream.get_ref().1.peer_certificates().and_then(<[_]>::first);
                                    let certificate_name = peer_certificate
                                        .map(|peer_certificate| common_name(peer_certificate).unwrap_or_default());
                                    server.spawn_connection(stream, peer, certificate_name);
                                }
                                Err(error) => {
                                    if let Some((failure, reason)) = describe_handshake_failure(&error) {
                                        report_failed_handshake(server.refused_logins(), &peer, failure, &reason);
                                    }
                                }
                            }
                        });
                    }
                }
            }
        })
    }
}

/// Describes a failed TLS handshake. Returns `None` if the peer just disconnected or sent nothing, as health checks do.
fn describe_handshake_failure(error: &io::Error) -> Option<(LoginFailure, String)> {
    if let Some(reason) = rejection_reason(error) {
        return Some((LoginFailure::Certificate, format!("the client's certificate is not accepted: {reason}")));
    }
    let reason = match error.get_ref()?.downcast_ref::<rustls::Error>()? {
        rustls::Error::InvalidMessage(rustls::InvalidMessage::InvalidContentType) => {
            "the client does not use TLS, which this port requires".to_owned()
        }
        rustls::Error::AlertReceived(alert) => {
            format!("the client aborted the TLS handshake ({alert:?}); check that it trusts the gateway's certificate")
        }
        rustls::Error::PeerIncompatible(cause) => format!(
            "the client's TLS does not fit ({cause:?}): it needs TLS 1.3, or TLS 1.2 with ECDHE and AES-GCM or ChaCha20, \
             and must accept the certificate's type of key; update the client, or give the gateway an RSA certificate"
        ),
        other => format!("the TLS handshake failed: {other}"),
    };
    Some((LoginFailure::Protocol, reason))
}
