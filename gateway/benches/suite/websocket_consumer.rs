//! A Notifications 2.0 consumer. Its framing is hand-written, so that it takes little CPU from the gateway under test.

use std::io::{ErrorKind, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};

use crate::inbox::{Inbox, LINGER, ReceivedMessages};
use crate::requests::SendTimes;

const BUFFER_BYTES: usize = 2 << 20;
const TIMEOUT: Duration = Duration::from_secs(10);
/// How often a blocked thread checks whether it should stop.
const READ_TIMEOUT: Duration = Duration::from_millis(50);

const TEXT: u8 = 1;
const CLOSE: u8 = 8;
const PING: u8 = 9;
const PONG: u8 = 10;

/// A connected WebSocket.
pub(crate) struct ConsumerSocket {
    stream: TcpStream,
    buffer: Box<[u8]>,
    start: usize,
    end: usize,
}

struct Frame<'a> {
    opcode: u8,
    payload: &'a [u8],
}

impl ConsumerSocket {
    pub(crate) fn connect(to: SocketAddr, token: &str) -> Result<Self> {
        let stream = TcpStream::connect_timeout(&to, TIMEOUT)?;
        stream.set_nodelay(true)?;
        stream.set_write_timeout(Some(TIMEOUT))?;
        stream.set_read_timeout(Some(READ_TIMEOUT))?;
        let mut socket = Self { stream, buffer: vec![0; BUFFER_BYTES].into(), start: 0, end: 0 };
        socket.upgrade(token)?;
        Ok(socket)
    }

    fn upgrade(&mut self, token: &str) -> Result<()> {
        write!(
            self.stream,
            "GET /notification2/consumer/?token={token} HTTP/1.1\r\nHost: tidegate.local\r\nConnection: Upgrade\r\n\
             Upgrade: websocket\r\nSec-WebSocket-Version: 13\r\nSec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\n\r\n"
        )?;
        let deadline = Instant::now() + TIMEOUT;
        let head = loop {
            self.fill()?;
            if let Some(head) = memchr::memmem::find(&self.buffer[..self.end], b"\r\n\r\n") {
                break head;
            }
            ensure!(Instant::now() < deadline, "no response to the upgrade request");
        };
        let response = String::from_utf8_lossy(&self.buffer[..self.end]);
        ensure!(response.starts_with("HTTP/1.1 101"), "the upgrade was refused: {response}");
        self.start = head + 4;
        Ok(())
    }

