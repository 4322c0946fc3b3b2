//! The load generator: minimal MQTT clients that batch their reads and writes.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::sync::Semaphore;
use tokio::task::JoinSet;
use tokio::time::timeout_at;

/// The number of clients that are connected and subscribed, but receive nothing.
const IDLE_CLIENTS: usize = 500;
/// The number of clients in the largest workload.
pub(super) const MAX_CLIENTS: usize = IDLE_CLIENTS + 50 + 50;
const PAYLOAD_BYTES: usize = 128;
/// How long the subscribers may take to receive the last messages.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(30);

/// The clients of a round. Every subscriber receives every message.
#[derive(Clone, Copy)]
pub(super) struct Workload {
    pub(super) publishers: usize,
    pub(super) subscribers: usize,
    /// The maximum number of messages per publisher that have not reached all subscribers.
    pub(super) in_flight: usize,
}

pub(super) struct Credentials {
    pub(super) id: String,
    pub(super) password: Option<String>,
}

pub(super) struct FanoutResult {
    /// Deliveries per second.
    pub(super) rate: f64,
    /// The server's CPU time per delivery, in microseconds.
    pub(super) cpu: f64,
}

/// Tracks a publisher's messages in flight.
struct Window {
    free: Semaphore,
    /// How many subscribers have received each message, indexed by its number modulo the window size.
    arrived: Box<[AtomicUsize]>,
}

/// Connects the clients, publishes for `duration`, and waits until everything has arrived.
pub(super) async fn run_round(
    server: SocketAddr,
    credentials: &[Credentials],
    workload: Workload,
    duration: Duration,
    cpu: impl Fn() -> Duration,
) -> Result<FanoutResult> {
    let mut credentials = credentials.iter();
    let mut connect = async || connect(server, credentials.next().context("too few clients")?).await;
    let mut idle = Vec::new();
    for number in 0..IDLE_CLIENTS {
        let mut client = connect().await?;
        subscribe(&mut client, &format!("/tt/s/idle/{number}")).await?;
        idle.push(client);
    }
    let window = || Window {
        free: Semaphore::new(workload.in_flight),
        arrived: (0..workload.in_flight).map(|_| AtomicUsize::new(0)).collect(),
    };
    let windows: Arc<[Window]> = (0..workload.publishers).map(|_| window()).collect();
    let mut subscribers = JoinSet::new();
    for _ in 0..workload.subscribers {
        let mut client = connect().await?;
        subscribe(&mut client, "/tt/s/load/+").await?;
        subscribers.spawn(receive(client, windows.clone(), workload.subscribers));
    }
    let mut streams = Vec::new();
    for _ in 0..workload.publishers {
        streams.push(connect().await?);
    }
    let (started, cpu_before) = (Instant::now(), cpu());
    let mut publishers = JoinSet::new();
    for (number, stream) in streams.into_iter().enumerate() {
        publishers.spawn(publish(stream, windows.clone(), number, started + duration));
    }
    let mut messages = 0;
    let deadline = (started + duration + DRAIN_TIMEOUT).into();
    while let Some(sent) = timeout_at(deadline, publishers.join_next()).await.context("messages are missing")? {
        messages += sent??;
    }
    for window in windows.iter() {
        let all = u32::try_from(workload.in_flight)?;
        tokio::select! {
            permits = timeout_at(deadline, window.free.acquire_many(all)) => {
                drop(permits.context("messages are missing")??);
            }
            Some(ended) = subscribers.join_next() => ended??,
        }
    }
    let (elapsed, cpu_used) = (started.elapsed(), cpu() - cpu_before);
    let deliveries = (messages * workload.subscribers) as f64;
    Ok(FanoutResult { rate: deliveries / elapsed.as_secs_f64(), cpu: cpu_used.as_secs_f64() * 1e6 / deliveries })
}

fn put_string(packet: &mut Vec<u8>, text: &str) {
    packet.extend((text.len() as u16).to_be_bytes());
    packet.extend(text.bytes());
}

