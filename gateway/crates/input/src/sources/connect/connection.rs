//! A driver's TCP connection or serial port. Errors are texts for the input's status.

use std::io::{self, ErrorKind, Read as _};
use std::time::Duration;

use bytes::Bytes;
use socket2::{SockRef, TcpKeepalive};
use tidegate_base::net::outgoing_connections::lookup_allowed;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::task::spawn_blocking;
use tokio::time::timeout;

use super::address::{ConnectAddress, SerialAddress, address_policy};
use super::serial::LockedPort;

const MAX_READ_BYTES: usize = 4 << 10;
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// Equipment that loses power does not close its connection, and a driver that only listens would not notice.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(5);
/// How long the peer may leave bytes unacknowledged or unread. It also bounds how late a command can arrive.
const STALL_TIMEOUT: Duration = Duration::from_secs(20);

enum Endpoint {
    Tcp(TcpStream),
    Serial(LockedPort),
}

pub(super) struct EquipmentConnection {
    endpoint: Endpoint,
    /// `None` for TCP.
    pub(super) baud: Option<u32>,
    buffer: Vec<u8>,
}

impl EquipmentConnection {
    pub(super) async fn open(address: &ConnectAddress) -> Result<Self, String> {
        let (endpoint, baud) = match address {
            ConnectAddress::Tcp { host, port } => (Endpoint::Tcp(open_tcp(host, *port).await?), None),
            ConnectAddress::Serial(serial) => (Endpoint::Serial(open_serial(serial).await?), Some(serial.baud)),
        };
        Ok(Self { endpoint, baud, buffer: vec![0; MAX_READ_BYTES] })
    }

    /// Cancel-safe.
    pub(super) async fn read(&mut self) -> Result<Bytes, String> {
        let result = match &mut self.endpoint {
            Endpoint::Tcp(stream) => stream.read(&mut self.buffer).await,
            Endpoint::Serial(serial) => serial.port.read(&mut self.buffer).await,
        };
        self.received(result)
    }

    /// Asks the kernel directly, because a busy runtime may not have noticed yet that bytes have arrived.
    pub(super) fn read_pending(&mut self) -> Result<Option<Bytes>, String> {
        let result = match &self.endpoint {
            Endpoint::Tcp(stream) => (&*SockRef::from(stream)).read(&mut self.buffer),
            Endpoint::Serial(serial) => serial.read_now(&mut self.buffer),
        };
        match result {
            Err(error) if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::Interrupted) => Ok(None),
            result => self.received(result).map(Some),
        }
    }

    fn received(&self, result: io::Result<usize>) -> Result<Bytes, String> {
        match result {
            Ok(0) => Err(self.explain_loss(&ErrorKind::UnexpectedEof.into())),
            Ok(count) => Ok(Bytes::copy_from_slice(&self.buffer[..count])),
            Err(error) => Err(self.explain_loss(&error)),
        }
    }

    pub(super) async fn write(&mut self, bytes: &[u8]) -> Result<(), String> {
        let result = match &mut self.endpoint {
            Endpoint::Tcp(stream) => timeout(STALL_TIMEOUT, stream.write_all(bytes)).await,
            Endpoint::Serial(serial) => timeout(STALL_TIMEOUT, serial.port.write_all(bytes)).await,
        };
        let result = result.map_err(|_| "the driver sends more than the equipment or the port takes")?;
        result.map_err(|error| self.explain_loss(&error))
    }

    fn explain_loss(&self, error: &io::Error) -> String {
        match (&self.endpoint, error.kind()) {
            (Endpoint::Serial(_), _) => format!("the serial port was lost ({error}); check that it is plugged in"),
            (_, ErrorKind::UnexpectedEof | ErrorKind::ConnectionReset | ErrorKind::BrokenPipe) => {
                "the equipment closed the connection; check the port, and whether it allows only one client".to_owned()
            }
            _ => format!("the connection was lost ({error}); check the equipment's power and network"),
        }
    }
}

async fn open_tcp(host: &str, port: u16) -> Result<TcpStream, String> {
    let reason = match timeout(CONNECT_TIMEOUT, connect(host, port)).await {
        Ok(Ok(stream)) => return Ok(stream),
        Ok(Err(error)) if error.kind() == ErrorKind::ConnectionRefused => {
            "connection refused; check the port, and that the protocol is enabled on the equipment".to_owned()
        }
        Ok(Err(error)) => format!("{error}; check the address"),
        Err(_) => "timed out; check the address, and that the equipment is switched on".to_owned(),
    };
    Err(format!("cannot connect to {host} port {port}: {reason}"))
}

async fn connect(host: &str, port: u16) -> io::Result<TcpStream> {
    let addresses = lookup_allowed(host, port, &address_policy()).await?;
    let stream = TcpStream::connect(&*addresses).await?;
    stream.set_nodelay(true)?;
    let socket = SockRef::from(&stream);
    socket.set_tcp_keepalive(&TcpKeepalive::new().with_time(KEEPALIVE_INTERVAL).with_interval(KEEPALIVE_INTERVAL))?;
    // On other systems, the kernel's much longer retransmission timeout applies.
    #[cfg(target_os = "linux")]
    socket.set_tcp_user_timeout(Some(STALL_TIMEOUT))?;
    Ok(stream)
}

async fn open_serial(address: &SerialAddress) -> Result<LockedPort, String> {
    let copy = address.clone();
    let opened = spawn_blocking(move || LockedPort::open(&copy)).await.map_err(|error| error.to_string())?;
    opened.map_err(|reason| format!("cannot open {}: {reason}", address.path.display()))
}
