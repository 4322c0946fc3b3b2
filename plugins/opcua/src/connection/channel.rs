//! The secure channel (Part 6, 6.7 and 7.1): the handshake, the renewal of keys, and messages as numbered chunks.
//!
//! Any error is final, and the caller must close the connection. `now` is always the monotonic time.

use std::rc::Rc;

use super::policy::{MODE_NONE, MODE_SIGN_AND_ENCRYPT, NONCE_BYTES};
use super::security::{
    Keys, Security, open_asymmetric, open_symmetric, plain_chunk, seal_asymmetric, seal_symmetric, start_chunk,
};
use super::service::Service;
use crate::binary::{Error, NodeId, Reader, Result, Status, Writer};
use crate::host::Host;

/// The lowest, which every server must accept. Nothing depends on the server's version, so that is not checked.
const PROTOCOL_VERSION: u32 = 0;
const MIN_CHUNK_BYTES: usize = 8192;
const MAX_CHUNK_BYTES: usize = 65_535;
pub(super) const MAX_MESSAGE_BYTES: usize = 1 << 20;
const MAX_CHUNKS: usize = 256;
const MAX_REQUEST_BYTES: usize = 32 << 10;
/// The type and the size, with which every chunk starts.
const PREFIX_BYTES: usize = 8;
/// An upper bound for the headers, the padding and the signature of a symmetric chunk.
const OVERHEAD_BYTES: usize = 80;
const MIN_LIFETIME_MS: u32 = 1000;
const MAX_LIFETIME_MS: u32 = 3_600_000;
/// A sequence number may wrap around this close to the ends of its range.
const WRAP_MARGIN: u32 = 1024;
const UNEXPECTED: Error = Error::Invalid("is not expected at this point");

enum Phase {
    AwaitingAcknowledge,
    /// For the first token, or a renewal.
    AwaitingToken {
        request_id: u32,
        nonce: Vec<u8>,
        requested_at: u64,
    },
    Open,
}

/// The keys are `None` on a channel without security.
struct Token {
    id: u32,
    sending: Option<Keys>,
    receiving: Option<Keys>,
    expires_at: u64,
}

struct PartialMessage {
    request_id: u32,
    body: Vec<u8>,
    chunks: usize,
}

pub(super) struct ReceivedMessage {
    pub(super) request_id: u32,
    /// The error says why the server has aborted the message.
    pub(super) body: std::result::Result<Vec<u8>, Status>,
}

pub(super) struct SecureChannel {
    host: Rc<dyn Host>,
    security: Option<Rc<Security>>,
    timeout_ms: u64,
    phase: Phase,
    /// When the awaited answer is overdue, or else when to renew the token.
    pub(super) due_at: u64,
    id: u32,
    token: Option<Token>,
    /// Valid until it expires, even once the server has used the new one: node-opcua answers a waiting Publish request
    /// with that request's token.
    previous_token: Option<Token>,
    last_request_id: u32,
    sent_sequence: u32,
    received_sequence: Option<u32>,
    chunk_body_bytes: usize,
    pub(super) max_request_bytes: usize,
    pub(super) incoming: Vec<u8>,
    pub(super) outgoing: Vec<u8>,
    partial: Option<PartialMessage>,
}

impl SecureChannel {
    pub(super) fn new(host: Rc<dyn Host>, security: Option<Rc<Security>>, timeout_ms: u64, now: u64) -> Self {
        let mut hello = Writer::default();
        hello.u32(PROTOCOL_VERSION).length(MAX_CHUNK_BYTES).length(MAX_CHUNK_BYTES);
        hello.length(MAX_MESSAGE_BYTES).length(MAX_CHUNKS).text(&host.address());
        Self {
            host,
            security,
            timeout_ms,
            phase: Phase::AwaitingAcknowledge,
            due_at: now + timeout_ms,
            id: 0,
            token: None,
            previous_token: None,
            last_request_id: 0,
            sent_sequence: 0,
            received_sequence: None,
            chunk_body_bytes: 0,
            max_request_bytes: MAX_REQUEST_BYTES,
            incoming: Vec::new(),
            outgoing: plain_chunk(start_chunk(b"HELF"), &hello.0),
            partial: None,
        }
    }

    pub(super) fn is_open(&self) -> bool {
        self.token.is_some()
    }

    pub(super) fn is_acknowledged(&self) -> bool {
        !matches!(self.phase, Phase::AwaitingAcknowledge)
    }

    pub(super) fn handle_timer(&mut self, now: u64) -> Result<()> {
        match self.phase {
            _ if now < self.due_at => Ok(()),
            Phase::Open => self.request_token(now),
            _ => Err("the server did not answer the handshake; check the port, or raise `timeoutSeconds`".into()),
        }
    }