/// Encodes a packet with its fixed header.
fn packet(kind: u8, body: &[u8]) -> Vec<u8> {
    let (mut packet, mut length) = (vec![kind], body.len());
    while length >= 0x80 {
        packet.push(length as u8 | 0x80);
        length >>= 7;
    }
    packet.push(length as u8);
    packet.extend(body);
    packet
}

async fn connect(server: SocketAddr, Credentials { id, password }: &Credentials) -> Result<TcpStream> {
    let mut stream = TcpStream::connect(server).await?;
    stream.set_nodelay(true)?;
    let mut body = b"\0\x04MQTT\x04".to_vec();
    body.extend([if password.is_some() { 0xC2 } else { 0x02 }, 0, 0]);
    put_string(&mut body, id);
    if let Some(password) = password {
        put_string(&mut body, id);
        put_string(&mut body, password);
    }
    stream.write_all(&packet(0x10, &body)).await?;
    let mut reply = [0; 4];
    stream.read_exact(&mut reply).await?;
    ensure!(reply == [0x20, 2, 0, 0], "a client was refused: {reply:?}");
    Ok(stream)
}

async fn subscribe(stream: &mut TcpStream, filter: &str) -> Result<()> {
    let mut body = vec![0, 1];
    put_string(&mut body, filter);
    body.push(0);
    stream.write_all(&packet(0x82, &body)).await?;
    let mut reply = [0; 5];
    stream.read_exact(&mut reply).await?;
    ensure!(reply == [0x90, 3, 0, 1, 0], "a subscription was refused: {reply:?}");
    Ok(())
}

/// Encodes a PUBLISH that ends with the publisher's number and a sequence number. All have the same length.
fn message(publisher: usize, number: usize) -> Vec<u8> {
    let mut body = Vec::new();
    put_string(&mut body, &format!("/tt/s/load/{publisher:02}"));
    body.resize(body.len() + PAYLOAD_BYTES - 16, b'x');
    body.extend((publisher as u64).to_be_bytes());
    body.extend((number as u64).to_be_bytes());
    packet(0x30, &body)
}

async fn publish(mut stream: TcpStream, windows: Arc<[Window]>, publisher: usize, until: Instant) -> Result<usize> {
    let (window, mut number) = (&windows[publisher], 0);
    while Instant::now() < until {
        let free = window.free.acquire().await?;
        free.forget();
        let more = window.free.forget_permits(usize::MAX);
        let mut packets = Vec::new();
        for _ in 0..=more {
            packets.extend(message(publisher, number));
            number += 1;
        }
        stream.write_all(&packets).await?;
    }
    // Keep the connection open until all messages have been delivered.
    tokio::spawn(async move { stream.read_u8().await });
    Ok(number)
}

/// Receives messages, and checks that each publisher's messages are complete and in order.
async fn receive(mut stream: TcpStream, windows: Arc<[Window]>, subscribers: usize) -> Result<()> {
    let length = message(0, 0).len();
    let mut next = vec![0; windows.len()];
    let (mut read, mut start) = (vec![0; 64 << 10], 0);
    loop {
        let bytes = stream.read(&mut read[start..]).await?;
        ensure!(bytes > 0, "the server has closed the connection");
        let end = start + bytes;
        let complete = end / length * length;
        for message in read[..complete].chunks(length) {
            let last = |from: usize| message[length - from..][..8].try_into().map(u64::from_be_bytes);
            let (publisher, number) = (last(16)? as usize, last(8)? as usize);
            ensure!(next[publisher] == number, "message {number} arrived instead of {}", next[publisher]);
            next[publisher] += 1;
            let window = &windows[publisher];
            let arrived = &window.arrived[number % window.arrived.len()];
            if arrived.fetch_add(1, Ordering::Relaxed) + 1 == subscribers {
                arrived.store(0, Ordering::Relaxed);
                window.free.add_permits(1);
            }
        }
        read.copy_within(complete..end, 0);
        start = end - complete;
    }
}
