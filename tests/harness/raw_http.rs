//! Raw HTTP over a socket, for requests that HTTP clients refuse to send.

use std::net::SocketAddr;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use super::{AsyncStream, with_timeout};

/// The administrator's credentials, as a header line.
pub(crate) const ADMIN_AUTH_HEADER: &str =
    "Authorization: Basic ZWRnZS9hZG1pbjpjb3JyZWN0IGhvcnNlIGJhdHRlcnkgc3RhcGxl\r\n";

/// Sends `request` and returns everything received until the gateway closes the connection.
pub(crate) async fn raw_request(addr: SocketAddr, request: &[u8]) -> String {
    let socket = with_timeout("connecting to the gateway", TcpStream::connect(addr)).await.unwrap();
    raw_request_over(socket, request).await
}

/// Like [`raw_request`], over an existing connection.
pub(crate) async fn raw_request_over(mut socket: impl AsyncStream, request: &[u8]) -> String {
    with_timeout("a raw request", async {
        // The write may fail: after refusing a request, the gateway only keeps reading for a short time.
        let _ = socket.write_all(request).await;
        let mut response = Vec::new();
        let _ = socket.read_to_end(&mut response).await;
        String::from_utf8_lossy(&response).into_owned()
    })
    .await
}

/// Sends a WebSocket handshake to `path` and returns the status line of the response.
pub(crate) async fn upgrade_status(addr: SocketAddr, path: &str) -> String {
    open_upgrade(addr, path).await.0
}

/// Like [`upgrade_status`], but also returns the connection, positioned after the status line.
pub(crate) async fn open_upgrade(addr: SocketAddr, path: &str) -> (String, TcpStream) {
    let request = format!(
        "GET {path} HTTP/1.1\r\nHost: {addr}\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\
         Sec-WebSocket-Version: 13\r\nSec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\n\r\n"
    );
    with_timeout("a handshake", async {
        let mut socket = TcpStream::connect(addr).await.unwrap();
        socket.write_all(request.as_bytes()).await.unwrap();
        let mut response = Vec::new();
        while !response.windows(2).any(|end| end == b"\r\n") {
            let mut byte = [0];
            assert_eq!(socket.read(&mut byte).await.unwrap(), 1, "no status line in {response:?}");
            response.push(byte[0]);
        }
        (String::from_utf8(response).unwrap().trim_end().to_owned(), socket)
    })
    .await
}
