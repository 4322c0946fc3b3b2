//! `tidegate device send`: publishes SmartREST rows over MQTT and prints the gateway's responses.

use std::collections::VecDeque;

use anyhow::{Context as _, anyhow, bail};
use clap::Args;
use rumqttc_v4::Publish;
use tidegate_base::net::backoff::ExponentialBackoff;
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, BufReader, stdin};
use tokio::sync::mpsc;
use tokio::time::sleep;

use super::{find_by_serial, parse_serial};
use crate::cli::client::GatewayClient;
use crate::cli::client::mqtt::{MqttClient, MqttEvent, with_timeout};
use crate::cli::client::retry::{ConnectError, RECONNECT_BACKOFF, next_delay};
use crate::cli::terminal::{eprint, print};

/// The SmartREST topics for rows, responses and errors.
const UPSTREAM_TOPIC: &str = "s/us";
const DOWNSTREAM_TOPIC: &str = "s/ds";
const ERROR_TOPIC: &str = "s/e";
/// Maximum number of buffered input lines to send in one batch.
const MAX_BATCH_ROWS: usize = 100;
/// Limit for a line of standard input, well above what the gateway accepts.
const MAX_LINE_BYTES: u64 = 1 << 20;

/// `tidegate device send`
#[derive(Args, Debug)]
pub(super) struct SendArgs {
    /// Serial of the device, which is created if it does not exist
    #[arg(value_parser = parse_serial)]
    serial: String,
    /// Rows such as 200,c8y_Temperature,T,21.5,C; if omitted, rows are read from standard input, one per line
    rows: Vec<String>,
}

pub(super) async fn run(client: &GatewayClient, args: &SendArgs) -> anyhow::Result<()> {
    // If the lookup fails, for example for lack of a role, skip the notice about a new device.
    let is_new = matches!(find_by_serial(client, &args.serial).await, Ok(None));
    let mut device = DeviceClient::connect(client, &args.serial).await?;
    if args.rows.is_empty() {
        device.send_lines().await?;
    }
    for (number, text) in (1..).zip(&args.rows) {
        let mut row = VecDeque::from([InputRow { number, text: text.clone().into_bytes() }]);
        // Do not retry: the caller still has the rows and can run the command again.
        device.send(&mut row).await.map_err(|failure| match failure {
            ConnectError::Transient(reason) => {
                anyhow!("{reason}; row {number} was not acknowledged, and later rows were not sent")
            }
            ConnectError::Fatal(error) => error,
        })?;
    }
    let DeviceClient { mqtt, error_count, .. } = device;
    mqtt.disconnect().await;
    if is_new {
        eprint(&format!("{} is a new device", args.serial));
    }
    match error_count {
        0 => Ok(()),
        1 => bail!("the gateway responded with an error"),
        error_count => bail!("the gateway responded with {error_count} errors"),
    }
}

/// A SmartREST row and its position in the input.
struct InputRow {
    number: usize,
    text: Vec<u8>,
}

/// An MQTT connection that acts as the device.
struct DeviceClient<'a> {
    client: &'a GatewayClient,
    /// Identifies the device to the gateway.
    client_id: String,
    mqtt: MqttClient,
    backoff: ExponentialBackoff,
    /// Number of error responses received.
    error_count: usize,
}

impl<'a> DeviceClient<'a> {
    async fn connect(client: &'a GatewayClient, serial: &str) -> Result<Self, ConnectError> {
        let client_id = format!("d:{serial}");
        let mqtt = connect_and_subscribe(client, &client_id).await?;
        Ok(Self { client, client_id, mqtt, backoff: RECONNECT_BACKOFF, error_count: 0 })
    }

    /// Sends lines from standard input as they arrive, and prints responses in between. Reconnects if the gateway goes
    /// down, because the producer may not be able to repeat its lines.
    async fn send_lines(&mut self) -> anyhow::Result<()> {
        let (sender, mut receiver) = mpsc::channel(MAX_BATCH_ROWS);
        let reader = tokio::spawn(read_lines(sender));
        loop {
            let mut rows = Vec::new();
            tokio::select! {
                count = receiver.recv_many(&mut rows, MAX_BATCH_ROWS) => if count == 0 {
                    return reader.await?;
                },
                received = self.mqtt.next() => match received {
                    Ok(MqttEvent::Message(message)) => self.print_response(&message, "")?,
                    Ok(MqttEvent::Acknowledgement) => {}
                    Err(failure) => self.reconnect(failure).await?,
                },
            }
            if rows.is_empty() {
                continue;
            }
            let mut rows = VecDeque::from(rows);
            while let Err(failure) = self.send(&mut rows).await {
                self.reconnect(failure).await?;
            }
            self.backoff.reset();
        }
    }

