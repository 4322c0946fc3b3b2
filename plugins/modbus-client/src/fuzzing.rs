//! The invariants of the frame parsers, for the fuzz targets and the property tests. Each function panics if one is
//! broken. The first bytes of `data` choose a request and the size of the pieces, and the rest arrives as the answer.

use crate::request::{Block, Failure, MAX_REGISTERS, Request, Response, Span, Table, Write};
use crate::rtu::{self, RtuFramer};
use crate::tcp::{self, TcpFramer};

struct Case<'a> {
    request: Request,
    has_echo: bool,
    piece_bytes: usize,
    stream: &'a [u8],
}

impl<'a> Case<'a> {
    fn parse(data: &'a [u8]) -> Option<Self> {
        let (&[unit, kind, high, low, count, echo, piece], stream) = data.split_first_chunk()?;
        let table = Table::ALL[usize::from(kind % 4)];
        let span =
            Span { table, address: u16::from_be_bytes([high, low]), count: u16::from(count) % MAX_REGISTERS + 1 };
        let request = if kind < 192 {
            Request::read(unit, span)
        } else {
            let span = Span { count: 1, ..span };
            let block = Block { span, bytes: vec![count % 2; span.byte_count()] };
            Request::write(
                unit,
                &Write { block, use_multiple: kind >= 224, is_write_only: false, other_bits: Vec::new() },
            )
        };
        Some(Self { request, has_echo: echo % 2 == 1, piece_bytes: usize::from(piece) + 1, stream })
    }

    /// Returns the PDU that a response claims to have seen.
    fn pdu_of(&self, response: &Response) -> Option<Vec<u8>> {
        match response {
            Ok(data) => {
                assert_eq!(self.request.answer_prefix.len() + data.len(), self.request.answer_len());
                Some([self.request.answer_prefix.as_slice(), data].concat())
            }
            Err(Failure::Exception(code)) => Some(vec![self.request.exception_function(), *code]),
            Err(_) => None,
        }
    }

    /// Returns a correct answer whose data comes from the stream.
    fn correct_pdu(&self) -> Vec<u8> {
        let mut pdu = [self.request.answer_prefix.as_slice(), self.stream].concat();
        pdu.resize(self.request.answer_len(), 0);
        pdu
    }

    fn receive_tcp(&self, stream: &[u8]) -> Option<Vec<u8>> {
        let mut framer = TcpFramer::default();
        framer.send(&self.request);
        let results = stream.chunks(self.piece_bytes).map(|piece| framer.receive(piece, Some(&self.request)));
        self.pdu_of(&results.map_while(Result::ok).flatten().next()?)
    }

    fn receive_rtu(&self, stream: &[u8]) -> Option<Vec<u8>> {
        let mut framer = RtuFramer::default();
        framer.send(&self.request, self.has_echo);
        self.pdu_of(&stream.chunks(self.piece_bytes).find_map(|piece| framer.receive(piece, &self.request))?)
    }
}

fn contains(stream: &[u8], frame: &[u8]) -> bool {
    stream.windows(frame.len()).any(|window| window == frame)
}

/// An answer comes only from a frame with the current transaction id, and is found after an old frame.
pub fn check_tcp(data: &[u8]) {
    let Some(case) = Case::parse(data) else { return };
    if let Some(pdu) = case.receive_tcp(case.stream) {
        assert!((0..=u8::MAX).any(|unit| contains(case.stream, &tcp::frame(1, unit, &pdu))));
    }
    let pdu = case.correct_pdu();
    let old = tcp::frame(0, case.request.unit, &pdu);
    let current = tcp::frame(1, case.request.unit, &pdu);
    assert_eq!(case.receive_tcp(&old), None);
    assert_eq!(case.receive_tcp(&current[..current.len() - 1]), None);
    assert_eq!(case.receive_tcp(&[old, current].concat()), Some(pdu));
}

/// An answer comes only from a whole frame of the right unit and never from an echo, and is found after noise.
pub fn check_rtu(data: &[u8]) {
    let Some(case) = Case::parse(data) else { return };
    let unit = case.request.unit;
    if let Some(pdu) = case.receive_rtu(case.stream) {
        assert!(contains(case.stream, &rtu::frame(unit, &pdu)));
    }
    let sent = rtu::frame(unit, &case.request.pdu);
    let mut stream: Vec<u8> = case.stream.iter().copied().filter(|byte| *byte != unit).collect();
    if case.has_echo {
        stream.extend(&sent);
    }
    assert_eq!(case.receive_rtu(&stream), None);
    let pdu = case.correct_pdu();
    let answer = rtu::frame(unit, &pdu);
    if !(case.request.is_read() && answer.starts_with(&sent)) {
        assert_eq!(case.receive_rtu(&[stream, answer].concat()), Some(pdu));
    }
}
