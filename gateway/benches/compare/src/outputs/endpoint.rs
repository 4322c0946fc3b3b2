//! An HTTP endpoint that delays each response, and checks that the messages arrive once and in order.

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, mpsc};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use flate2::read::GzDecoder;
use serde_json::Value;

/// The sequence numbers in a request that has been answered.
type Delivery = Result<Vec<u64>>;

pub(crate) struct DelayedEndpoint {
    pub(crate) address: SocketAddr,
    deliveries: mpsc::Receiver<Delivery>,
    /// The size of the requests since the last call of [`DelayedEndpoint::take_bytes`].
    bytes: Arc<AtomicU64>,
    /// The number of messages so far, which is the next sequence number.
    received: u64,
}

impl DelayedEndpoint {
    /// Starts an endpoint that responds `delay` after it has read a request. Its threads end with the process.
    pub(crate) fn start(delay: Duration) -> Result<Self> {
        let listener = TcpListener::bind("127.0.0.1:0")?;
        let (sender, deliveries) = mpsc::channel();
        let endpoint = Self { address: listener.local_addr()?, deliveries, bytes: Arc::default(), received: 0 };
        let bytes = endpoint.bytes.clone();
        thread::spawn(move || {
            for stream in listener.incoming().map_while(Result::ok) {
                let (sender, bytes) = (sender.clone(), bytes.clone());
                thread::spawn(move || {
                    let mut connection = BufReader::new(stream);
                    while let Some(delivery) = serve_request(&mut connection, delay, &bytes).transpose() {
                        let has_failed = delivery.is_err();
                        if sender.send(delivery).is_err() || has_failed {
                            return;
                        }
                    }
                });
            }
        });
        Ok(endpoint)
    }

    /// Waits until exactly `total` messages have been received and answered.
    pub(crate) fn wait_for(&mut self, total: u64, timeout: Duration) -> Result<()> {
        let deadline = Instant::now() + timeout;
        while self.received < total {
            let delivery = self.deliveries.recv_timeout(deadline.saturating_duration_since(Instant::now()));
            for number in delivery.with_context(|| format!("{} of {total} messages arrived", self.received))?? {
                ensure!(number == self.received, "message {number} arrived instead of {}", self.received);
                self.received += 1;
            }
        }
        ensure!(self.received == total && self.deliveries.try_recv().is_err(), "more than {total} messages arrived");
        Ok(())
    }

    /// Expects the next message to have the number 0.
    pub(crate) fn restart_numbers(&mut self) {
        self.received = 0;
    }

    pub(super) fn take_bytes(&self) -> u64 {
        self.bytes.swap(0, Relaxed)
    }
}

/// Returns the sequence numbers in the next request, or `None` if the gateway has closed the connection.
fn serve_request(
    connection: &mut BufReader<TcpStream>,
    delay: Duration,
    bytes: &AtomicU64,
) -> Result<Option<Vec<u64>>> {
    let mut head = String::new();
    while !head.ends_with("\r\n\r\n") {
        if connection.read_line(&mut head)? == 0 {
            return Ok(None);
        }
    }
    head.make_ascii_lowercase();
    let header = |name: &str| head.lines().find_map(|line| Some(line.strip_prefix(name)?.trim()));
    let mut body = vec![0; header("content-length:").context("a request has no Content-Length")?.parse()?];
    connection.read_exact(&mut body)?;
    // The check runs during the delay, so that it does not count against the gateway.
    let respond_at = Instant::now() + delay;
    bytes.fetch_add((head.len() + body.len()) as u64, Relaxed);
    if header("content-encoding:") == Some("gzip") {
        let compressed = std::mem::take(&mut body);
        GzDecoder::new(&compressed[..]).read_to_end(&mut body)?;
    }
    let numbers = if head.starts_with("post /write") { numbers_in_lines(&body)? } else { numbers_in_json(&body)? };
    thread::sleep(respond_at.saturating_duration_since(Instant::now()));
    connection.get_mut().write_all(b"HTTP/1.1 204 No Content\r\n\r\n")?;
    Ok(Some(numbers))
}

/// Reads the counters of plugs from InfluxDB's line protocol.
fn numbers_in_lines(body: &[u8]) -> Result<Vec<u64>> {
    let counters = std::str::from_utf8(body)?.split([' ', ',']).filter_map(|field| field.strip_prefix("C1="));
    counters.map(|digits| Ok(digits.parse()?)).collect()
}

fn numbers_in_json(body: &[u8]) -> Result<Vec<u64>> {
    match serde_json::from_slice(body)? {
        Value::Array(measurements) => measurements.iter().map(sequence_number).collect(),
        measurement => Ok(vec![sequence_number(&measurement)?]),
    }
}

fn sequence_number(measurement: &Value) -> Result<u64> {
    let digits = measurement["c8y_Sequence"]["n"]["unit"].as_str().and_then(|unit| unit.strip_prefix('#'));
    Ok(digits.with_context(|| format!("no sequence number in {measurement}"))?.parse()?)
}
