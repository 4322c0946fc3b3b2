//! A TCP proxy that counts the bytes of both directions.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream};

/// Runs as long as its runtime.
pub(super) struct CountingProxy {
    pub(super) addr: SocketAddr,
    bytes: Arc<AtomicU64>,
}

impl CountingProxy {
    pub(super) async fn start(target: SocketAddr) -> io::Result<Self> {
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        let proxy = Self { addr: listener.local_addr()?, bytes: Arc::default() };
        tokio::spawn(accept(listener, target, proxy.bytes.clone()));
        Ok(proxy)
    }

    pub(super) fn bytes(&self) -> u64 {
        self.bytes.load(Ordering::Relaxed)
    }
}

async fn accept(listener: TcpListener, target: SocketAddr, bytes: Arc<AtomicU64>) -> io::Result<()> {
    loop {
        let (from_client, to_client) = listener.accept().await?.0.into_split();
        let (from_server, to_server) = TcpStream::connect(target).await?.into_split();
        tokio::spawn(forward(from_client, to_server, bytes.clone()));
        tokio::spawn(forward(from_server, to_client, bytes.clone()));
    }
}

async fn forward(mut from: OwnedReadHalf, mut to: OwnedWriteHalf, bytes: Arc<AtomicU64>) -> io::Result<()> {
    to.as_ref().set_nodelay(true)?;
    let mut buffer = [0; 8192];
    loop {
        let count = from.read(&mut buffer).await?;
        if count == 0 {
            return Ok(());
        }
        bytes.fetch_add(count as u64, Ordering::Relaxed);
        to.write_all(&buffer[..count]).await?;
    }
}
