//! What the decoder remembers about a node between messages.

use crate::protocol::wire::Field::{Bytes, Varint};
use crate::protocol::wire::{encode, take_field};
use crate::values::limit_lead;

// With these limits, a session fits into the default of `plugins.state_bytes`.
pub(crate) const MAX_DEVICES: usize = 1_000;
const MAX_AWAITED_BYTES: usize = 32 << 10;

// The field numbers of the stored form. They must never change.
const CONNECTION_ID: u64 = 1;
const NEXT_SEQ: u64 = 2;
const BD_SEQ: u64 = 3;
const LAST_BIRTH_ARRIVAL: u64 = 4;
const IS_COMPLETE: u64 = 5;
const BIRTHS: u64 = 6;
const AWAITED: u64 = 7;
const LATEST_TIME: u64 = 8;
const OFFLINE_TIME: u64 = 9;
const TIMED_OUT_ON: u64 = 10;
/// See [`Birth`]: three numbers and a flag.
const BIRTH_BYTES: usize = 25;

/// The last birth of the node, or of one of its devices.
#[derive(Clone, Copy)]
pub(crate) struct Birth {
    pub(crate) id_hash: u64,
    /// The hash of its table.
    pub(crate) fingerprint: u64,
    /// The earliest time at which a new reading becomes current.
    pub(crate) min_time: i64,
    /// False once a newer birth may have been missed.
    pub(crate) has_valid_aliases: bool,
}

/// The default is a node without a birth.
#[derive(Default)]
pub(crate) struct Session {
    connection_id: u64,
    next_seq: u8,
    pub(crate) bd_seq: Option<u64>,
    last_birth_arrival: i64,
    /// Whether every message since the node's birth has been read.
    pub(crate) is_complete: bool,
    births: Vec<Birth>,
    /// The external ids of the devices that a rebirth has not repeated yet.
    pub(crate) awaited: Vec<String>,
    /// The latest time of a reading, and of an offline report. They order what arrives within a millisecond.
    latest_time: i64,
    offline_time: Option<i64>,
    /// The connection on which a request has gone unanswered since the node's birth.
    timed_out_on: Option<u64>,
}

impl Session {
    /// Takes the next message. Returns whether it directly follows the previous one.
    pub(crate) fn advance(&mut self, connection_id: u64, seq: u8, arrival: i64) -> bool {
        // A message that was held and retried is older than the birth, whatever its number.
        let follows = connection_id == self.connection_id && seq == self.next_seq && arrival >= self.last_birth_arrival;
        self.connection_id = connection_id;
        self.next_seq = seq.wrapping_add(1);
        follows
    }

    /// Takes an unanswered request, and returns whether the node goes offline. That happens only once, or the values of
    /// a node that sends names but never answers would keep changing between good and unavailable.
    pub(crate) fn time_out(&mut self, connection_id: u64) -> bool {
        let is_current = self.is_complete && connection_id == self.connection_id;
        if is_current || self.timed_out_on == Some(connection_id) {
            return false;
        }
        self.timed_out_on = Some(connection_id);
        true
    }

    /// Returns the time for an offline report, which no reading so far exceeds. The payload's time would not do,
    /// because a last will is as old as its connection.
    pub(crate) fn mark_offline(&mut self, arrival: i64) -> i64 {
        *self.offline_time.insert(limit_lead(self.latest_time, arrival).max(arrival))
    }

    /// The earliest time from `time` on at which a reading ends the last outage.
    pub(crate) fn after_outage(&self, time: i64, arrival: i64) -> i64 {
        self.offline_time.map_or(time, |offline| time.max(limit_lead(offline.saturating_add(1), arrival)))
    }

    /// The earliest time at which data becomes current. Only after a timeout can data follow an outage without a birth.
    pub(crate) fn earliest_time(&self, birth: Birth, arrival: i64) -> i64 {
        if self.timed_out_on.is_some() { self.after_outage(birth.min_time, arrival) } else { birth.min_time }
    }

    /// Forgets the births, at the node's death.
    pub(crate) fn end(&mut self) {
        *self = Self { latest_time: self.latest_time, ..Self::default() };
    }

    /// Any missed message may have been a birth that has changed the aliases.
    pub(crate) fn invalidate(&mut self) {
        self.is_complete = false;
        for birth in &mut self.births {
            birth.has_valid_aliases = false;
        }
    }

    /// Starts again at a node's birth. Returns those of its `devices` that are offline until their own birth.
    ///
    /// On the same MQTT connection, devices stay online meanwhile, so that a rebirth does not trigger rules.
    pub(crate) fn restart(&mut self, bd_seq: Option<u64>, devices: Vec<String>) -> Vec<String> {
        let has_reconnected = self.bd_seq.is_some() && self.bd_seq != bd_seq;
        self.bd_seq = bd_seq;
        self.is_complete = true;
        self.timed_out_on = None;
        self.births.clear();
        self.awaited.clear();
        let mut offline = Vec::new();
        let mut bytes = 0;
        for device in devices {
            bytes += device.len();
            if has_reconnected || bytes > MAX_AWAITED_BYTES || self.awaited.len() == MAX_DEVICES {
                offline.push(device);
            } else {
                self.awaited.push(device);
            }
        }
        offline
    }

