//! MQTT over WebSocket. The binary messages are concatenated into one byte stream.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use axum::Router;
use axum::extract::{Request, State};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use bytes::{Buf as _, Bytes};
use futures_util::{SinkExt as _, StreamExt as _};
use hyper::header::SEC_WEBSOCKET_PROTOCOL;
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::protocol::{Role, WebSocketConfig};
use tokio_tungstenite::tungstenite::{Error, Message};

use super::MqttServer;
use super::codec::decode::MAX_PUBLISH_HEADER_BYTES;
use crate::http::caller::client_connection;
use crate::http::problem::Problem;
use crate::http::websocket_upgrade;

/// The path of the endpoint.
pub(crate) const PATH: &str = "/mqtt";
/// The subprotocol of MQTT 3.1.1 and 5, and that of 3.1. Either is accepted for all versions.
const SUBPROTOCOL: &str = "mqtt";
const SUBPROTOCOL_3_1: &str = "mqttv3.1";
/// Incoming messages may always be this large, even if `mqtt.payload_bytes` is lower. They can hold several packets.
const MIN_MESSAGE_LIMIT_BYTES: usize = 1 << 20;
/// Kept small, so that a slow reader still shows progress.
const MAX_OUTGOING_MESSAGE_BYTES: usize = 16 << 10;

/// Builds the router for `/mqtt`. `error_response` formats its errors.
pub fn router<E: IntoResponse + 'static>(server: MqttServer, error_response: fn(Problem) -> E) -> Router {
    let connect = move |State(server): State<MqttServer>, request: Request| async move {
        connect(&server, request).unwrap_or_else(|problem| error_response(problem).into_response())
    };
    let other_method = move || async move { error_response(Problem::method_not_allowed("GET")).into_response() };
    Router::new().route(PATH, get(connect).fallback(other_method)).with_state(server)
}

fn connect(server: &MqttServer, mut request: Request) -> Result<Response, Problem> {
    websocket_upgrade::check_request(&request)?;
    let mut response = websocket_upgrade::handshake_response(&request, Some(SUBPROTOCOL))?;
    if !response.headers().contains_key(SEC_WEBSOCKET_PROTOCOL) {
        response = websocket_upgrade::handshake_response(&request, Some(SUBPROTOCOL_3_1))?;
    }
    // The HTTP connection counts as closed once it is upgraded.
    let peer = client_connection(request.extensions())?.upgraded();
    let upgrade = hyper::upgrade::on(&mut request);
    let server = server.clone();
    tokio::spawn(async move {
        let Ok(upgraded) = upgrade.await else { return };
        let max_bytes = MIN_MESSAGE_LIMIT_BYTES.max(server.limits().max_payload_bytes + MAX_PUBLISH_HEADER_BYTES);
        let config = WebSocketConfig::default()
            .max_message_size(Some(max_bytes))
            .max_frame_size(Some(max_bytes))
            .read_buffer_size(4 << 10)
            .write_buffer_size(0);
        let socket = WebSocketStream::from_raw_socket(TokioIo::new(upgraded), Role::Server, Some(config)).await;
        server.spawn_connection(WebSocketByteStream { socket, unread: Bytes::new() }, peer, None);
    });
    Ok(response)
}

struct WebSocketByteStream<S> {
    socket: WebSocketStream<S>,
    /// The unread rest of the last message.
    unread: Bytes,
}

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncRead for WebSocketByteStream<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        while self.unread.is_empty() {
            match ready!(self.socket.poll_next_unpin(context)) {
                Some(Ok(Message::Binary(bytes))) => self.unread = bytes,
                Some(Ok(Message::Text(_))) => {
                    let error = "MQTT must be sent in binary messages";
                    return Poll::Ready(Err(io::Error::new(io::ErrorKind::InvalidData, error)));
                }
                // Tungstenite answers pings by itself.
                Some(Ok(Message::Ping(_) | Message::Pong(_) | Message::Frame(_))) => {}
                Some(Ok(Message::Close(_))) | None => return Poll::Ready(Ok(())),
                Some(Err(error)) => return Poll::Ready(Err(to_io_error(error))),
            }
        }
        let length = self.unread.len().min(buffer.remaining());
        buffer.put_slice(&self.unread[..length]);
        self.unread.advance(length);
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncWrite for WebSocketByteStream<S> {
    fn poll_write(mut self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        ready!(self.socket.poll_ready_unpin(context)).map_err(to_io_error)?;
        let bytes = &bytes[..bytes.len().min(MAX_OUTGOING_MESSAGE_BYTES)];
        self.socket.start_send_unpin(Message::binary(bytes.to_vec())).map_err(to_io_error)?;
        Poll::Ready(Ok(bytes.len()))
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.socket.poll_flush_unpin(context).map_err(to_io_error)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.socket.poll_close_unpin(context).map_err(to_io_error)
    }
}

fn to_io_error(error: Error) -> io::Error {
    match error {
        Error::Io(error) => error,
        Error::Capacity(error) => io::Error::new(io::ErrorKind::InvalidData, error),
        other => io::Error::other(other),
    }
}
