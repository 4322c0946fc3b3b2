//! A Modbus TCP server whose responses a test can alter, delay or suppress.

use std::collections::HashMap;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;

/// The transaction id, the protocol id and the length.
const HEADER_BYTES: usize = 6;
const READ_HOLDING: u8 = 3;
const READ_INPUT: u8 = 4;
const WRITE_ONE: u8 = 6;
const WRITE_SEVERAL: u8 = 16;
const EXCEPTION_FLAG: u8 = 0x80;
const ILLEGAL_FUNCTION: u8 = 1;
const ILLEGAL_ADDRESS: u8 = 2;

/// The unit, the address and the registers.
type RegisterWrite = (u8, u16, Vec<u16>);
type ResponseHook = Box<dyn FnMut(&[u8], Vec<u8>) -> Vec<u8> + Send>;

/// Holding and input registers are one table. A unit without registers is silent.
pub(crate) struct ModbusMock {
    address: SocketAddr,
    state: Arc<Mutex<MockState>>,
    _listener: AbortOnDropHandle<()>,
}

#[derive(Default)]
struct MockState {
    units: HashMap<u8, HashMap<u16, u16>>,
    writes: Vec<RegisterWrite>,
    connections: usize,
    hook: Option<ResponseHook>,
    idle_timeout: Option<Duration>,
    hang_up: CancellationToken,
}

impl ModbusMock {
    pub(crate) async fn start() -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let state = Arc::<Mutex<MockState>>::default();
        let task = tokio::spawn(accept(listener, state.clone()));
        Self { address, state, _listener: AbortOnDropHandle::new(task) }
    }

    pub(crate) fn url(&self) -> String {
        format!("tcp://{}", self.address)
    }

    pub(crate) fn set(&self, unit: u8, address: u16, registers: &[u16]) {
        self.state.lock().set(unit, address, registers);
    }

    pub(crate) fn writes(&self) -> Vec<RegisterWrite> {
        self.state.lock().writes.clone()
    }

    /// How many connections have been accepted.
    pub(crate) fn connections(&self) -> usize {
        self.state.lock().connections
    }

    /// `hook` gets the frames of each request and its response, and returns the bytes to send.
    pub(crate) fn on_response(&self, hook: impl FnMut(&[u8], Vec<u8>) -> Vec<u8> + Send + 'static) {
        self.state.lock().hook = Some(Box::new(hook));
    }

    pub(crate) fn close_idle_connections_after(&self, timeout: Duration) {
        self.state.lock().idle_timeout = Some(timeout);
    }

    /// Closes all connections. An unreachable mock also closes new ones, but keeps its port.
    pub(crate) fn set_reachable(&self, is_reachable: bool) {
        let mut state = self.state.lock();
        state.hang_up.cancel();
        if is_reachable {
            state.hang_up = CancellationToken::new();
        }
    }
}

async fn accept(listener: TcpListener, shared: Arc<Mutex<MockState>>) {
    while let Ok((stream, _)) = listener.accept().await {
        let mut state = shared.lock();
        state.connections += 1;
        tokio::spawn(state.hang_up.clone().run_until_cancelled_owned(serve(stream, shared.clone())));
    }
}

async fn serve(mut stream: TcpStream, state: Arc<Mutex<MockState>>) -> io::Result<()> {
    loop {
        let mut request = vec![0; HEADER_BYTES];
        let idle_timeout = state.lock().idle_timeout.unwrap_or(Duration::MAX);
        tokio::time::timeout(idle_timeout, stream.read_exact(&mut request)).await??;
        request.resize(HEADER_BYTES + usize::from(words(&request)[2]), 0);
        stream.read_exact(&mut request[HEADER_BYTES..]).await?;
        let response = state.lock().respond(&request);
        stream.write_all(&response).await?;
    }
}

impl MockState {
    fn set(&mut self, unit: u8, address: u16, registers: &[u16]) {
        self.units.entry(unit).or_default().extend((address..=u16::MAX).zip(registers.iter().copied()));
    }

    fn respond(&mut self, request: &[u8]) -> Vec<u8> {
        let [unit, function, ref data @ ..] = request[HEADER_BYTES..] else { panic!("short request: {request:?}") };
        let mut response = Vec::new();
        if self.units.contains_key(&unit) {
            let body = match self.execute(unit, function, data) {
                Ok(data) => [vec![unit, function], data].concat(),
                Err(code) => vec![unit, function | EXCEPTION_FLAG, code],
            };
            response = [&request[..4], &(body.len() as u16).to_be_bytes(), &body].concat();
        }
        match &mut self.hook {
            Some(hook) => hook(request, response),
            None => response,
        }
    }

    fn execute(&mut self, unit: u8, function: u8, data: &[u8]) -> Result<Vec<u8>, u8> {
        let [address, argument, ..] = words(data)[..] else { return Err(ILLEGAL_FUNCTION) };
        let written = match function {
            READ_HOLDING | READ_INPUT => return self.read(unit, address, argument.into()),
            WRITE_ONE => vec![argument],
            WRITE_SEVERAL => words(&data[5..]),
            _ => return Err(ILLEGAL_FUNCTION),
        };
        self.read(unit, address, written.len())?;
        self.set(unit, address, &written);
        self.writes.push((unit, address, written));
        Ok(data[..4].to_vec())
    }

    fn read(&self, unit: u8, first: u16, count: usize) -> Result<Vec<u8>, u8> {
        let mut data = vec![2 * count as u8];
        for address in (first..=u16::MAX).take(count) {
            data.extend(self.units[&unit].get(&address).ok_or(ILLEGAL_ADDRESS)?.to_be_bytes());
        }
        Ok(data)
    }
}

fn words(bytes: &[u8]) -> Vec<u16> {
    bytes.as_chunks().0.iter().copied().map(u16::from_be_bytes).collect()
}
