//! The state machine on the connection. It never sends.
//!
//! Only an intact telegram shows that the meter is alive, so noise ends in a timeout just as silence does. Discarded
//! telegrams are reported together with the next stored one, so that noise cannot fill the input's queue.

use crate::framing::Framer;
use crate::settings::MeterSettings;
use crate::telegram::{Damage, Telegram};

pub(crate) const TELEGRAM_TOPIC: &str = "telegram";
/// No telegram has arrived for the timeout.
pub(crate) const OFFLINE_TOPIC: &str = "offline";
/// The connection is lost, but the timeout has not passed yet.
pub(crate) const UNREACHABLE_TOPIC: &str = "unreachable";
/// The payload is the text of a notice.
pub(crate) const DISCARDED_TOPIC: &str = "discarded";

/// A telegram that is this early still counts as due, or jitter would often double the interval.
const JITTER_MS: u64 = 500;
const LINE_SETTINGS: &str = "DSMR 4 and 5 need baud=115200, and older meters baud=9600&dataBits=7&parity=even";

/// A topic and a payload.
type Message = (&'static str, Vec<u8>);

/// Listens to one meter. Times are the gateway's elapsed milliseconds.
#[derive(Debug)]
pub struct Listener {
    settings: MeterSettings,
    framer: Framer,
    is_open: bool,
    deadline: u64,
    store_at: u64,
    /// The number of bytes since the last intact telegram, apart from line breaks.
    unusable_bytes: u64,
    discarded: u64,
    /// The last damage since a telegram was stored.
    damage: Option<Damage>,
    problem: Option<String>,
}

impl Listener {
    /// Creates a listener that is not connected.
    #[must_use]
    pub fn new(settings: MeterSettings) -> Self {
        let framer = Framer::default();
        Self {
            deadline: settings.timeout_ms,
            settings,
            framer,
            is_open: false,
            store_at: 0,
            unusable_bytes: 0,
            discarded: 0,
            damage: None,
            problem: None,
        }
    }

    /// Returns the settings.
    #[must_use]
    pub fn settings(&self) -> &MeterSettings {
        &self.settings
    }

    /// Returns when to call [`Self::check_timeout`].
    #[must_use]
    pub fn deadline(&self) -> u64 {
        self.deadline
    }

    /// Returns why no values arrive. It lasts until the next intact telegram.
    #[must_use]
    pub fn problem(&self) -> Option<&str> {
        self.problem.as_deref()
    }

    /// Starts on a new connection.
    pub fn open(&mut self, now: u64) {
        self.is_open = true;
        self.framer = Framer::default();
        self.deadline = now + self.settings.timeout_ms;
        self.store_at = now;
        self.unusable_bytes = 0;
    }

    /// Ends the connection. Without one, the gateway shows an outage, and the result marks the meter as offline.
    pub fn close(&mut self, now: u64) -> Option<Message> {
        if std::mem::take(&mut self.is_open) {
            return None;
        }
        self.problem.get_or_insert_with(|| "no telegram yet, since the meter could not be reached".to_owned());
        Some((if now < self.deadline { UNREACHABLE_TOPIC } else { OFFLINE_TOPIC }, Vec::new()))
    }

    /// Returns the messages that the bytes complete.
    pub fn receive(&mut self, bytes: &[u8], now: u64) -> Vec<Message> {
        let mut messages = Vec::new();
        for &byte in bytes {
            self.unusable_bytes += u64::from(byte != b'\n');
            let Some(frame) = self.framer.push(byte) else { continue };
            match frame.and_then(|frame| self.verify(frame)) {
                Ok(telegram) => self.accept(telegram, now, &mut messages),
                Err(damage) => self.discard(damage),
            }
        }
        messages
    }

    fn verify(&self, frame: Vec<u8>) -> Result<Vec<u8>, Damage> {
        let has_checksum = Telegram::parse(&frame)?.has_checksum;
        if self.settings.requires_checksum && !has_checksum { Err(Damage::NoChecksum) } else { Ok(frame) }
    }

    fn accept(&mut self, telegram: Vec<u8>, now: u64, messages: &mut Vec<Message>) {
        self.deadline = now + self.settings.timeout_ms;
        self.unusable_bytes = 0;
        self.problem = None;
        if now + JITTER_MS < self.store_at {
            return;
        }
        self.store_at = now + self.settings.interval_ms;
        if let Some(damage) = self.damage.take() {
            messages.push((DISCARDED_TOPIC, self.describe(damage).into_bytes()));
        }
        messages.push((TELEGRAM_TOPIC, telegram));
    }

    fn discard(&mut self, damage: Damage) {
        self.discarded += 1;
        self.damage = Some(damage);
        // Unlike noise, this does not go away by itself.
        if damage == Damage::NoChecksum {
            self.problem = Some(self.describe(damage));
        }
    }

    fn describe(&self, damage: Damage) -> String {
        format!("telegrams discarded since the driver started: {}; the last one {}", self.discarded, damage.describe())
    }

    /// After the deadline, returns the message that marks the meter as offline, and the reason to reconnect.
    pub fn check_timeout(&mut self, now: u64) -> Option<(Message, String)> {
        if now < self.deadline {
            return None;
        }
        self.problem = Some(match (self.unusable_bytes, self.damage) {
            (0, _) => "the meter sends nothing; check the cable, and that the P1 port is enabled".to_owned(),
            (_, Some(Damage::NoChecksum)) => self.describe(Damage::NoChecksum),
            (_, Some(damage)) => format!("{}; check the cable; {LINE_SETTINGS}", self.describe(damage)),
            (count, None) => format!("{count} bytes arrived, but no telegram; {LINE_SETTINGS}"),
        });
        let reason = format!("no valid telegram for {} s", self.settings.timeout_ms / 1000);
        Some(((OFFLINE_TOPIC, Vec::new()), reason))
    }
}
