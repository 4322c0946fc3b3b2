//! A minimal MQTT 5 broker that only acknowledges and records what is published to it.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::Arc;
use std::time::Instant;

use anyhow::Result;

use crate::inbox::Inbox;
use crate::requests::SendTimes;

const CONNECT: u8 = 0x10;
const PUBLISH: u8 = 0x30;
const PING: u8 = 0xc0;

/// Listens until the benchmark ends.
pub(crate) struct MqttSink {
    pub(crate) addr: SocketAddr,
    pub(crate) inbox: Inbox,
}

impl MqttSink {
    /// Starts the broker. If `is_silent`, it accepts connections but never responds.
    pub(crate) fn start(sent: &Arc<SendTimes>, is_silent: bool) -> Result<Self> {
        let listener = TcpListener::bind("127.0.0.1:0")?;
        let addr = listener.local_addr()?;
        let inbox = Inbox::default();
        let sent = sent.clone();
        let shared = inbox.clone();
        std::thread::Builder::new().name("sink".into()).spawn(move || {
            let mut silent = Vec::new();
            for stream in listener.incoming().flatten() {
                if is_silent {
                    silent.push(stream);
                } else {
                    // Ignore errors, because the gateway reconnects.
                    let _ = serve(stream, &shared, &sent);
                }
            }
        })?;
        Ok(Self { addr, inbox })
    }
}

fn serve(mut stream: TcpStream, inbox: &Inbox, sent: &SendTimes) -> Result<()> {
    stream.set_nodelay(true)?;
    let (mut buffer, mut chunk) = (Vec::new(), [0; 1 << 16]);
    loop {
        let count = stream.read(&mut chunk)?;
        if count == 0 {
            return Ok(());
        }
        let now = Instant::now();
        buffer.extend_from_slice(&chunk[..count]);
        let (mut at, mut out) = (0, Vec::new());
        while let Some((kind, body, end)) = next_packet(&buffer[at..]) {
            let body = &buffer[at..][body..end];
            match kind & 0xf0 {
                CONNECT => out.extend([0x20, 3, 0, 0, 0]),
                PING => out.extend([0xd0, 0]),
                PUBLISH => {
                    let topic = usize::from(u16::from_be_bytes([body[0], body[1]]));
                    out.extend([0x40, 2, body[2 + topic], body[3 + topic]]);
                    inbox.lock().record(body, sent, now);
                }
                _ => {}
            }
            at += end;
        }
        buffer.drain(..at);
        stream.write_all(&out)?;
    }
}

/// Returns the first packet's type byte and the start and end of its body, or `None` if it is incomplete.
fn next_packet(bytes: &[u8]) -> Option<(u8, usize, usize)> {
    let (mut length, mut at) = (0, 1);
    loop {
        let byte = *bytes.get(at)?;
        length |= usize::from(byte & 0x7f) << (7 * (at - 1));
        at += 1;
        if byte < 0x80 {
            return (bytes.len() >= at + length).then_some((bytes[0], at, at + length));
        }
    }
}