    pub(super) fn next_request_id(&mut self) -> u32 {
        self.last_request_id = self.last_request_id.checked_add(1).unwrap_or(1);
        self.last_request_id
    }

    pub(super) fn send(&mut self, service: Service, request_id: u32, message: &[u8]) -> Result<()> {
        let mut parts = message.chunks(self.chunk_body_bytes).peekable();
        while let Some(part) = parts.next() {
            let payload = self.numbered(request_id, part);
            let token = self.token.as_ref().expect("invariant: requests wait until the channel is open");
            let mut header = start_chunk(match service {
                Service::CloseSecureChannel => b"CLOF",
                _ if parts.peek().is_some() => b"MSGC",
                _ => b"MSGF",
            });
            header.u32(self.id).u32(token.id);
            self.outgoing.extend(seal_symmetric(&*self.host, token.sending.as_ref(), header, &payload)?);
        }
        Ok(())
    }

    fn numbered(&mut self, request_id: u32, body: &[u8]) -> Vec<u8> {
        self.sent_sequence = if self.sent_sequence > u32::MAX - WRAP_MARGIN { 1 } else { self.sent_sequence + 1 };
        let mut payload = Writer::default();
        payload.u32(self.sent_sequence).u32(request_id).raw(body);
        payload.0
    }

    fn request_token(&mut self, now: u64) -> Result<()> {
        const ISSUE: u32 = 0;
        const RENEW: u32 = 1;
        let request_id = self.next_request_id();
        let (mode, nonce) = match self.security {
            Some(_) => (MODE_SIGN_AND_ENCRYPT, self.host.random_bytes(NONCE_BYTES)),
            None => (MODE_NONE, Vec::new()),
        };
        let mut request =
            Service::OpenSecureChannel.start_request(&NodeId::NULL, self.host.now(), request_id, self.timeout_ms);
        request.u32(PROTOCOL_VERSION).u32(if self.is_open() { RENEW } else { ISSUE });
        request.u32(mode).bytes(&nonce).u32(MAX_LIFETIME_MS);
        let payload = self.numbered(request_id, &request.0);
        let mut header = start_chunk(b"OPNF");
        header.u32(self.id);
        self.outgoing.extend(seal_asymmetric(&*self.host, self.security.as_deref(), header, &payload)?);
        self.phase = Phase::AwaitingToken { request_id, nonce, requested_at: now };
        self.due_at = now + self.timeout_ms;
        Ok(())
    }

    /// Consumes `incoming` up to the end of the next response to a service.
    pub(super) fn next_message(&mut self, now: u64) -> Result<Option<ReceivedMessage>> {
        while let Some(chunk) = self.next_chunk()? {
            let mut reader = Reader::new(&chunk[PREFIX_BYTES..]);
            match &chunk[..4] {
                b"ACKF" => self.accept_limits(reader, now)?,
                b"OPNF" => self.accept_token(&chunk, reader, now)?,
                // Its text is left out, because anybody could have written it.
                b"ERRF" => return Err(Error::Refused("the connection", reader.status()?)),
                [b'M', b'S', b'G', position] => {
                    let payload = self.open_chunk(&chunk, reader, now)?;
                    if let Some(message) = self.assemble(*position, &payload)? {
                        return Ok(Some(message));
                    }
                }
                _ => return Err(UNEXPECTED),
            }
        }
        Ok(None)
    }

    fn next_chunk(&mut self) -> Result<Option<Vec<u8>>> {
        let Some(prefix) = self.incoming.get(..PREFIX_BYTES) else { return Ok(None) };
        if !matches!(&prefix[..3], b"ACK" | b"OPN" | b"ERR" | b"MSG" | b"CLO") {
            return Err("the answer is not OPC UA's binary protocol; check the port in `connect`".into());
        }
        let size = Reader::new(&prefix[4..]).u32()? as usize;
        if !(PREFIX_BYTES..=MAX_CHUNK_BYTES).contains(&size) {
            return Err(Error::Invalid("has a chunk that is too large or too small"));
        }
        if self.incoming.len() < size {
            return Ok(None);
        }
        let chunk = self.incoming[..size].to_vec();
        self.incoming.drain(..size);
        Ok(Some(chunk))
    }

    fn accept_limits(&mut self, mut reader: Reader<'_>, now: u64) -> Result<()> {
        let Phase::AwaitingAcknowledge = self.phase else { return Err(UNEXPECTED) };
        let _version = reader.u32()?;
        let receive_buffer = reader.u32()? as usize;
        let _send_buffer = reader.u32()?;
        let max_message = reader.u32()? as usize;
        let max_chunks = reader.u32()? as usize;
        if receive_buffer < MIN_CHUNK_BYTES {
            return Err(Error::Invalid("offers a buffer below the standard's minimum"));
        }
        self.chunk_body_bytes = receive_buffer.min(MAX_CHUNK_BYTES) - OVERHEAD_BYTES;
        for limit in [max_message, max_chunks.saturating_mul(self.chunk_body_bytes)] {
            if limit > 0 {
                self.max_request_bytes = self.max_request_bytes.min(limit);
            }
        }
        self.request_token(now)
    }

