//! The parts of a Sparkplug B payload that the decoder uses.

use std::borrow::Cow;
use std::ops::RangeInclusive;

use super::datatype::BOOLEAN;
use super::wire::Field::{self, Bytes, Varint};
use super::wire::{encode, take_field};

/// In one message, including the members of templates. It bounds the time and memory of a call.
pub(crate) const MAX_METRICS: usize = 5_000;
/// How many templates can enclose a member.
pub(crate) const MAX_DEPTH: u8 = 8;
/// Numbers a node's MQTT connections, in its birth and in its last will.
pub(crate) const BD_SEQ: &str = "bdSeq";
/// Sparkplug's "good" is 192. Nodes that pass on OPC's codes add details in the lower six bits.
const GOOD_QUALITY: RangeInclusive<u64> = 192..=255;

// The field numbers of a payload.
const TIMESTAMP: u64 = 1;
const METRICS: u64 = 2;
const SEQ: u64 = 3;
const UUID: u64 = 4;
// Of a metric.
const NAME: u64 = 1;
const ALIAS: u64 = 2;
const METRIC_TIMESTAMP: u64 = 3;
const DATATYPE: u64 = 4;
const IS_HISTORICAL: u64 = 5;
const IS_NULL: u64 = 7;
const PROPERTIES: u64 = 9;
const INT_VALUE: u64 = 10;
const BOOLEAN_VALUE: u64 = 14;
const STRING_VALUE: u64 = 15;
const TEMPLATE_VALUE: u64 = 18;
// Of a template.
const MEMBERS: u64 = 2;
const PARAMETERS: u64 = 3;
const IS_DEFINITION: u64 = 5;
// Of a property set, and of its values.
const KEYS: u64 = 1;
const VALUES: u64 = 2;
const INT_PROPERTY: u64 = 3;
const LONG_PROPERTY: u64 = 4;
const STRING_PROPERTY: u64 = 8;

#[derive(Default)]
pub(crate) struct Payload<'a> {
    pub(crate) timestamp: Option<u64>,
    /// Some encoders omit a zero.
    pub(crate) seq: u8,
    /// The top-level metrics, followed by the members of template instances, level by level. So a limit drops members
    /// first, and each member comes after its instance.
    pub(crate) metrics: Vec<Metric<'a>>,
    /// Whether it has more than [`MAX_METRICS`].
    pub(crate) is_truncated: bool,
    pub(crate) is_compressed: bool,
}

#[derive(Default)]
pub(crate) struct Metric<'a> {
    /// Empty if it has only an alias.
    pub(crate) name: Cow<'a, str>,
    pub(crate) alias: Option<u64>,
    pub(crate) timestamp: Option<u64>,
    pub(crate) datatype: Option<u64>,
    pub(crate) is_historical: bool,
    /// Whether it is null, or its quality is not good.
    pub(crate) is_unavailable: bool,
    pub(crate) unit: &'a str,
    /// `None` unless it is a scalar.
    pub(crate) value: Option<Field<'a>>,
    /// For a member of a template: the index of its instance in [`Payload::metrics`].
    pub(crate) instance: Option<usize>,
    /// How many templates enclose it.
    pub(crate) depth: u8,
    pub(crate) template: Template<'a>,
}

/// The default stands for a metric that is not a template.
#[derive(Default)]
pub(crate) struct Template<'a> {
    encoded: &'a [u8],
    /// A definition describes a type. Its members have no readings.
    pub(crate) is_definition: bool,
    pub(crate) has_parameters: bool,
}

impl<'a> Payload<'a> {
    /// Returns `None` if it is malformed.
    pub(crate) fn parse(mut bytes: &'a [u8]) -> Option<Self> {
        let mut payload = Self::default();
        while !bytes.is_empty() {
            match take_field(&mut bytes)? {
                (TIMESTAMP, Varint(timestamp)) => payload.timestamp = Some(timestamp),
                (METRICS, Bytes(_)) if payload.metrics.len() == MAX_METRICS => payload.is_truncated = true,
                (METRICS, Bytes(metric)) => payload.metrics.push(Metric::parse(metric)?),
                (SEQ, Varint(seq)) => payload.seq = seq as u8,
                (UUID, Bytes(uuid)) => payload.is_compressed = uuid == b"SPBV1.0_COMPRESSED",
                (0..=UUID, _) => return None,
                _ => {}
            }
        }
        payload.add_members()?;
        Some(payload)
    }

