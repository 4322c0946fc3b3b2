//! A proxy that understands OPC UA's chunks. It also gives a server the same address after a restart.

use std::io;
use std::sync::{Arc, Mutex, MutexGuard};

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::tcp::{ReadHalf, WriteHalf};
use tokio::net::{TcpListener, TcpStream};

#[derive(Clone, Copy)]
pub(super) enum ChunkFault {
    Tamper,
    Replay,
}

#[derive(Default)]
pub(super) struct ProxyState {
    pub(super) server_port: u16,
    /// Applies to the server's next symmetric chunk.
    pub(super) fault: Option<ChunkFault>,
    /// Everything that the gateway has sent.
    pub(super) requests: Vec<u8>,
    /// How many tokens the server has used on the latest connection.
    pub(super) used_tokens: usize,
}

#[derive(Clone)]
pub(super) struct ChunkProxy {
    pub(super) url: String,
    state: Arc<Mutex<ProxyState>>,
}

impl ChunkProxy {
    pub(super) async fn start(server_port: u16) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("opc.tcp://{}", listener.local_addr().unwrap());
        let proxy = Self { url, state: Arc::new(Mutex::new(ProxyState { server_port, ..ProxyState::default() })) };
        let shared = proxy.clone();
        tokio::spawn(async move {
            while let Ok((client, _)) = listener.accept().await {
                tokio::spawn(shared.clone().relay(client));
            }
        });
        proxy
    }

    pub(super) fn state(&self) -> MutexGuard<'_, ProxyState> {
        self.state.lock().unwrap()
    }

    /// Returns what the gateway has sent since the last call, as text.
    pub(super) fn take_requests(&self) -> String {
        String::from_utf8_lossy(&std::mem::take(&mut self.state().requests)).into_owned()
    }

    async fn relay(self, mut client: TcpStream) -> io::Result<()> {
        let port = self.state().server_port;
        let mut server = TcpStream::connect(("127.0.0.1", port)).await?;
        client.set_nodelay(true)?;
        server.set_nodelay(true)?;
        let (from_client, to_client) = client.split();
        let (from_server, to_server) = server.split();
        tokio::select! {
            result = self.forward_requests(from_client, to_server) => result,
            result = self.forward_responses(from_server, to_client) => result,
        }
    }

    async fn forward_requests(&self, mut from: ReadHalf<'_>, mut to: WriteHalf<'_>) -> io::Result<()> {
        loop {
            let chunk = read_chunk(&mut from).await?;
            self.state().requests.extend(&chunk);
            to.write_all(&chunk).await?;
        }
    }

    async fn forward_responses(&self, mut from: ReadHalf<'_>, mut to: WriteHalf<'_>) -> io::Result<()> {
        let mut token_ids = std::collections::HashSet::new();
        loop {
            let mut chunk = read_chunk(&mut from).await?;
            if chunk.starts_with(b"MSG") {
                let mut state = self.state();
                token_ids.insert(chunk[12..16].to_vec());
                state.used_tokens = token_ids.len();
                match state.fault.take() {
                    Some(ChunkFault::Tamper) => chunk[60] ^= 1,
                    Some(ChunkFault::Replay) => chunk = chunk.repeat(2),
                    None => {}
                }
            }
            to.write_all(&chunk).await?;
        }
    }
}

async fn read_chunk(stream: &mut ReadHalf<'_>) -> io::Result<Vec<u8>> {
    let mut chunk = vec![0; 8];
    stream.read_exact(&mut chunk).await?;
    chunk.resize(u32::from_le_bytes(chunk[4..].try_into().unwrap()) as usize, 0);
    stream.read_exact(&mut chunk[8..]).await?;
    Ok(chunk)
}
