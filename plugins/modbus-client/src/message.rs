//! The message that carries a poll from the instance that drives to the instance that decodes.
//!
//! It describes itself, because it can wait in the input's queue while the settings or the plugin change. Its parts are
//! the format, the unit id and the availability (a byte each), the device and the context (each after its length), and
//! for each block the read request and the answer's data. Lengths have 16 bits, and all numbers are big-endian.

use crate::request::{Block, Span, Table};
use crate::wit::DriverMessage;

const FORMAT: u8 = 1;

/// The result of polling one device once.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Poll {
    /// The unit id.
    pub unit: u8,
    /// The external id of the device.
    pub device: String,
    /// Whether the unit has answered, even if only with exceptions.
    pub is_online: bool,
    /// What the profile's `context` returned.
    pub context: Vec<u8>,
    /// The successful reads, in their order.
    pub blocks: Vec<Block>,
}

impl Poll {
    pub(crate) fn to_message(&self) -> DriverMessage {
        let mut payload = vec![FORMAT, self.unit, u8::from(self.is_online)];
        for field in [self.device.as_bytes(), &self.context] {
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
        let (&[FORMAT, unit, is_online], mut rest) = payload.split_first_chunk()? else { return None };
        let device = String::from_utf8(take_field(&mut rest)?).ok()?;
        let context = take_field(&mut rest)?;
        let mut blocks = Vec::new();
        while !rest.is_empty() {
            blocks.push(take_block(&mut rest)?);
        }
        Some(Self { unit, device, is_online: is_online != 0, context, blocks })
    }
}

fn take_number(rest: &mut &[u8]) -> Option<u16> {
    rest.split_off(..2)?.try_into().ok().map(u16::from_be_bytes)
}

fn take_field(rest: &mut &[u8]) -> Option<Vec<u8>> {
    let length = usize::from(take_number(rest)?);
    rest.split_off(..length).map(<[u8]>::to_vec)
}

fn take_block(rest: &mut &[u8]) -> Option<Block> {
    let function = *rest.split_off_first()?;
    let table = Table::ALL.into_iter().find(|table| *table as u8 == function)?;
    let span = Span { table, address: take_number(rest)?, count: take_number(rest)? };
    Some(Block { span, bytes: rest.split_off(..span.byte_count())?.to_vec() })
}
