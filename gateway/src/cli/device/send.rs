//! `tidegate device send`: publishes SmartREST rows over MQTT and prints the gateway's responses.

use std::collections::VecDeque;

use anyhow::{Context as _, anyhow, bail};
use clap::Args;
use rumqttc_v4::Publish;
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, BufReader, stdin};
use tokio::sync::mpsc;
use tokio::time::{sleep, timeout};

use super::{find, serial};
use crate::cli::client::mqtt::{Mqtt, Received};
use crate::cli::client::setback::{Pauses, Setback};
use crate::cli::client::{Client, TIMEOUT};
use crate::cli::output::{eprint, print};

/// The SmartREST topics for rows, responses and errors.
const ROWS: &str = "s/us";
const ANSWERS: &str = "s/ds";
const ERRORS: &str = "s/e";
/// Maximum number of buffered input lines to send in one batch.
const AT_ONCE: usize = 100;
/// Limit for a line of standard input, well above what the gateway accepts.
const LINE_BYTES: u64 = 1 << 20;

/// `tidegate device send`
#[derive(Args, Debug)]
pub(super) struct SendArgs {
    /// Serial of the device, which is created if it does not exist
    #[arg(value_parser = serial)]
    serial: String,
    /// Rows such as 200,c8y_Temperature,T,21.5,C; if omitted, rows are read from standard input, one per line
    rows: Vec<String>,
}

pub(super) async fn run(client: &Client, args: &SendArgs) -> anyhow::Result<()> {
    // If the lookup fails, for example for lack of a role, skip the notice about a new device.
    let is_new = matches!(find(client, &args.serial).await, Ok(None));
    let mut device = Device::connect(client, &args.serial).await?;
    if args.rows.is_empty() {
        device.send_lines().await?;
    }
    for (number, text) in (1..).zip(&args.rows) {
        let mut row = VecDeque::from([Row { number, text: text.clone().into_bytes() }]);
        // Do not retry: the caller still has the rows and can run the command again.
        device.send(&mut row).await.map_err(|setback| match setback {
            Setback::Passing(reason) => {
                anyhow!("{reason}; row {number} was not acknowledged, and later rows were not sent")
            }
            Setback::Final(error) => error,
        })?;
    }
    let Device { mqtt, errors, .. } = device;
    mqtt.disconnect().await;
    if is_new {
        eprint(&format!("{} is a new device", args.serial));
    }
    match errors {
        0 => Ok(()),
        1 => bail!("the gateway responded with an error"),
        errors => bail!("the gateway responded with {errors} errors"),
    }
}

/// A SmartREST row and its position in the input.
struct Row {
    number: usize,
    text: Vec<u8>,
}

/// An MQTT connection that acts as the device.
struct Device<'a> {
    client: &'a Client,
    /// Identifies the device to the gateway.
    client_id: String,
    mqtt: Mqtt,
    pauses: Pauses,
    /// Number of error responses received.
    errors: usize,
}

impl<'a> Device<'a> {
    async fn connect(client: &'a Client, serial: &str) -> Result<Self, Setback> {
        let client_id = format!("d:{serial}");
        let mqtt = open(client, &client_id).await?;
        Ok(Self { client, client_id, mqtt, pauses: Pauses::default(), errors: 0 })
    }

    /// Sends lines from standard input as they arrive, and prints responses in between. Reconnects if the gateway goes
    /// down, because the producer may not be able to repeat its lines.
    async fn send_lines(&mut self) -> anyhow::Result<()> {
        let (lines, mut arrived) = mpsc::channel(AT_ONCE);
        let reading = tokio::spawn(read_lines(lines));
        loop {
            let mut rows = Vec::new();
            tokio::select! {
                count = arrived.recv_many(&mut rows, AT_ONCE) => if count == 0 {
                    return reading.await?;
                },
                received = self.mqtt.next() => match received {
                    Ok(Received::Message(message)) => self.show(&message, "")?,
                    Ok(Received::Acknowledgement) => {}
                    Err(setback) => self.reconnect(setback).await?,
                },
            }
            if rows.is_empty() {
                continue;
            }
            let mut rows = VecDeque::from(rows);
            while let Err(setback) = self.send(&mut rows).await {
                self.reconnect(setback).await?;
            }
            self.pauses = Pauses::default();
        }
    }

    /// Sends rows and prints the responses. Acknowledged rows are removed from `rows`, even if an error follows.
    async fn send(&mut self, rows: &mut VecDeque<Row>) -> Result<(), Setback> {
        let (Some(first), Some(last)) = (rows.front(), rows.back()) else { return Ok(()) };
        let place = if first.number < last.number {
            format!("rows {} to {}: ", first.number, last.number)
        } else {
            format!("row {}: ", first.number)
        };
        for row in &*rows {
            self.mqtt.publish(ROWS, row.text.clone())?;
        }
        while !rows.is_empty() {
            match timeout(TIMEOUT, self.mqtt.next()).await {
                Ok(Ok(Received::Acknowledgement)) => drop(rows.pop_front()),
                Ok(Ok(Received::Message(message))) => self.show(&message, &place).map_err(Setback::Final)?,
                Ok(Err(setback)) => return Err(setback),
                Err(_) => return Err(Setback::Passing("the gateway does not respond".to_owned())),
            }
        }
        // Operations that a row requested can arrive after its PUBACK. Subscribing again is a barrier: they arrive
        // before the SUBACK.
        for message in self.mqtt.subscribe(ERRORS).await? {
            self.show(&message, &place).map_err(Setback::Final)?;
        }
        Ok(())
    }

    fn show(&mut self, message: &Publish, place: &str) -> anyhow::Result<()> {
        // Unacknowledged messages would fill the in-flight window and stall delivery.
        self.mqtt.acknowledge(message)?;
        let text = String::from_utf8_lossy(&message.payload);
        if message.topic == ANSWERS.as_bytes() {
            return print(&[text]);
        }
        self.errors += 1;
        eprint(&format!("{place}{text}"));
        Ok(())
    }

    async fn reconnect(&mut self, mut setback: Setback) -> anyhow::Result<()> {
        loop {
            let Setback::Passing(reason) = setback else { return Err(setback.into()) };
            if self.pauses.is_first() {
                eprint(&format!("{reason}; trying again"));
            }
            sleep(self.pauses.next()).await;
            match open(self.client, &self.client_id).await {
                Ok(mqtt) => {
                    self.mqtt = mqtt;
                    return Ok(());
                }
                Err(next) => setback = next,
            }
        }
    }
}

async fn open(client: &Client, client_id: &str) -> Result<Mqtt, Setback> {
    let mut mqtt = Mqtt::open(client, client_id, None).await?;
    for topic in [ANSWERS, ERRORS] {
        mqtt.subscribe(topic).await?;
    }
    Ok(mqtt)
}

/// Forwards the non-empty lines of standard input.
async fn read_lines(lines: mpsc::Sender<Row>) -> anyhow::Result<()> {
    let mut input = BufReader::new(stdin());
    for number in 1.. {
        let mut text = Vec::new();
        let bytes = (&mut input).take(LINE_BYTES).read_until(b'\n', &mut text).await;
        if bytes.context("standard input cannot be read")? == 0 {
            break;
        }
        if text.len() as u64 == LINE_BYTES {
            bail!("line {number} of standard input is too long: it has more than {LINE_BYTES} bytes");
        }
        if !text.trim_ascii().is_empty() && lines.send(Row { number, text }).await.is_err() {
            break;
        }
    }
    Ok(())
}
