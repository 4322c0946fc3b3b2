//! Drives `client.py`, which gives a test a Kafka client with all permissions.

use std::os::fd::OwnedFd;
use std::process::{Child, Command};

use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::UnixStream;

use super::broker::{broker, source};
use crate::harness::with_timeout;

/// The first level of the keys that [`KafkaClient::write_markers`] writes.
pub(super) const MARKER: &str = "marker/";

/// Dropping it kills the process.
pub(super) struct KafkaClient {
    process: Child,
    socket: BufReader<UnixStream>,
    markers: usize,
}

impl KafkaClient {
    pub(super) fn start() -> Self {
        let (socket, remote) = std::os::unix::net::UnixStream::pair().unwrap();
        let process = Command::new(std::env::var_os("TIDEGATE_PYTHON").expect("TIDEGATE_PYTHON is not set"))
            .arg(source("tests/compatibility/kafka/client.py"))
            .arg(broker().plaintext.to_string())
            .env("PYTHONPATH", broker().file("generated"))
            .stdin(OwnedFd::from(remote.try_clone().unwrap()))
            .stdout(OwnedFd::from(remote))
            .spawn()
            .unwrap();
        socket.set_nonblocking(true).unwrap();
        Self { process, socket: BufReader::new(UnixStream::from_std(socket).unwrap()), markers: 0 }
    }

    /// Calls a function of `client.py` with keyword arguments.
    pub(super) async fn call(&mut self, function: &str, mut arguments: Value) -> Value {
        arguments["call"] = function.into();
        self.socket.write_all(format!("{arguments}\n").as_bytes()).await.unwrap();
        let mut line = String::new();
        with_timeout(function, self.socket.read_line(&mut line)).await.unwrap();
        serde_json::from_str(&line).unwrap_or_else(|_| panic!("client.py failed in {function}; see its traceback"))
    }

    pub(super) async fn create(&mut self, topic: &str, partitions: u32) {
        self.create_with(topic, partitions, json!({})).await;
    }

    pub(super) async fn create_with(&mut self, topic: &str, partitions: u32, config: Value) {
        self.call("create", json!({"topic": topic, "partitions": partitions, "config": config})).await;
    }

    pub(super) async fn delete(&mut self, topic: &str) {
        self.call("delete", json!({"topic": topic})).await;
    }

    /// The number of partitions, or `None` if the topic does not exist.
    pub(super) async fn partitions(&mut self, topic: &str) -> Option<u64> {
        self.call("topics", json!({})).await[topic].as_u64()
    }

    /// Allows `user` these operations on the topics of `stream`.
    pub(super) async fn grant(&mut self, user: &str, stream: &str, operations: &[&str]) {
        self.call("grant", json!({"user": user, "prefix": format!("stream.{stream}."), "operations": operations}))
            .await;
    }

    /// By default, a record goes to partition 0, is reliable, and has the topic's tenant.
    pub(super) async fn write(&mut self, topic: &str, records: &[Value]) {
        self.call("write", json!({"topic": topic, "records": records})).await;
    }

    /// Appends a record with a new key to each partition of the stream's topics, and returns the keys. The records are
    /// retained, so that a gateway delivers them even while it is still reading old records.
    pub(super) async fn write_markers(&mut self, stream: &str) -> Vec<String> {
        let (topics, prefix) = (self.call("topics", json!({})).await, format!("stream.{stream}."));
        let mut keys = Vec::new();
        for (topic, partitions) in topics.as_object().unwrap().iter().filter(|(name, _)| name.starts_with(&prefix)) {
            let mut records = Vec::new();
            for partition in 0..partitions.as_u64().unwrap() {
                self.markers += 1;
                let key = format!("{MARKER}{}", self.markers);
                records.push(json!({"key": key, "payload": "-", "retained": true, "partition": partition}));
                keys.push(key);
            }
            self.write(topic, &records).await;
        }
        assert!(!keys.is_empty(), "Kafka has no topic for the stream {stream}");
        keys
    }

    /// All records except markers, ordered by partition and offset.
    pub(super) async fn read(&mut self, topic: &str) -> Vec<Value> {
        let Value::Array(mut records) = self.call("read", json!({"topic": topic})).await else { panic!("no array") };
        records.retain(|record| !record["key"].as_str().is_some_and(|key| key.starts_with(MARKER)));
        records
    }

    /// The payloads of [`Self::read`].
    pub(super) async fn payloads(&mut self, topic: &str) -> Vec<String> {
        self.read(topic).await.iter().map(|record| record["payload"].as_str().unwrap().to_owned()).collect()
    }
}

impl Drop for KafkaClient {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}