    /// Sends rows and prints the responses. Acknowledged rows are removed from `rows`, even if an error follows.
    async fn send(&mut self, rows: &mut VecDeque<InputRow>) -> Result<(), ConnectError> {
        let (Some(first), Some(last)) = (rows.front(), rows.back()) else { return Ok(()) };
        let prefix = if first.number < last.number {
            format!("rows {} to {}: ", first.number, last.number)
        } else {
            format!("row {}: ", first.number)
        };
        for row in &*rows {
            self.mqtt.publish(UPSTREAM_TOPIC, row.text.clone())?;
        }
        while !rows.is_empty() {
            let event = with_timeout(self.mqtt.next()).await??;
            match event {
                MqttEvent::Acknowledgement => drop(rows.pop_front()),
                MqttEvent::Message(message) => {
                    self.print_response(&message, &prefix).map_err(ConnectError::Fatal)?;
                }
            }
        }
        // Operations that a row requested can arrive after its PUBACK. Subscribing again is a barrier: they arrive
        // before the SUBACK.
        for message in self.mqtt.subscribe(ERROR_TOPIC).await? {
            self.print_response(&message, &prefix).map_err(ConnectError::Fatal)?;
        }
        Ok(())
    }

    fn print_response(&mut self, message: &Publish, prefix: &str) -> anyhow::Result<()> {
        // Unacknowledged messages would fill the in-flight window and stall delivery.
        self.mqtt.acknowledge(message)?;
        let text = String::from_utf8_lossy(&message.payload);
        if message.topic == DOWNSTREAM_TOPIC.as_bytes() {
            // One message can have several rows. A line break inside a row is part of a quoted field.
            return print(&split_rows(&text));
        }
        self.error_count += 1;
        for row in split_rows(&text) {
            eprint(&format!("{prefix}{row}"));
        }
        Ok(())
    }

    async fn reconnect(&mut self, mut failure: ConnectError) -> anyhow::Result<()> {
        loop {
            let ConnectError::Transient(reason) = failure else { return Err(failure.into()) };
            if !self.backoff.has_grown() {
                eprint(&format!("{reason}; trying again"));
            }
            sleep(next_delay(&mut self.backoff)).await;
            match connect_and_subscribe(self.client, &self.client_id).await {
                Ok(mqtt) => {
                    self.mqtt = mqtt;
                    return Ok(());
                }
                Err(next) => failure = next,
            }
        }
    }
}

async fn connect_and_subscribe(client: &GatewayClient, client_id: &str) -> Result<MqttClient, ConnectError> {
    let mut mqtt = MqttClient::open(client, client_id, None).await?;
    for topic in [DOWNSTREAM_TOPIC, ERROR_TOPIC] {
        mqtt.subscribe(topic).await?;
    }
    Ok(mqtt)
}

/// Forwards the non-empty lines of standard input.
async fn read_lines(sender: mpsc::Sender<InputRow>) -> anyhow::Result<()> {
    let mut input = BufReader::new(stdin());
    for number in 1.. {
        let mut text = Vec::new();
        let bytes = (&mut input).take(MAX_LINE_BYTES).read_until(b'\n', &mut text).await;
        if bytes.context("cannot read standard input")? == 0 {
            break;
        }
        if text.len() as u64 == MAX_LINE_BYTES {
            bail!("line {number} of standard input is too long: it has more than {MAX_LINE_BYTES} bytes");
        }
        if !text.trim_ascii().is_empty() && sender.send(InputRow { number, text }).await.is_err() {
            break;
        }
    }
    Ok(())
}

/// Splits SmartREST text at the line breaks outside quotes.
fn split_rows(text: &str) -> Vec<&str> {
    let mut is_quoted = false;
    let ends_row = |char: char| {
        is_quoted ^= char == '"';
        char == '\n' && !is_quoted
    };
    text.split(ends_row).collect()
}
