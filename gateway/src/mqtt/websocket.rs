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

use super::Server;
use crate::http::caller::client_connection;
use crate::http::problem::Problem;
use crate::http::websocket_upgrade;

/// The path of the endpoint.
pub(crate) const PATH: &str = "/mqtt";
/// The subprotocols of MQTT 3.1.1 and 3.1. Either is accepted for both versions.
const SUBPROTOCOL: &str = "mqtt";
const SUBPROTOCOL_3_1: &str = "mqttv3.1";
/// Message boundaries need not match packet boundaries.
const MESSAGE_BYTES: usize = 1 << 20;
/// Kept small, so that a slow reader still shows progress.
const SENT_BYTES: usize = 16 << 10;

/// Builds the router for `/mqtt`. `error_response` formats its errors.
pub fn router<E: IntoResponse + 'static>(server: Server, refuse: fn(Problem) -> E) -> Router {
    let connect = move |State(server): State<Server>, request: Request| async move {
        connect(&server, request).unwrap_or_else(|problem| refuse(problem).into_response())
    };
    let other_method = move || async move { refuse(Problem::method_not_allowed("GET")).into_response() };
    Router::new().route(PATH, get(connect).fallback(other_method)).with_state(server)
}

fn connect(server: &Server, mut request: Request) -> Result<Response, Problem> {
    websocket_upgrade::check_request(&request)?;
    let mut answer = websocket_upgrade::handshake_response(&request, Some(SUBPROTOCOL))?;
    if !answer.headers().contains_key(SEC_WEBSOCKET_PROTOCOL) {
        answer = websocket_upgrade::handshake_response(&request, Some(SUBPROTOCOL_3_1))?;
    }
    // The HTTP connection counts as closed once it is upgraded.
    let peer = client_connection(request.extensions())?.upgraded();
    let upgrade = hyper::upgrade::on(&mut request);
    let server = server.clone();
    tokio::spawn(async move {
        let Ok(upgraded) = upgrade.await else { return };
        let config = WebSocketConfig::default()
            .max_message_size(Some(MESSAGE_BYTES))
            .max_frame_size(Some(MESSAGE_BYTES))
            .read_buffer_size(4 << 10)
            .write_buffer_size(0);
        let socket = WebSocketStream::from_raw_socket(TokioIo::new(upgraded), Role::Server, Some(config)).await;
        server.connect(Stream { socket, read: Bytes::new() }, peer, None);
    });
    Ok(answer)
}

struct Stream<S> {
    socket: WebSocketStream<S>,
    /// The unread rest of the last message.
    read: Bytes,
}

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncRead for Stream<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        while self.read.is_empty() {
            match ready!(self.socket.poll_next_unpin(context)) {
                Some(Ok(Message::Binary(bytes))) => self.read = bytes,
                Some(Ok(Message::Text(_))) => {
                    let error = "MQTT must be sent in binary messages";
                    return Poll::Ready(Err(io::Error::new(io::ErrorKind::InvalidData, error)));
                }
                // Tungstenite answers pings by itself.
                Some(Ok(Message::Ping(_) | Message::Pong(_) | Message::Frame(_))) => {}
                Some(Ok(Message::Close(_))) | None => return Poll::Ready(Ok(())),
                Some(Err(error)) => return Poll::Ready(Err(failed(error))),
            }
        }
        let length = self.read.len().min(buffer.remaining());
        buffer.put_slice(&self.read[..length]);
        self.read.advance(length);
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncWrite for Stream<S> {
    fn poll_write(mut self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        ready!(self.socket.poll_ready_unpin(context)).map_err(failed)?;
        let bytes = &bytes[..bytes.len().min(SENT_BYTES)];
        self.socket.start_send_unpin(Message::binary(bytes.to_vec())).map_err(failed)?;
        Poll::Ready(Ok(bytes.len()))
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.socket.poll_flush_unpin(context).map_err(failed)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.socket.poll_close_unpin(context).map_err(failed)
    }
}

fn failed(error: Error) -> io::Error {
    match error {
        Error::Io(error) => error,
        Error::Capacity(error) => io::Error::new(io::ErrorKind::InvalidData, error),
        other => io::Error::other(other),
    }
}
