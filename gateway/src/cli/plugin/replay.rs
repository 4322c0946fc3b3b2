//! `tidegate plugin try` for a driver: plays the part of the equipment in an exchange, and prints what the driver does.
//!
//! Time is simulated. The driver decides when it sends, and each other line keeps its recorded distance from the one
//! before. So the delays of a real gateway do not add up to timeouts that never happened.

use std::collections::VecDeque;

use anyhow::{Context as _, bail, ensure};
use bytes::Bytes;
use tidegate_plugin::DriverEvent;
use tidegate_plugin::model::exchange::{ExchangeEntry, ExchangeLine, format_bytes};

use super::simulated_input::SimulatedInput;
use crate::cli::terminal::eprint;

/// Ends the replay of a driver that sets timers for ever.
const MAX_TIMERS_PER_LINE: usize = 10_000;

/// The lines of an exchange, with their numbers.
pub(super) struct Exchange(VecDeque<(usize, ExchangeLine)>);

impl Exchange {
    pub(super) fn parse(text: &str) -> anyhow::Result<Self> {
        let mut lines = VecDeque::new();
        for (number, line) in (1..).zip(text.lines().flat_map(|line| line.split('\r')).map(str::trim)) {
            if !line.is_empty() && !line.starts_with('#') {
                let line = line.parse::<ExchangeLine>().map_err(anyhow::Error::msg);
                lines.push_back((number, line.with_context(|| format!("line {number}"))?));
            }
        }
        ensure!(!lines.is_empty(), "the exchange is empty; `wait 1` shows what the driver sends first");
        Ok(Self(lines))
    }

    /// The first recorded time.
    pub(super) fn start_ms(&self) -> Option<i64> {
        self.0.iter().find_map(|(_, line)| line.time_ms)
    }

    /// Whether older frames have been dropped. An input then keeps only `opened`, without its time.
    fn lacks_start(&self) -> bool {
        let mut lines = self.0.iter().map(|(_, line)| line);
        matches!(lines.next(), Some(ExchangeLine { time_ms: None, entry: ExchangeEntry::Opened { .. } }))
            && lines.all(|line| line.time_ms.is_some())
    }

    /// Fails at the first line where the driver fails, or sends something else than the exchange has.
    pub(super) async fn replay(mut self, input: &mut SimulatedInput<'_>) -> anyhow::Result<()> {
        let may_skip = self.lacks_start();
        let first_request = self.0.iter().position(|(_, line)| matches!(line.entry, ExchangeEntry::Sent(_)));
        if may_skip && let Some(first_request) = first_request {
            // The driver would take an answer to a missing request for that of its own first one.
            self.0.drain(1..first_request);
        }
        let mut replay = Replay { input, lines: self.0, recorded_ms: None, may_skip, transaction: None };
        while let Some((number, line)) = replay.lines.pop_front() {
            replay.play(line).await.with_context(|| format!("line {number}"))?;
        }
        Ok(())
    }
}

struct Replay<'a, 'b> {
    input: &'a mut SimulatedInput<'b>,
    lines: VecDeque<(usize, ExchangeLine)>,
    /// The time of the previous line.
    recorded_ms: Option<i64>,
    /// Set if the exchange lacks its start, until the driver's first request is found.
    may_skip: bool,
    /// The id of the unanswered Modbus TCP request: as recorded, and as sent now.
    transaction: Option<([u8; 2], [u8; 2])>,
}

impl Replay<'_, '_> {
    async fn play(&mut self, ExchangeLine { time_ms, entry }: ExchangeLine) -> anyhow::Result<()> {
        let delay_ms = time_ms.zip(self.recorded_ms).map_or(0, |(time_ms, previous_ms)| time_ms - previous_ms);
        self.recorded_ms = time_ms;
        if !matches!(entry, ExchangeEntry::Sent(_) | ExchangeEntry::Set { .. }) {
            self.wait(delay_ms.max(0).cast_unsigned()).await?;
        }
        if !matches!(entry, ExchangeEntry::Opened { .. } | ExchangeEntry::Closed) {
            self.input.ensure_open().await?;
        }
        match entry {
            ExchangeEntry::Opened { baud } => self.input.open(baud).await,
            ExchangeEntry::Sent(bytes) => self.expect_request(bytes).await,
            ExchangeEntry::Received(bytes) => self.receive(bytes).await,
            ExchangeEntry::Set { device, name, value } => {
                self.input.add_command(device, name, value);
                self.input.offer_commands().await
            }
            ExchangeEntry::Query(request) => self.input.query(request).await,
            ExchangeEntry::Wait(time) => self.wait(time.as_millis().try_into()?).await,
            ExchangeEntry::Closed => self.input.close().await,
        }
    }