    /// Reads the available bytes, waiting at most [`READ_TIMEOUT`].
    fn fill(&mut self) -> Result<()> {
        self.buffer.copy_within(self.start..self.end, 0);
        self.end -= self.start;
        self.start = 0;
        ensure!(self.end < self.buffer.len(), "a frame longer than {BUFFER_BYTES} bytes");
        match self.stream.read(&mut self.buffer[self.end..]) {
            Ok(0) => bail!("the gateway closed the connection"),
            Ok(count) => self.end += count,
            Err(error) if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::TimedOut) => {}
            Err(error) => return Err(error.into()),
        }
        Ok(())
    }

    /// Returns the next complete frame in the buffer.
    fn next_frame(&mut self) -> Result<Option<Frame<'_>>> {
        let bytes = &self.buffer[self.start..self.end];
        let Some((&[first, second], rest)) = bytes.split_first_chunk() else { return Ok(None) };
        ensure!(first & 0xf0 == 0x80 && second & 0x80 == 0, "a fragmented, compressed or masked frame");
        let extended = match second {
            126 => 2,
            127 => 8,
            _ => 0,
        };
        let Some(length) = rest.get(..extended) else { return Ok(None) };
        let length = match extended {
            0 => usize::from(second),
            _ => length.iter().fold(0, |sum, byte| sum << 8 | usize::from(*byte)),
        };
        let at = self.start + 2 + extended;
        let Some(payload) = self.buffer[..self.end].get(at..at + length) else { return Ok(None) };
        self.start = at + length;
        Ok(Some(Frame { opcode: first & 0x0f, payload }))
    }

    /// Waits for the first notification and returns its arrival time, without acknowledging it.
    pub(crate) fn first_notification(mut self, timeout: Duration) -> Result<Instant> {
        self.wait_for(TEXT, timeout).context("no notification")
    }

    /// Makes sure that the gateway has registered the consumer, then closes the connection.
    pub(crate) fn close(mut self) -> Result<()> {
        // A pong proves that the gateway has begun to serve this consumer.
        self.send(PING, b"")?;
        self.wait_for(PONG, TIMEOUT).context("no pong")?;
        self.send(CLOSE, &1000u16.to_be_bytes())?;
        self.wait_for(CLOSE, TIMEOUT).context("no reply to the close frame")?;
        Ok(())
    }

    /// Reads the available notifications, waiting at most [`READ_TIMEOUT`], and acknowledges them in one write.
    pub(crate) fn read_and_ack(&mut self, mut on_notification: impl FnMut(&[u8], Instant)) -> Result<()> {
        self.fill()?;
        let now = Instant::now();
        let mut out = Vec::new();
        while let Some(Frame { opcode, payload }) = self.next_frame()? {
            match opcode {
                TEXT => {
                    let line =
                        memchr::memchr(b'\n', payload).context("a notification without an acknowledgement id")?;
                    write_frame(&mut out, TEXT, &payload[..line]);
                    on_notification(payload, now);
                }
                PING => write_frame(&mut out, PONG, payload),
                PONG => {}
                other => bail!("unexpected opcode {other}"),
            }
        }
        Ok(self.stream.write_all(&out)?)
    }

    fn wait_for(&mut self, opcode: u8, timeout: Duration) -> Result<Instant> {
        let deadline = Instant::now() + timeout;
        while Instant::now() < deadline {
            while let Some(frame) = self.next_frame()? {
                if frame.opcode == opcode {
                    return Ok(Instant::now());
                }
            }
            self.fill()?;
        }
        bail!("timed out after {timeout:?}")
    }

    fn send(&mut self, opcode: u8, payload: &[u8]) -> Result<()> {
        let mut out = Vec::new();
        write_frame(&mut out, opcode, payload);
        Ok(self.stream.write_all(&out)?)
    }
}

/// Appends a client frame. Its mask is zero, so the payload needs no masking.
fn write_frame(out: &mut Vec<u8>, opcode: u8, payload: &[u8]) {
    debug_assert!(payload.len() < 126, "acknowledgements and control frames are short");
    out.extend_from_slice(&[0x80 | opcode, 0x80 | payload.len() as u8, 0, 0, 0, 0]);
    out.extend_from_slice(payload);
}

fn is_replayed(frame: &[u8]) -> bool {
    let mut headers = frame.split(|byte| *byte == b'\n').take_while(|line| !line.is_empty());
    headers.any(|line| line == b"replayed:true")
}

/// A consumer on its own thread that acknowledges every message, and records those that are not replayed.
pub(crate) struct BackgroundConsumer {
    thread: Option<JoinHandle<()>>,
    pub(crate) inbox: Inbox,
    stopping: Arc<AtomicBool>,
}

impl BackgroundConsumer {
    pub(crate) fn connect(to: SocketAddr, token: &str, sent: Arc<SendTimes>) -> Result<Self> {
        let mut socket = ConsumerSocket::connect(to, token)?;
        let (inbox, stopping) = (Inbox::default(), Arc::<AtomicBool>::default());
        let (shared, flag) = (inbox.clone(), stopping.clone());
        let consume = move || {
            let mut outcome = Ok(());
            while outcome.is_ok() && !flag.load(Ordering::Relaxed) {
                outcome = socket.read_and_ack(|frame, now| {
                    if !is_replayed(frame) {
                        shared.lock().record(frame, &sent, now);
                    }
                });
            }
            shared.set_outcome(outcome);
        };
        let thread = std::thread::Builder::new().name("consumer".into()).spawn(consume)?;
        Ok(Self { thread: Some(thread), inbox, stopping })
    }

    /// Waits for exactly `count` distinct messages since the last call. Fewer or more are an error.
    pub(crate) fn take(&self, count: u64, timeout: Duration) -> Result<ReceivedMessages> {
        self.inbox.wait(count, timeout)?;
        std::thread::sleep(LINGER);
        self.inbox.take(count)
    }
}

impl Drop for BackgroundConsumer {
    fn drop(&mut self) {
        self.stopping.store(true, Ordering::Relaxed);
        let _ = self.thread.take().map(JoinHandle::join);
    }
}
