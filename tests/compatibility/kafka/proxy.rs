//! A proxy between a gateway and the broker, which simulates outages and lost responses.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::{JoinHandle, JoinSet};

use super::broker::{ProxiedListener, broker};

/// The API key of a Produce request.
const PRODUCE: [u8; 2] = [0, 0];

#[derive(Default)]
struct Faults {
    /// How many more Produce responses to replace with a closed connection.
    responses_to_lose: usize,
    mute_at_produce: bool,
    /// Whether the responses on all connections are discarded.
    is_muted: bool,
}

pub(super) struct BrokerProxy {
    addresses: ProxiedListener,
    faults: Arc<Mutex<Faults>>,
    server: Option<JoinHandle<()>>,
}

impl BrokerProxy {
    /// Creates a proxy that refuses connections until [`Self::start`].
    pub(super) fn stopped() -> Self {
        Self { addresses: broker().take_proxied_listener(), faults: Arc::default(), server: None }
    }

    pub(super) async fn started() -> Self {
        let mut proxy = Self::stopped();
        proxy.start().await;
        proxy
    }

    pub(super) fn addr(&self) -> SocketAddr {
        self.addresses.advertised
    }

    /// Accepts connections, and clears all faults.
    pub(super) async fn start(&mut self) {
        *self.faults.lock() = Faults::default();
        let listener = TcpListener::bind(self.addr()).await.unwrap();
        let (upstream, faults) = (self.addresses.listener, self.faults.clone());
        self.server = Some(tokio::spawn(async move {
            let mut connections = JoinSet::new();
            loop {
                connections.spawn(forward(listener.accept().await.unwrap().0, upstream, faults.clone()));
            }
        }));
    }

    /// Closes all connections, and refuses new ones.
    pub(super) async fn stop(&mut self) {
        let server = self.server.take().expect("the proxy is not running");
        server.abort();
        let _ = server.await;
    }

    /// The broker stores the next `count` Produce requests, but the connection closes in place of each response.
    pub(super) fn lose_produce_responses(&self, count: usize) {
        self.faults.lock().responses_to_lose = count;
    }

    pub(super) fn responses_to_lose(&self) -> usize {
        self.faults.lock().responses_to_lose
    }

    /// From the next Produce request on, the broker still receives requests, but the client gets no responses.
    pub(super) fn mute_at_next_produce(&self) {
        self.faults.lock().mute_at_produce = true;
    }
}

async fn forward(mut client: TcpStream, upstream: SocketAddr, faults: Arc<Mutex<Faults>>) -> io::Result<()> {
    let mut server = TcpStream::connect(upstream).await?;
    client.set_nodelay(true)?;
    server.set_nodelay(true)?;
    let ((mut from_client, mut to_client), (mut from_server, mut to_server)) = (client.split(), server.split());
    // The correlation ids of this connection's Produce requests.
    let produce_ids = Mutex::new(Vec::new());
    let requests = async {
        loop {
            let request = read_frame(&mut from_client).await?;
            if request[4..6] == PRODUCE {
                produce_ids.lock().push(request[8..12].to_vec());
                let mut faults = faults.lock();
                faults.is_muted |= faults.mute_at_produce;
            }
            to_server.write_all(&request).await?;
        }
    };
    let responses = async {
        loop {
            let response = read_frame(&mut from_server).await?;
            let is_muted = {
                let mut faults = faults.lock();
                if faults.responses_to_lose > 0 && produce_ids.lock().iter().any(|id| id[..] == response[4..8]) {
                    faults.responses_to_lose -= 1;
                    return Ok(());
                }
                faults.is_muted
            };
            if !is_muted {
                to_client.write_all(&response).await?;
            }
        }
    };
    tokio::select! {
        result = requests => result,
        result = responses => result,
    }
}

/// Reads a request or response, including its length prefix.
async fn read_frame(socket: &mut (impl AsyncRead + Unpin)) -> io::Result<Vec<u8>> {
    let length = socket.read_u32().await?;
    let mut frame = length.to_be_bytes().to_vec();
    frame.resize(4 + length as usize, 0);
    socket.read_exact(&mut frame[4..]).await?;
    Ok(frame)
}