    /// A member has the time, the historical flag and the bad quality of its instance.
    fn add_members(&mut self) -> Option<()> {
        let mut index = 0;
        while let Some(instance) = self.metrics.get(index) {
            let Metric { timestamp, is_historical, is_unavailable, depth, .. } = *instance;
            let is_read = !instance.template.is_definition && depth < MAX_DEPTH;
            for encoded in repeated(if is_read { instance.template.encoded } else { &[] }, MEMBERS) {
                if self.metrics.len() == MAX_METRICS {
                    self.is_truncated = true;
                    return Some(());
                }
                let mut member = Metric::parse(encoded)?;
                member.instance = Some(index);
                member.depth = depth + 1;
                member.timestamp = member.timestamp.or(timestamp);
                member.is_historical |= is_historical;
                member.is_unavailable |= is_unavailable;
                self.metrics.push(member);
            }
            index += 1;
        }
        Some(())
    }

    pub(crate) fn bd_seq(&self) -> Option<u64> {
        match self.metrics.iter().find(|metric| metric.name == BD_SEQ && metric.instance.is_none())?.value? {
            Varint(number) => Some(number),
            _ => None,
        }
    }
}

impl<'a> Metric<'a> {
    fn parse(mut bytes: &'a [u8]) -> Option<Self> {
        let mut metric = Self::default();
        while !bytes.is_empty() {
            match take_field(&mut bytes)? {
                (NAME, Bytes(name)) => metric.name = String::from_utf8_lossy(name),
                (ALIAS, Varint(alias)) => metric.alias = Some(alias),
                (METRIC_TIMESTAMP, Varint(timestamp)) => metric.timestamp = Some(timestamp),
                (DATATYPE, Varint(datatype @ 1..)) => metric.datatype = Some(datatype),
                (IS_HISTORICAL, Varint(flag)) => metric.is_historical = flag != 0,
                (IS_NULL, Varint(flag)) => metric.is_unavailable |= flag != 0,
                (PROPERTIES, Bytes(properties)) => metric.read_properties(properties),
                (INT_VALUE..=STRING_VALUE, value) => metric.value = Some(value),
                (TEMPLATE_VALUE, Bytes(template)) => metric.template = Template::parse(template)?,
                _ => {}
            }
        }
        Some(metric)
    }

    fn read_properties(&mut self, properties: &'a [u8]) {
        for (key, mut value) in repeated(properties, KEYS).zip(repeated(properties, VALUES)) {
            while let Some(field) = take_field(&mut value) {
                match (key, field) {
                    (b"engUnit", (STRING_PROPERTY, Bytes(unit))) => {
                        self.unit = str::from_utf8(unit).unwrap_or_default();
                    }
                    (b"Quality", (INT_PROPERTY | LONG_PROPERTY, Varint(code))) => {
                        self.is_unavailable |= !GOOD_QUALITY.contains(&code);
                    }
                    _ => {}
                }
            }
        }
    }
}

impl<'a> Template<'a> {
    /// Leaves the members encoded, so that parsing does not recurse.
    fn parse(mut bytes: &'a [u8]) -> Option<Self> {
        let mut template = Self { encoded: bytes, ..Self::default() };
        while !bytes.is_empty() {
            match take_field(&mut bytes)? {
                (PARAMETERS, Bytes(_)) => template.has_parameters = true,
                (IS_DEFINITION, Varint(flag)) => template.is_definition = flag != 0,
                _ => {}
            }
        }
        Some(template)
    }
}

/// The entries of a repeated field.
fn repeated(mut bytes: &[u8], field_number: u64) -> impl Iterator<Item = &[u8]> {
    std::iter::from_fn(move || take_field(&mut bytes)).filter_map(move |field| match field {
        (number, Bytes(entry)) if number == field_number => Some(entry),
        _ => None,
    })
}

/// The payload of the NCMD that has a node repeat all its births.
#[must_use]
pub fn rebirth_request(now: i64) -> Vec<u8> {
    let now = Varint(now.cast_unsigned());
    let metric = encode(&[
        (NAME, Bytes(b"Node Control/Rebirth")),
        (METRIC_TIMESTAMP, now),
        (DATATYPE, Varint(BOOLEAN)),
        (BOOLEAN_VALUE, Varint(1)),
    ]);
    encode(&[(TIMESTAMP, now), (METRICS, Bytes(&metric))])
}
