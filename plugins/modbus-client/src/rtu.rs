//! Modbus RTU framing: the unit id, the PDU and a CRC.
//!
//! The standard delimits frames by silence, which USB adapters and TCP converters do not preserve. But the request
//! determines how its answer starts and how long it is, so the framer searches for that, and skips everything else.

use readings::crc::crc16_modbus;

use crate::request::{Failure, Request, Response};

/// The unit id and the CRC.
pub(crate) const OVERHEAD_BYTES: usize = 3;
const MAX_FRAME_BYTES: usize = 256;
const EXCEPTION_PDU_BYTES: usize = 2;

pub(crate) fn frame(unit: u8, pdu: &[u8]) -> Vec<u8> {
    let mut frame = [&[unit], pdu].concat();
    frame.extend(crc16_modbus(&frame).to_le_bytes());
    frame
}

#[derive(Debug, Default)]
pub(crate) struct RtuFramer {
    sent: Vec<u8>,
    awaits_echo: bool,
    /// The last bytes since the request or its echo.
    buffer: Vec<u8>,
}

impl RtuFramer {
    pub(crate) fn send(&mut self, request: &Request, has_echo: bool) -> Vec<u8> {
        self.buffer.clear();
        self.awaits_echo = has_echo;
        self.sent = frame(request.unit, &request.pdu);
        self.sent.clone()
    }

    pub(crate) fn receive(&mut self, bytes: &[u8], request: &Request) -> Option<Response> {
        self.buffer.extend(bytes);
        if self.awaits_echo
            && let Some(start) = self.buffer.windows(self.sent.len()).position(|window| window == self.sent)
        {
            self.buffer.drain(..start + self.sent.len());
            self.awaits_echo = false;
        }
        let response = if self.awaits_echo { None } else { self.find_answer(request) };
        self.buffer.drain(..self.buffer.len().saturating_sub(MAX_FRAME_BYTES));
        response
    }

    fn find_answer(&self, request: &Request) -> Option<Response> {
        for start in 0..self.buffer.len() {
            let candidate = &self.buffer[start..];
            // At some addresses, the echo of a read looks like its answer, even with a correct CRC.
            let is_echo = request.is_read() && candidate.starts_with(&self.sent);
            if candidate[0] != request.unit || is_echo {
                continue;
            }
            let pdu_len = match &candidate[1..] {
                pdu if pdu.starts_with(&request.answer_prefix) => request.answer_len(),
                pdu if pdu.starts_with(&[request.exception_function()]) => EXCEPTION_PDU_BYTES,
                _ => continue,
            };
            // An incomplete frame ends the search, because its data could look like an exception.
            let frame = candidate.get(..pdu_len + OVERHEAD_BYTES)?;
            if crc16_modbus(frame) == 0 {
                return Some(request.parse_answer(&frame[1..=pdu_len]));
            }
        }
        None
    }

    /// Returns why no answer has been found.
    pub(crate) fn failure(&self) -> Failure {
        if self.buffer.is_empty() { Failure::Timeout } else { Failure::Garbled }
    }
}
