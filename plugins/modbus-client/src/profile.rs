//! What a plugin adds to the shared driver: which registers to read, and what they mean.

use serde_json::Value;

use crate::message::Poll;
use crate::options::Options;
use crate::output::Output;
use crate::request::{Block, ReadResult, Span, Write};
use crate::wit::WaitingCommand;

/// A device that is polled. Several can have the same unit id.
#[derive(Debug, Clone)]
pub struct Target {
    /// The unit id.
    pub unit: u8,
    /// The external id of the device, of at most 255 bytes.
    pub device: String,
    /// The time between the starts of two polls.
    pub interval_ms: u64,
}

/// What the driver needs to know of the settings.
#[derive(Debug, Default)]
pub struct Setup {
    /// The settings of the connection.
    pub options: Options,
    /// The methods of [`Profile`] refer to these by index.
    pub targets: Vec<Target>,
    /// The subject and the text of notices that the input shows for as long as it has these settings.
    pub warnings: Vec<(String, String)>,
}

/// When and where a command is carried out.
#[derive(Debug)]
pub struct WritePlan {
    /// The index of the target. The command waits until it is online.
    pub target: usize,
    /// The minimum time since the last write of the same value.
    pub interval_ms: u64,
    /// What must be read first, such as a scale factor.
    pub reads: Vec<Span>,
}

/// The next step in answering a query.
#[derive(Debug)]
pub enum QueryStep {
    /// Reads from the unit with this id.
    Read(u8, Span),
    /// Ends the query.
    Answer(Value),
}

/// The part of a Modbus driver that knows the equipment. All errors are messages for the user.
pub trait Profile: Sized {
    /// Parses the settings.
    fn configure(settings: &str) -> Result<(Self, Setup), String>;

    /// Returns the next read of a poll, or `None` if it is complete. `done` is empty when a poll starts, and grows by
    /// one result with each call. The driver abandons a poll if the unit stops answering.
    fn next_read(&mut self, target: usize, done: &[ReadResult]) -> Option<Span>;

    /// Returns what is wrong after a poll that the unit has answered. The driver adds the unit's id and name.
    fn problems(&self, target: usize, done: &[ReadResult]) -> Vec<String>;

    /// Whether a poll has read any of the device's values. A unit that answers without them is offline.
    fn has_values(&self, _target: usize, done: &[ReadResult]) -> bool {
        done.iter().any(|read| read.result.is_ok())
    }

    /// Returns what `decode` needs besides the registers, because it runs in another instance.
    fn context(&self, _target: usize) -> Vec<u8> {
        Vec::new()
    }

    /// Plans a waiting command. It is called repeatedly while the command waits. An error fails the command.
    fn plan_write(&self, command: &WaitingCommand) -> Result<WritePlan, String>;

    /// Returns one or more writes, given one block for each of the plan's `reads`. Each write is read back before
    /// the next is sent, unless it is write-only.
    fn encode_write(&self, command: &WaitingCommand, blocks: &[Block]) -> Result<Vec<Write>, String>;

    /// Advances a query, given the results of the reads that it has asked for so far.
    fn query(&self, request: &str, done: &[ReadResult]) -> Result<QueryStep, String>;

    /// Decodes a poll, possibly a failed one, or under older settings. The gateway keeps `state` for each unit id.
    fn decode(&self, poll: &Poll, state: &mut Vec<u8>, output: &mut Output);
}
