//! Opens the byte stream to a broker: a plain or TLS connection, with a WebSocket on top if the login asks for one.

use std::io;

use futures_util::future::BoxFuture;
use hyper::header::{HeaderValue, SEC_WEBSOCKET_PROTOCOL};
use tidegate_base::net::outgoing_connections::OutgoingStream;
use tidegate_base::net::websocket_stream::WebSocketByteStream;
use tokio_tungstenite::client_async_with_config;
use tokio_tungstenite::tungstenite::Error;
use tokio_tungstenite::tungstenite::client::IntoClientRequest as _;
use tokio_tungstenite::tungstenite::protocol::WebSocketConfig;

use super::broker_uri::{BrokerLogin, default_websocket_port};
use super::packets::MAX_OVERHEAD_BYTES;
use crate::connector::ClientConnector;
use crate::endpoint::RemoteEndpoint;

/// A broker may put several packets into one WebSocket message.
const MAX_BATCH_BYTES: usize = 1 << 20;
const READ_BUFFER_BYTES: usize = 4 << 10;

pub(super) fn open<'a>(
    connector: &'a ClientConnector,
    login: &'a BrokerLogin,
    max_payload_bytes: usize,
) -> BoxFuture<'a, io::Result<Box<dyn OutgoingStream>>> {
    Box::pin(async move {
        let stream = connector.connect(&login.endpoint).await?;
        let Some(path) = &login.options.websocket_path else { return Ok(stream) };
        let mut request = websocket_url(&login.endpoint, path).into_client_request().map_err(handshake_error)?;
        request.headers_mut().insert(SEC_WEBSOCKET_PROTOCOL, HeaderValue::from_static("mqtt"));
        let max_bytes = MAX_BATCH_BYTES + max_payload_bytes + MAX_OVERHEAD_BYTES;
        let config = WebSocketConfig::default()
            .max_message_size(Some(max_bytes))
            .max_frame_size(Some(max_bytes))
            .read_buffer_size(READ_BUFFER_BYTES);
        let (socket, _) = client_async_with_config(request, stream, Some(config)).await.map_err(handshake_error)?;
        let stream: Box<dyn OutgoingStream> = Box::new(WebSocketByteStream::new(socket));
        Ok(stream)
    })
}

/// Leaves out a default port, because some servers compare the `Host` header with their bare name.
fn websocket_url(endpoint: &RemoteEndpoint, path: &str) -> String {
    let RemoteEndpoint { host, port, .. } = endpoint;
    let scheme = if endpoint.is_secure() { "wss" } else { "ws" };
    let host = if host.contains(':') { format!("[{host}]") } else { host.clone() };
    let port = if *port == default_websocket_port(endpoint) { String::new() } else { format!(":{port}") };
    format!("{scheme}://{host}{port}{path}")
}

fn handshake_error(error: Error) -> io::Error {
    match error {
        Error::Io(error) => error,
        Error::Http(response) => io::Error::other(format!(
            "the broker answered the WebSocket request with {}; check the path in webSocket",
            response.status()
        )),
        other => io::Error::other(format!(
            "the WebSocket handshake failed ({other}); check that the port is the broker's port for WebSockets"
        )),
    }
}
