//! Inputs at brokers that rewrite topics, repeat retained messages without their flag, or lose sessions.

use serde_json::json;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};

use super::{create_input, input_status, json_input, reading, wait_for_status, wait_for_values, with_fields};
use crate::harness::{Gateway, length_prefixed, with_timeout};

const CONNECT: u8 = 0x10;
const PUBACK: u8 = 0x40;
const SUBSCRIBE: u8 = 0x82;

/// The broker's end of an input's connection, with MQTT 3.1.1.
struct BrokerEnd(TcpStream);

impl BrokerEnd {
    /// Waits for the input's CONNECT.
    async fn accept(listener: &TcpListener) -> Self {
        let mut end = Self(with_timeout("the input connects", listener.accept()).await.unwrap().0);
        end.expect(CONNECT).await;
        end
    }

    async fn accept_login(listener: &TcpListener, has_session: bool) -> Self {
        let mut end = Self::accept(listener).await;
        end.0.write_all(&[0x20, 2, has_session.into(), 0]).await.unwrap();
        end
    }

    /// Reads the next packet, which must be shorter than 128 bytes.
    async fn expect(&mut self, first_byte: u8) {
        let header = with_timeout("the next packet", self.0.read_u16()).await.unwrap().to_be_bytes();
        assert_eq!(header[0], first_byte, "the type of the packet");
        self.0.read_exact(&mut vec![0; header[1].into()]).await.unwrap();
    }

    async fn confirm_subscription(&mut self) {
        self.expect(SUBSCRIBE).await;
        self.0.write_all(&[0x90, 3, 0, 1, 1]).await.unwrap();
    }

    /// Publishes a reading with QoS 1. The next packet must be its acknowledgement.
    async fn publish(&mut self, topic: &str, value: u64) {
        let topic_length = u16::try_from(topic.len()).unwrap().to_be_bytes();
        let content = [&topic_length, topic.as_bytes(), &[0, 1], reading(value).as_bytes()].concat();
        self.0.write_all(&[&[0x32][..], &length_prefixed(&content)].concat()).await.unwrap();
        self.expect(PUBACK).await;
    }
}

async fn start_input(filter: &str) -> (Gateway, TcpListener) {
    let gateway = Gateway::with_config("[push]\nallowed_networks = '127.0.0.1'\nretry_seconds = 1").await;
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let broker = json!({"broker": {"url": format!("mqtt://{}", listener.local_addr().unwrap())}});
    create_input(&gateway, "in", &with_fields(json_input(filter), &broker)).await;
    (gateway, listener)
}

// RabbitMQ turns dots into slashes.
#[tokio::test]
async fn rewritten_topics_are_decoded_or_counted() {
    let (gateway, listener) = start_input("plant.1/+").await;
    let mut broker = BrokerEnd::accept_login(&listener, false).await;
    broker.confirm_subscription().await;
    broker.publish("plant/1/pump", 1).await;
    broker.publish("other/pump", 2).await;
    let status = wait_for_status(&gateway, "in", &json!({"decoded": 1, "dropped": {"fault": 1}})).await;
    assert!(status["lastFault"]["reason"].as_str().unwrap().contains("filter does not match"), "{status}");
    assert_eq!(wait_for_values(&gateway, "pump", 1).await, [1]);
}

// Moquette 0.17 answers each SUBSCRIBE with the retained messages, and does not mark them.
#[tokio::test]
async fn only_a_new_session_gets_a_subscribe_and_a_lost_one_is_reported() {
    let (mut gateway, listener) = start_input("plant/+").await;
    let has_notice = async |gateway: &Gateway| input_status(gateway, "in").await.to_string().contains("lost session");
    let mut broker = BrokerEnd::accept_login(&listener, false).await;
    broker.confirm_subscription().await;
    broker.publish("plant/pump", 1).await;
    assert!(!has_notice(&gateway).await);
    gateway.kill9();
    gateway.start_process().await;
    BrokerEnd::accept_login(&listener, true).await.publish("plant/pump", 2).await;

    // This CONNECT may have created an empty session, which the next one resumes.
    let _unanswered = BrokerEnd::accept(&listener).await;
    gateway.kill9();
    gateway.start_process().await;
    BrokerEnd::accept_login(&listener, true).await.confirm_subscription().await;
    assert!(!has_notice(&gateway).await);

    let mut broker = BrokerEnd::accept_login(&listener, false).await;
    broker.confirm_subscription().await;
    broker.publish("plant/pump", 3).await;
    assert!(has_notice(&gateway).await);
    assert_eq!(wait_for_values(&gateway, "pump", 3).await, [1, 2, 3]);

    // At startup, the input can connect before its decoder is loaded.
    gateway.kill9();
    gateway.start_process().await;
    let mut broker = BrokerEnd::accept_login(&listener, false).await;
    broker.confirm_subscription().await;
    broker.publish("plant/pump", 4).await;
    wait_for_values(&gateway, "pump", 4).await;
    assert!(has_notice(&gateway).await);
}
