//! Modbus TCP framing: a transaction id, the protocol id 0, a length, the unit id and the PDU.
//!
//! There is no checksum, so whatever follows a truncated frame would pass for its data. An answer therefore counts only
//! if the received bytes end where a frame ends, and only a new connection recovers from bytes that are not a frame.

use std::ops::RangeInclusive;

use crate::request::{Failure, Request, Response};

/// The length covers the unit id and the PDU.
const LENGTHS: RangeInclusive<u8> = 2..=254;
/// These ids address the TCP server itself, which may answer with its own id.
const SERVER_UNITS: [u8; 2] = [0, 255];

/// The start of the next frame is unknown.
#[derive(Debug)]
pub(crate) struct OutOfSync;

pub(crate) fn frame(transaction: u16, unit: u8, pdu: &[u8]) -> Vec<u8> {
    [&transaction.to_be_bytes()[..], &[0, 0, 0, pdu.len() as u8 + 1, unit], pdu].concat()
}

#[derive(Debug, Default)]
pub(crate) struct TcpFramer {
    transaction: u16,
    /// The start of a frame.
    buffer: Vec<u8>,
    /// Held back until `buffer` is empty.
    response: Option<Response>,
}

impl TcpFramer {
    pub(crate) fn send(&mut self, request: &Request) -> Vec<u8> {
        self.transaction = self.transaction.wrapping_add(1);
        frame(self.transaction, request.unit, &request.pdu)
    }

    /// Returns the answer to the outstanding request, and skips all other frames.
    pub(crate) fn receive(&mut self, bytes: &[u8], request: Option<&Request>) -> Result<Option<Response>, OutOfSync> {
        self.buffer.extend(bytes);
        let mut rest = self.buffer.as_slice();
        while let Some((header, after_header)) = rest.split_first_chunk() {
            let [high, low, 0, 0, 0, length] = *header else { return Err(OutOfSync) };
            if !LENGTHS.contains(&length) {
                return Err(OutOfSync);
            }
            let Some((body, after_frame)) = after_header.split_at_checked(length.into()) else { break };
            if let Some(request) = request
                && u16::from_be_bytes([high, low]) == self.transaction
            {
                let is_from_unit = body[0] == request.unit || SERVER_UNITS.contains(&request.unit);
                self.response =
                    Some(if is_from_unit { request.parse_answer(&body[1..]) } else { Err(Failure::Garbled) });
            }
            rest = after_frame;
        }
        self.buffer.drain(..self.buffer.len() - rest.len());
        Ok(if self.is_within_frame() { None } else { self.response.take() })
    }

    pub(crate) fn is_within_frame(&self) -> bool {
        !self.buffer.is_empty()
    }
}