    pub(crate) fn birth(&self, id_hash: u64) -> Option<Birth> {
        self.births.iter().copied().find(|birth| birth.id_hash == id_hash)
    }

    /// The node's own birth does not count.
    pub(crate) fn is_full(&self) -> bool {
        self.births.len() > MAX_DEVICES
    }

    pub(crate) fn add_birth(&mut self, id_hash: u64, fingerprint: u64, arrival: i64) {
        self.remove_birth(id_hash);
        self.births.push(Birth { id_hash, fingerprint, min_time: arrival, has_valid_aliases: true });
        self.last_birth_arrival = arrival;
    }

    pub(crate) fn set_min_time(&mut self, id_hash: u64, min_time: i64, arrival: i64) {
        self.latest_time = limit_lead(self.latest_time, arrival).max(min_time);
        if let Some(birth) = self.births.iter_mut().find(|birth| birth.id_hash == id_hash) {
            birth.min_time = min_time;
        }
    }

    pub(crate) fn remove_birth(&mut self, id_hash: u64) {
        self.births.retain(|birth| birth.id_hash != id_hash);
    }

    /// Returns `None` for a damaged state.
    pub(crate) fn parse(mut state: &[u8]) -> Option<Self> {
        let mut session = Self::default();
        while !state.is_empty() {
            match take_field(&mut state)? {
                (CONNECTION_ID, Varint(id)) => session.connection_id = id,
                (NEXT_SEQ, Varint(seq)) => session.next_seq = seq as u8,
                (BD_SEQ, Varint(bd_seq)) => session.bd_seq = Some(bd_seq),
                (LAST_BIRTH_ARRIVAL, Varint(time)) => session.last_birth_arrival = time.cast_signed(),
                (IS_COMPLETE, Varint(flag)) => session.is_complete = flag != 0,
                (BIRTHS, Bytes(births)) => {
                    session.births = births.chunks(BIRTH_BYTES).filter_map(parse_birth).collect();
                }
                (AWAITED, Bytes(device)) => session.awaited.push(str::from_utf8(device).ok()?.to_owned()),
                (LATEST_TIME, Varint(time)) => session.latest_time = time.cast_signed(),
                (OFFLINE_TIME, Varint(time)) => session.offline_time = Some(time.cast_signed()),
                (TIMED_OUT_ON, Varint(id)) => session.timed_out_on = Some(id),
                _ => return None,
            }
        }
        Some(session)
    }

    /// Empty for an unknown node, so that stray messages take no space.
    pub(crate) fn to_state(&self) -> Vec<u8> {
        if self.births.is_empty() && self.offline_time.is_none() {
            return Vec::new();
        }
        let mut births = Vec::with_capacity(BIRTH_BYTES * self.births.len());
        for birth in &self.births {
            births.extend(birth.id_hash.to_le_bytes());
            births.extend(birth.fingerprint.to_le_bytes());
            births.extend(birth.min_time.to_le_bytes());
            births.push(birth.has_valid_aliases.into());
        }
        let mut fields = vec![
            (CONNECTION_ID, Varint(self.connection_id)),
            (NEXT_SEQ, Varint(self.next_seq.into())),
            (LAST_BIRTH_ARRIVAL, Varint(self.last_birth_arrival.cast_unsigned())),
            (IS_COMPLETE, Varint(self.is_complete.into())),
            (BIRTHS, Bytes(&births)),
            (LATEST_TIME, Varint(self.latest_time.cast_unsigned())),
        ];
        fields.extend(self.offline_time.map(|time| (OFFLINE_TIME, Varint(time.cast_unsigned()))));
        fields.extend(self.timed_out_on.map(|id| (TIMED_OUT_ON, Varint(id))));
        fields.extend(self.bd_seq.map(|bd_seq| (BD_SEQ, Varint(bd_seq))));
        fields.extend(self.awaited.iter().map(|device| (AWAITED, Bytes(device.as_bytes()))));
        encode(&fields)
    }
}

fn parse_birth(bytes: &[u8]) -> Option<Birth> {
    let (id_hash, rest) = bytes.split_first_chunk()?;
    let (fingerprint, rest) = rest.split_first_chunk()?;
    let (min_time, flag) = rest.split_first_chunk()?;
    Some(Birth {
        id_hash: u64::from_le_bytes(*id_hash),
        fingerprint: u64::from_le_bytes(*fingerprint),
        min_time: i64::from_le_bytes(*min_time),
        has_valid_aliases: flag == [1],
    })
}
