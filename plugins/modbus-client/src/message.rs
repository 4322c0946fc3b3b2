//! The message that carries a poll from the instance that drives to the instance that decodes.
//!
//! It describes itself, because it can wait in the input's queue while the settings or the plugin change. Its parts are
//! the format, the unit id and the flags (a byte each); the device, the context, the refused reads and the recent reads
//! (each after its length); and for each block the read request and the answer's data. Lengths have 16 bits, and all
//! numbers are big-endian. Format 1 lacks the two lists of reads.

use crate::gaps::{Gaps, Misses};
use crate::request::{Block, Span, Table};
use crate::wit::DriverMessage;

const FORMAT: u8 = 2;
const ONLINE: u8 = 1;
const UNDECIDED: u8 = 2;
const HAS_RECENT_READS: u8 = 4;

/// The result of polling one device once.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Poll {
    /// The unit id.
    pub unit: u8,
    /// The external id of the device.
    pub device: String,
    /// Whether the device delivers values. `None` if this poll has none, but another one may.
    pub is_online: Option<bool>,
    /// What the profile's `context` returned.
    pub context: Vec<u8>,
    /// The successful reads, in their order.
    pub blocks: Vec<Block>,
    pub(crate) misses: Misses,
}

impl Poll {
    /// Returns what is known about the addresses that `blocks` lacks.
    pub fn gaps(&self) -> Gaps {
        Gaps::new(self.blocks.iter().map(|block| block.span).collect(), &self.misses)
    }

    pub(crate) fn to_message(&self) -> DriverMessage {
        let Misses { refused, recent } = &self.misses;
        let mut flags = self.is_online.map_or(UNDECIDED, |is_online| if is_online { ONLINE } else { 0 });
        if recent.is_some() {
            flags |= HAS_RECENT_READS;
        }
        let mut payload = vec![FORMAT, self.unit, flags];
        let refused = encode_spans(refused);
        let recent = encode_spans(recent.as_deref().unwrap_or_default());
        for field in [self.device.as_bytes(), &self.context, &refused, &recent] {
            payload.extend((field.len() as u16).to_be_bytes());
            payload.extend(field);
        }
        for block in &self.blocks {
            payload.extend(block.span.to_bytes());
            payload.extend(&block.bytes);
        }
        DriverMessage { topic: format!("unit/{}", self.unit), payload }
    }

    pub(crate) fn parse(payload: &[u8]) -> Option<Self> {
        let (&[format @ 1..=FORMAT, unit, flags], mut rest) = payload.split_first_chunk()? else { return None };
        let device = String::from_utf8(take_field(&mut rest)?).ok()?;
        let context = take_field(&mut rest)?;
        let is_online = (flags & UNDECIDED == 0).then_some(flags & ONLINE != 0);
        let mut poll = Self { unit, device, is_online, context, blocks: Vec::new(), misses: Misses::default() };
        if format == FORMAT {
            poll.misses.refused = take_spans(&mut rest)?;
            poll.misses.recent = (flags & HAS_RECENT_READS != 0).then_some(take_spans(&mut rest)?);
        }
        while !rest.is_empty() {
            let span = take_span(&mut rest)?;
            poll.blocks.push(Block { span, bytes: rest.split_off(..span.byte_count())?.to_vec() });
        }
        Some(poll)
    }
}

fn encode_spans(spans: &[Span]) -> Vec<u8> {
    spans.iter().flat_map(|span| span.to_bytes()).collect()
}

fn take_number(rest: &mut &[u8]) -> Option<u16> {
    rest.split_off(..2)?.try_into().ok().map(u16::from_be_bytes)
}

fn take_field(rest: &mut &[u8]) -> Option<Vec<u8>> {
    let length = usize::from(take_number(rest)?);
    rest.split_off(..length).map(<[u8]>::to_vec)
}

fn take_span(rest: &mut &[u8]) -> Option<Span> {
    let function = *rest.split_off_first()?;
    let table = Table::ALL.into_iter().find(|table| *table as u8 == function)?;
    Some(Span { table, address: take_number(rest)?, count: take_number(rest)? })
}

fn take_spans(rest: &mut &[u8]) -> Option<Vec<Span>> {
    let field = take_field(rest)?;
    let mut field = field.as_slice();
    let mut spans = Vec::new();
    while !field.is_empty() {
        spans.push(take_span(&mut field)?);
    }
    Some(spans)
}
