//! The network between a site and its centre.

use std::io::Read as _;
use std::net::SocketAddr;
use std::sync::Arc;

use flate2::read::GzDecoder;
use parking_lot::Mutex;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::tcp::{ReadHalf, WriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;

use crate::harness::eventually;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Condition {
    Up,
    /// Closes all connections.
    Down,
    /// Holds up what contains this text, until the condition changes.
    Delaying(&'static str),
    /// Closes a connection instead of passing on what contains this text.
    Losing(&'static str),
}

/// A TCP proxy.
#[derive(Clone)]
pub(crate) struct Network {
    pub(crate) addr: SocketAddr,
    condition: watch::Sender<Condition>,
    traffic: Arc<Mutex<Traffic>>,
}

/// Since the condition was last set.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Traffic {
    pub(super) bytes: usize,
    pub(super) requests: usize,
    /// How often something was held up or lost.
    faults: usize,
}

impl Network {
    pub(crate) async fn start(centre: SocketAddr) -> Self {
        let listener = TcpListener::bind(("127.0.0.1", 0)).await.unwrap();
        let addr = listener.local_addr().unwrap();
        let network = Self { addr, condition: watch::Sender::new(Condition::Up), traffic: Arc::default() };
        let shared = network.clone();
        tokio::spawn(async move {
            while let Ok((site, _)) = listener.accept().await {
                tokio::spawn(shared.clone().serve(site, centre));
            }
        });
        network
    }

    pub(crate) fn set(&self, condition: Condition) {
        *self.traffic.lock() = Traffic::default();
        self.condition.send_replace(condition);
    }

    pub(super) fn traffic(&self) -> Traffic {
        *self.traffic.lock()
    }

    pub(super) async fn wait_for_faults(&self, count: usize) {
        eventually("the network's fault occurs", async || (self.traffic().faults >= count).then_some(())).await;
    }

    async fn serve(self, mut site: TcpStream, centre: SocketAddr) {
        let Ok(mut centre) = TcpStream::connect(centre).await else { return };
        let (from_site, to_site) = site.split();
        let (from_centre, to_centre) = centre.split();
        let mut conditions = self.condition.subscribe();
        tokio::select! {
            biased;
            _ = conditions.wait_for(|condition| *condition == Condition::Down) => {}
            () = self.forward(from_site, to_centre) => {}
            () = self.forward(from_centre, to_site) => {}
        }
    }

    async fn forward(&self, mut from: ReadHalf<'_>, mut to: WriteHalf<'_>) {
        let mut buffer = vec![0; 64 << 10];
        while let Ok(count @ 1..) = from.read(&mut buffer).await {
            let bytes = &buffer[..count];
            self.traffic.lock().bytes += count;
            self.traffic.lock().requests += usize::from(bytes.starts_with(b"POST "));
            let condition = *self.condition.borrow();
            if let Condition::Delaying(text) | Condition::Losing(text) = condition
                && contains(bytes, text)
            {
                self.traffic.lock().faults += 1;
                if condition == Condition::Losing(text) {
                    return;
                }
                self.condition.subscribe().wait_for(|now| *now != condition).await.unwrap();
            }
            if to.write_all(bytes).await.is_err() {
                return;
            }
        }
    }
}

/// Also searches a compressed body.
fn contains(bytes: &[u8], text: &str) -> bool {
    const GZIP_MAGIC: [u8; 2] = [0x1f, 0x8b];
    let mut readable = bytes.to_vec();
    if let Some(start) = bytes.windows(2).position(|window| window == GZIP_MAGIC) {
        // The rest of a large body arrives later.
        let _ = GzDecoder::new(&bytes[start..]).read_to_end(&mut readable);
    }
    String::from_utf8_lossy(&readable).contains(text)
}
