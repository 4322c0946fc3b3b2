//! Reads a streamed response line by line.

use bytes::Bytes;
use hyper::body::Incoming;

use super::{Error, next_chunk};

pub(crate) struct ResponseLines {
    body: Incoming,
    unread: Bytes,
}

impl ResponseLines {
    pub(crate) fn new(body: Incoming) -> Self {
        Self { body, unread: Bytes::new() }
    }

    /// Returns the next line with its line break, or the start of a line once that exceeds `max_bytes`. An unfinished
    /// last line is dropped.
    pub(crate) async fn next_line(&mut self, max_bytes: usize) -> Result<Option<Vec<u8>>, Error> {
        let mut line = Vec::new();
        loop {
            let end = memchr::memchr(b'\n', &self.unread).map_or(self.unread.len(), |index| index + 1);
            line.extend_from_slice(&self.unread.split_to(end));
            if line.ends_with(b"\n") || line.len() > max_bytes {
                return Ok(Some(line));
            }
            let Some(chunk) = next_chunk(&mut self.body).await? else { return Ok(None) };
            self.unread = chunk;
        }
    }
}
