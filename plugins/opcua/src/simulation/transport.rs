//! The server's end of a secure channel.

use super::host::{CLIENT_CERTIFICATE, FakeHost, SERVER_CERTIFICATE, certificate};
use crate::binary::{Reader, Result, Writer};
use crate::connection::policy::{NONCE_BYTES, Policy, URI_PREFIX};
use crate::connection::security::{
    Keys, Security, open_asymmetric, open_symmetric, plain_chunk, seal_asymmetric, seal_symmetric, start_chunk,
};
use crate::host::Host as _;

const CHANNEL_ID: u32 = 7;
const BUFFER_BYTES: usize = 8192;

pub(crate) struct Transport {
    pub(super) host: FakeHost,
    pub(crate) security: Option<Security>,
    /// The keys for sending and for receiving, by token id.
    tokens: Vec<[Option<Keys>; 2]>,
    /// The token that the client has used last.
    pub(crate) token_id: usize,
    pub(crate) sequence: u32,
    partial: Vec<u8>,
    pub(super) incoming: Vec<u8>,
    pub(crate) outgoing: Vec<u8>,
}

impl Transport {
    pub(super) fn new() -> Self {
        Self {
            host: FakeHost::new(SERVER_CERTIFICATE),
            security: None,
            tokens: Vec::new(),
            token_id: 0,
            // It wraps around during each session's start.
            sequence: u32::MAX - 4,
            partial: Vec::new(),
            incoming: Vec::new(),
            outgoing: Vec::new(),
        }
    }

    /// Returns its id and its body.
    pub(super) fn next_request(&mut self) -> Result<Option<(u32, Vec<u8>)>> {
        while let Some(size) = self.incoming.get(4..8) {
            let size = Reader::new(size).u32()? as usize;
            assert!(size <= BUFFER_BYTES, "the chunk has {size} bytes");
            if self.incoming.len() < size {
                break;
            }
            let chunk: Vec<_> = self.incoming.drain(..size).collect();
            if chunk.starts_with(b"HELF") {
                let mut limits = Writer::default();
                limits.u32(0).length(BUFFER_BYTES).length(BUFFER_BYTES).u32(0).u32(0);
                self.outgoing.extend(plain_chunk(start_chunk(b"ACKF"), &limits.0));
                continue;
            }
            let payload = self.open(&chunk)?;
            self.partial.extend(&payload[8..]);
            if chunk[3] == b'F' {
                return Ok(Some((Reader::new(&payload[4..]).u32()?, std::mem::take(&mut self.partial))));
            }
        }
        Ok(None)
    }

    fn open(&mut self, chunk: &[u8]) -> Result<Vec<u8>> {
        let mut reader = Reader::new(&chunk[12..]);
        if chunk.starts_with(b"OPN") {
            let policy = Policy::find(&reader.text()?[URI_PREFIX.len()..]);
            let [own, peer] = [SERVER_CERTIFICATE, CLIENT_CERTIFICATE].map(certificate);
            self.security = policy.map(|policy| Security { policy, own, peer });
            return open_asymmetric(&self.host, self.security.as_ref(), chunk, Reader::new(&chunk[12..]));
        }
        let token_id = reader.u32()? as usize;
        let [_, keys] = self.tokens.get(token_id).ok_or("unknown token")?;
        self.token_id = token_id;
        open_symmetric(&self.host, keys.as_ref(), chunk, reader.rest())
    }

    pub(super) fn issue_token(
        &mut self,
        request: &mut Reader<'_>,
        response: &mut Writer,
        lifetime_ms: u32,
    ) -> Result<()> {
        request.take(12)?;
        let client_nonce = request.bytes()?;
        let nonce = &self.host.random_bytes(NONCE_BYTES)[..];
        response.u32(0).u32(CHANNEL_ID).length(self.tokens.len()).time(0).u32(lifetime_ms).bytes(nonce);
        let derive =
            |(sender, receiver)| Some(Keys::derive(&self.host, self.security.as_ref()?.policy, sender, receiver));
        let keys = [(nonce, client_nonce), (client_nonce, nonce)].map(derive);
        self.tokens.push(keys);
        Ok(())
    }

    pub(super) fn send_message(&mut self, request_id: u32, message: &[u8]) {
        let mut parts = message.chunks(BUFFER_BYTES - 100).peekable();
        while let Some(part) = parts.next() {
            self.send_chunk(if parts.peek().is_some() { b"MSGC" } else { b"MSGF" }, request_id, part);
        }
    }

    pub(crate) fn send_chunk(&mut self, kind: &[u8; 4], request_id: u32, body: &[u8]) {
        self.sequence = self.sequence.checked_add(1).unwrap_or(1);
        let mut payload = Writer::default();
        payload.u32(self.sequence).u32(request_id).raw(body);
        let mut header = start_chunk(kind);
        header.u32(CHANNEL_ID);
        let chunk = if kind == b"OPNF" {
            seal_asymmetric(&self.host, self.security.as_ref(), header, &payload.0)
        } else {
            header.length(self.token_id);
            seal_symmetric(&self.host, self.tokens[self.token_id][0].as_ref(), header, &payload.0)
        };
        self.outgoing.extend(chunk.expect("invariant: padding gives whole blocks"));
    }
}