    async fn wait(&mut self, delay_ms: u64) -> anyhow::Result<()> {
        let until_ms = self.input.elapsed_ms.saturating_add(delay_ms);
        for _ in 0..=MAX_TIMERS_PER_LINE {
            if !self.input.run_timer(until_ms).await? {
                self.input.elapsed_ms = until_ms;
                return Ok(());
            }
        }
        bail!("the driver has more than {MAX_TIMERS_PER_LINE} timers during this pause; shorten it")
    }

    /// Lets time pass until the driver has sent something.
    async fn next_request(&mut self) -> anyhow::Result<Option<Vec<u8>>> {
        for _ in 0..MAX_TIMERS_PER_LINE {
            if !self.input.requests.is_empty() || !self.input.run_timer(u64::MAX).await? {
                break;
            }
        }
        Ok(self.input.requests.pop_front())
    }

    async fn expect_request(&mut self, mut recorded: Bytes) -> anyhow::Result<()> {
        let mismatch = |sent: &str| format!("the driver sends {sent} instead of {}", format_bytes(&recorded));
        let sent = self.next_request().await?.with_context(|| mismatch("nothing"))?;
        if !is_same_request(&recorded, &sent) {
            recorded = self.skip_to_first_request(&sent).with_context(|| mismatch(&format_bytes(&sent)))?;
        }
        self.may_skip = false;
        self.transaction = transaction_id(&recorded).zip(transaction_id(&sent));
        Ok(())
    }

    /// An input's last frames can begin in the middle of a round of requests. Returns the request as it was recorded.
    fn skip_to_first_request(&mut self, sent: &[u8]) -> Option<Bytes> {
        if !self.may_skip {
            return None;
        }
        loop {
            let (number, line) = self.lines.pop_front()?;
            if let ExchangeEntry::Sent(recorded) = line.entry
                && is_same_request(&recorded, sent)
            {
                eprint(&format!("skipped to line {number}, which has the driver's first request"));
                self.recorded_ms = line.time_ms;
                return Some(recorded);
            }
        }
    }

    async fn receive(&mut self, mut bytes: Bytes) -> anyhow::Result<()> {
        if let Some((_, sent)) = self.transaction.take_if(|(recorded, _)| bytes.starts_with(recorded)) {
            bytes = [&sent[..], &bytes[sent.len()..]].concat().into();
        }
        // A command is recorded when it starts. It may have waited for this answer, and gone before the next request.
        if let Some((_, ExchangeLine { time_ms: Some(_), entry })) = self.lines.front()
            && let ExchangeEntry::Set { device, name, value } = entry.clone()
        {
            self.lines.pop_front();
            self.input.add_command(device, name, value);
        }
        self.input.handle(DriverEvent::Received(bytes)).await?;
        self.input.offer_commands().await
    }
}

/// A new instance numbers its Modbus TCP requests differently than the recorded one.
fn is_same_request(recorded: &[u8], sent: &[u8]) -> bool {
    let id_bytes = transaction_id(recorded).map_or(0, |id| id.len());
    recorded.get(id_bytes..) == sent.get(id_bytes..)
}

/// Returns `None` unless the frame has the header of Modbus TCP: an id, the protocol 0, and the length of the rest.
fn transaction_id(frame: &[u8]) -> Option<[u8; 2]> {
    match frame {
        [high, low, 0, 0, 0, length, rest @ ..] if usize::from(*length) == rest.len() => Some([*high, *low]),
        _ => None,
    }
}