    fn accept_token(&mut self, chunk: &[u8], mut reader: Reader<'_>, now: u64) -> Result<()> {
        let Phase::AwaitingToken { request_id, nonce, requested_at } = std::mem::replace(&mut self.phase, Phase::Open)
        else {
            return Err(UNEXPECTED);
        };
        let channel_id = reader.u32()?;
        let payload = open_asymmetric(&*self.host, self.security.as_deref(), chunk, reader)?;
        let mut reader = Reader::new(&payload);
        self.check_sequence(reader.u32()?)?;
        if reader.u32()? != request_id {
            return Err(UNEXPECTED);
        }
        let response = Service::OpenSecureChannel.parse_response(reader.rest().to_vec())?;
        let mut body = response.body();
        let _version = body.u32()?;
        if body.u32()? != channel_id || (self.is_open() && channel_id != self.id) {
            return Err(Error::Invalid("belongs to another channel"));
        }
        let id = body.u32()?;
        let _created_at = body.time()?;
        let lifetime = u64::from(match body.u32()? {
            0 => MAX_LIFETIME_MS,
            revised => revised.clamp(MIN_LIFETIME_MS, MAX_LIFETIME_MS),
        });
        let server_nonce = body.bytes()?;
        // Part 4, 5.5.2: renew after 75 % of the lifetime, and accept late messages for another 25 %.
        self.due_at = requested_at + lifetime * 3 / 4;
        let expires_at = now + lifetime + (lifetime / 4).max(self.timeout_ms);
        let mut token = Token { id, sending: None, receiving: None, expires_at };
        if let Some(security) = &self.security {
            // Equal nonces would give both directions the same keys.
            if server_nonce.len() != nonce.len() || server_nonce == nonce {
                return Err(Error::Invalid("has an invalid nonce"));
            }
            token.sending = Some(Keys::derive(&*self.host, security.policy, &nonce, server_nonce));
            token.receiving = Some(Keys::derive(&*self.host, security.policy, server_nonce, &nonce));
        }
        self.id = channel_id;
        self.previous_token = self.token.replace(token);
        Ok(())
    }

    fn open_chunk(&self, chunk: &[u8], mut reader: Reader<'_>, now: u64) -> Result<Vec<u8>> {
        if reader.u32()? != self.id {
            return Err(Error::Invalid("belongs to another channel"));
        }
        let token_id = reader.u32()?;
        let mut tokens = self.token.iter().chain(&self.previous_token);
        let Some(token) = tokens.find(|token| token.id == token_id && now < token.expires_at) else {
            return Err(Error::Invalid("uses keys that are unknown or have expired"));
        };
        open_symmetric(&*self.host, token.receiving.as_ref(), chunk, reader.rest())
    }

    fn check_sequence(&mut self, number: u32) -> Result<()> {
        let Some(last) = self.received_sequence.replace(number) else { return Ok(()) };
        let has_wrapped = last >= u32::MAX - WRAP_MARGIN && number < WRAP_MARGIN;
        if number != last.wrapping_add(1) && !has_wrapped {
            return Err(Error::Invalid("was replayed, or is out of sequence"));
        }
        Ok(())
    }

    fn assemble(&mut self, position: u8, payload: &[u8]) -> Result<Option<ReceivedMessage>> {
        const CONTINUED: u8 = b'C';
        const FINAL: u8 = b'F';
        const ABORTED: u8 = b'A';
        let mut reader = Reader::new(payload);
        self.check_sequence(reader.u32()?)?;
        let request_id = reader.u32()?;
        let mut partial = self.partial.take().unwrap_or(PartialMessage { request_id, body: Vec::new(), chunks: 0 });
        if partial.request_id != request_id {
            return Err(Error::Invalid("interrupts another one"));
        }
        if position == ABORTED {
            let status = Some(reader.status()?).filter(|status| status.is_bad()).ok_or(UNEXPECTED)?;
            return Ok(Some(ReceivedMessage { request_id, body: Err(status) }));
        }
        partial.chunks += 1;
        if partial.chunks > MAX_CHUNKS || partial.body.len() + reader.rest().len() > MAX_MESSAGE_BYTES {
            return Err("a message exceeds 1 MiB or 256 chunks; remove the nodes with very large values".into());
        }
        partial.body.extend_from_slice(reader.rest());
        match position {
            CONTINUED => self.partial = Some(partial),
            FINAL => return Ok(Some(ReceivedMessage { request_id, body: Ok(partial.body) })),
            _ => return Err(UNEXPECTED),
        }
        Ok(None)
    }
}
