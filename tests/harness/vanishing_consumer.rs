//! Simulates a consumer whose machine loses power.

use socket2::{SockFilter, SockRef};
use tokio::net::TcpStream;

use super::{Consumer, Gateway};

/// A consumer that can stop responding at the TCP level, without closing its connection.
pub(crate) struct VanishingConsumer {
    pub(crate) consumer: Consumer,
    socket: std::net::TcpStream,
}

impl VanishingConsumer {
    /// Connects with this token. Further query parameters may be appended to the token.
    pub(crate) async fn connect(gateway: &Gateway, token: &str) -> Self {
        let socket = TcpStream::connect(gateway.addr).await.unwrap().into_std().unwrap();
        let stream = TcpStream::from_std(socket.try_clone().unwrap()).unwrap();
        let url = format!("ws://{}/notification2/consumer/?token={token}", gateway.addr);
        Self { consumer: Consumer::connect_over(Box::new(stream), &url).await.unwrap(), socket }
    }

    /// Attaches a socket filter that drops every packet, so the gateway sees a dead peer.
    pub(crate) fn vanish(&self) {
        const RETURN: u16 = 6;
        SockRef::from(&self.socket).attach_filter(&[SockFilter::new(RETURN, 0, 0, 0)]).unwrap();
    }
}
