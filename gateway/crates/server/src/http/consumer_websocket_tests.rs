//! Pings and the idle timeout of a consumer's WebSocket, on a paused clock.

#![allow(clippy::unwrap_used, reason = "tests")]

use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::{SinkExt as _, StreamExt as _};
use tempfile::TempDir;
use tidegate_base::clock::Clock;
use tidegate_base::config::StoreConfig;
use tidegate_engine::backlog::{AttachRequest, TopicKey, TopicMessage};
use tidegate_engine::consumer::ConsumerKind;
use tidegate_engine::delivery::{ConnectionEpochs, Delivery};
use tidegate_engine::writer::{Change, Writer, WriterFixture};
use tidegate_store::{Store, StoreError};
use tokio::io::{AsyncReadExt as _, DuplexStream, duplex};
use tokio::task::JoinHandle;
use tokio::time::{Instant, advance, pause, resume, sleep, timeout};
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::Message;
use tokio_tungstenite::tungstenite::protocol::Role;
use tokio_util::sync::CancellationToken;

use super::consumer_websocket::{WebSocketOptions, serve};
use crate::access::ClientConnection;

const IDLE_TIMEOUT: Duration = Duration::from_secs(100);
const PING_INTERVAL: Duration = Duration::from_secs(30);

type Client = WebSocketStream<DuplexStream>;

/// A store with one topic.
struct TestBacklog {
    writer: Writer,
    writer_task: JoinHandle<Result<(), StoreError>>,
    topic: Arc<TopicKey>,
    _directory: TempDir,
}

impl TestBacklog {
    /// Also returns the delivery of the topic's consumer.
    async fn open() -> (Self, Delivery) {
        let directory = tempfile::tempdir().unwrap();
        let Store { writer, readers, .. } = Store::open(directory.path(), &StoreConfig::default()).await.unwrap();
        let clock = Clock::system();
        let WriterFixture { writer, task: writer_task, bodies, .. } =
            WriterFixture::start(writer, &readers, &clock).await.unwrap();
        let topic = Arc::new(TopicKey { tenant: "t".into(), name: "a".into(), non_persistent: false });
        let request = AttachRequest {
            topic: topic.clone(),
            consumer: "c".into(),
            kind: ConsumerKind::Exclusive,
            member: "".into(),
            is_pipelined: true,
        };
        let delivery = Delivery::new(writer.attach(request).await.unwrap(), bodies, &ConnectionEpochs::new());
        (Self { writer, writer_task, topic, _directory: directory }, delivery)
    }

    async fn append(&self) {
        let body = Bytes::from_static(b"/t/events/1\nCREATE\n\n{}");
        let message = TopicMessage { topic: self.topic.clone(), slot: 0, body, record: None, held: None, missed: None };
        self.writer.commit(Change { messages: vec![message], ..Change::default() }).await.unwrap();
    }

    async fn close(self) {
        self.writer.stop().await;
        self.writer_task.await.unwrap().unwrap();
    }
}

async fn connect(delivery: Delivery, writer: Writer) -> Client {
    let (client, server) = duplex(64 << 10);
    let options = WebSocketOptions {
        peer: ClientConnection::new(Ipv4Addr::LOCALHOST.into()),
        max_frame_bytes: 1 << 10,
        idle_timeout: IDLE_TIMEOUT,
        dead_timeout: PING_INTERVAL,
        stopping: CancellationToken::new(),
        revoked: CancellationToken::new(),
    };
    tokio::spawn(serve(server, delivery, None, writer, options));
    WebSocketStream::from_raw_socket(client, Role::Client, None).await
}

/// Connects to an empty topic. The writer is stopped, because its thread would keep the paused clock from advancing.
async fn connect_on_paused_clock() -> Client {
    let (backlog, delivery) = TestBacklog::open().await;
    let writer = backlog.writer.clone();
    backlog.close().await;
    pause();
    connect(delivery, writer).await
}

async fn receive(client: &mut Client) -> Message {
    timeout(IDLE_TIMEOUT, client.next()).await.unwrap().unwrap().unwrap()
}

#[tokio::test]
async fn silent_client_is_pinged_and_then_closed() {
    const EMPTY_PING: &[u8] = b"\x89\x00";
    const CLOSE_AS_IDLE: &[u8] = b"\x88\x06\x03\xe9idle";
    let mut client = connect_on_paused_clock().await;
    let started = Instant::now();
    for (second, expected) in
        [(1, EMPTY_PING), (31, EMPTY_PING), (61, EMPTY_PING), (91, EMPTY_PING), (100, CLOSE_AS_IDLE)]
    {
        // Read the bytes, because the WebSocket client would answer the pings.
        let mut frame = vec![0; expected.len()];
        timeout(IDLE_TIMEOUT, client.get_mut().read_exact(&mut frame)).await.unwrap().unwrap();
        assert_eq!(frame, expected);
        assert_eq!(started.elapsed().as_secs(), second);
    }
}

// Browsers cannot send pings.
#[tokio::test]
async fn client_that_answers_pings_stays_connected() {
    let mut client = connect_on_paused_clock().await;
    let started = Instant::now();
    while started.elapsed() < 3 * IDLE_TIMEOUT {
        assert_eq!(receive(&mut client).await, Message::Ping(Bytes::new()));
    }
}

#[tokio::test]
async fn pings_pongs_and_text_from_the_client_keep_it_connected() {
    let mut client = connect_on_paused_clock().await;
    for message in [Message::Ping(Bytes::new()), Message::Pong(Bytes::new()), Message::text("garbage")] {
        for _ in 0..3 {
            sleep(IDLE_TIMEOUT * 3 / 4).await;
            assert!(client.send(message.clone()).await.is_ok(), "closed despite {message:?}");
        }
    }
    sleep(2 * IDLE_TIMEOUT).await;
    assert!(client.send(Message::text("late")).await.is_err());
}

#[tokio::test]
async fn notifications_keep_a_silent_client_connected() {
    const TEXT: u8 = 0x81;
    const PING: u8 = 0x89;
    let mut ping_count = 0;
    let (backlog, delivery) = TestBacklog::open().await;
    pause();
    let mut client = connect(delivery, backlog.writer.clone()).await;
    let started = Instant::now();
    while started.elapsed() < 2 * IDLE_TIMEOUT {
        advance(PING_INTERVAL * 3 / 4).await;
        // The writer has its own runtime, so a paused clock would jump ahead while it commits.
        resume();
        backlog.append().await;
        pause();
        // Read the bytes, because the WebSocket client would answer the first ping.
        loop {
            let [opcode, length] = client.get_mut().read_u16().await.unwrap().to_be_bytes();
            client.get_mut().read_exact(&mut vec![0; length.into()]).await.unwrap();
            if opcode == TEXT {
                break;
            }
            ping_count += 1;
            assert_eq!((opcode, ping_count), (PING, 1));
        }
    }
    resume();
    backlog.close().await;
}

// The end-to-end tests rely on this order to prove that no further notification is due.
#[tokio::test]
async fn due_notification_precedes_the_second_pong() {
    let (backlog, delivery) = TestBacklog::open().await;
    backlog.append().await;
    let mut client = connect(delivery, backlog.writer.clone()).await;
    for _ in 0..5 {
        client.feed(Message::Ping(Bytes::new())).await.unwrap();
    }
    client.flush().await.unwrap();
    let first_two = [receive(&mut client).await, receive(&mut client).await];
    assert!(first_two.iter().any(Message::is_text), "{first_two:?}");
    backlog.close().await;
}
