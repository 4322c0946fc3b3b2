//! The server's side of a WebSocket (RFC 6455) as one byte stream.
//!
//! Tungstenite buffers each frame until it is complete, and keeps that buffer. This stream passes payload bytes on as
//! they arrive, so the limits and the memory budget for MQTT packets apply as they do over TCP.

use std::io::{self, Cursor};
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio_tungstenite::tungstenite::protocol::frame::FrameHeader;
use tokio_tungstenite::tungstenite::protocol::frame::coding::{Control, Data, OpCode};

/// Kept small, so that a slow reader still shows progress.
const MAX_OUTGOING_FRAME_BYTES: usize = 16 << 10;
/// The capacity that an empty write buffer keeps.
const IDLE_WRITE_BUFFER_BYTES: usize = 1 << 10;
const MAX_CONTROL_PAYLOAD_BYTES: u64 = 125;

/// Reads and writes the bytes in the binary messages of a WebSocket.
pub(super) struct FrameStream<S> {
    socket: S,
    decoder: FrameDecoder,
    /// An error that is reported once the bytes before it have been read.
    read_error: Option<io::Error>,
    /// Encoded frames. The first `sent_bytes` of them have been written already.
    outgoing: Vec<u8>,
    sent_bytes: usize,
    has_queued_close: bool,
}

/// Removes the framing from a client's bytes.
#[derive(Default)]
struct FrameDecoder {
    max_message_bytes: u64,
    /// The part of the next frame's header that has arrived.
    header: Vec<u8>,
    frame: Option<IncomingFrame>,
    /// The length so far of a message whose final frame has not started.
    message_bytes: Option<u64>,
    control_payload: Vec<u8>,
    /// The payload of the latest ping that has no pong yet. Earlier pings need none.
    unanswered_ping: Option<Vec<u8>>,
    /// The status code of the client's close frame, which can be empty.
    close_code: Option<Vec<u8>>,
}

/// A frame whose payload is arriving.
struct IncomingFrame {
    opcode: OpCode,
    /// Rotated so that it starts at the next byte.
    mask: [u8; 4],
    remaining_bytes: usize,
}

fn invalid(text: impl Into<String>) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, text.into())
}

impl FrameDecoder {
    /// Moves the payload bytes of data frames to the start of `bytes`. Returns their number, and the error that stopped
    /// the decoding, if any.
    fn decode(&mut self, bytes: &mut [u8]) -> (usize, Option<io::Error>) {
        let mut position = 0;
        let mut decoded = 0;
        while position < bytes.len() && self.close_code.is_none() {
            if let Some(frame) = &mut self.frame {
                let length = frame.remaining_bytes.min(bytes.len() - position);
                let part = position..position + length;
                unmask(&mut bytes[part.clone()], &mut frame.mask);
                if matches!(frame.opcode, OpCode::Data(_)) {
                    bytes.copy_within(part, decoded);
                    decoded += length;
                } else {
                    self.control_payload.extend_from_slice(&bytes[part]);
                }
                frame.remaining_bytes -= length;
                position += length;
            } else {
                self.header.push(bytes[position]);
                position += 1;
                if let Err(error) = self.start_frame() {
                    return (decoded, Some(error));
                }
            }
            if let Some(frame) = self.frame.take_if(|frame| frame.remaining_bytes == 0) {
                self.finish_frame(frame.opcode);
            }
        }
        (decoded, None)
    }

    /// Starts the next frame if its header is complete.
    fn start_frame(&mut self) -> io::Result<()> {
        let parsed = FrameHeader::parse(&mut Cursor::new(&self.header)).map_err(|error| invalid(error.to_string()))?;
        let Some((header, length)) = parsed else { return Ok(()) };
        self.header.clear();
        let mask = header.mask.ok_or_else(|| invalid("a WebSocket frame is not masked"))?;
        if header.rsv1 || header.rsv2 || header.rsv3 {
            return Err(invalid("a WebSocket frame has a reserved bit set"));
        }
        match (header.opcode, self.message_bytes) {
            (OpCode::Control(_), _) if header.is_final && length <= MAX_CONTROL_PAYLOAD_BYTES => {}
            (OpCode::Data(Data::Text), _) => return Err(invalid("MQTT must be sent in binary messages")),
            (OpCode::Data(Data::Binary), None) | (OpCode::Data(Data::Continue), Some(_)) => {
                self.count_data_frame(length, header.is_final)?;
            }
            _ => return Err(invalid("a WebSocket frame is invalid or out of order")),
        }
        self.frame = Some(IncomingFrame { opcode: header.opcode, mask, remaining_bytes: length as usize });
        Ok(())
    }

    fn count_data_frame(&mut self, length: u64, is_final: bool) -> io::Result<()> {
        let earlier_bytes = self.message_bytes.unwrap_or_default();
        let limit = self.max_message_bytes - earlier_bytes;
        if length > limit {
            return Err(invalid(format!("a WebSocket frame has {length} bytes, at most {limit} are allowed here")));
        }
        self.message_bytes = (!is_final).then_some(earlier_bytes + length);
        Ok(())
    }

    fn finish_frame(&mut self, opcode: OpCode) {
        let payload = std::mem::take(&mut self.control_payload);
        match opcode {
            OpCode::Control(Control::Ping) => self.unanswered_ping = Some(payload),
            OpCode::Control(Control::Close) => self.close_code = Some(payload.get(..2).unwrap_or_default().to_vec()),
            _ => {}
        }
    }
}

/// Unmasks a part of a payload, and advances `mask` past it.
fn unmask(bytes: &mut [u8], mask: &mut [u8; 4]) {
    let (words, rest) = bytes.as_chunks_mut::<4>();
    for word in words {
        *word = (u32::from_ne_bytes(*word) ^ u32::from_ne_bytes(*mask)).to_ne_bytes();
    }
    for (byte, key) in rest.iter_mut().zip(*mask) {
        *byte ^= key;
    }
    mask.rotate_left(rest.len());
}

impl<S: AsyncWrite + Unpin> FrameStream<S> {
    /// Wraps an upgraded connection.
    pub(super) fn new(socket: S, max_message_bytes: usize) -> Self {
        let decoder = FrameDecoder { max_message_bytes: max_message_bytes as u64, ..FrameDecoder::default() };
        Self { socket, decoder, read_error: None, outgoing: Vec::new(), sent_bytes: 0, has_queued_close: false }
    }

    fn queue_frame(&mut self, opcode: OpCode, payload: &[u8]) -> io::Result<()> {
        let header = FrameHeader { opcode, ..FrameHeader::default() };
        header.format(payload.len() as u64, &mut self.outgoing).map_err(io::Error::other)?;
        self.outgoing.extend_from_slice(payload);
        Ok(())
    }

    /// Writes the queued frames, and then the pong if one is due.
    fn poll_send(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        loop {
            while self.sent_bytes < self.outgoing.len() {
                let unsent = &self.outgoing[self.sent_bytes..];
                match ready!(Pin::new(&mut self.socket).poll_write(context, unsent))? {
                    0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                    written => self.sent_bytes += written,
                }
            }
            self.outgoing.clear();
            self.sent_bytes = 0;
            match self.decoder.unanswered_ping.take() {
                Some(payload) if !self.has_queued_close => {
                    self.queue_frame(OpCode::Control(Control::Pong), &payload)?;
                }
                _ => return Poll::Ready(Ok(())),
            }
        }
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncRead for FrameStream<S> {
    fn poll_read(self: Pin<&mut Self>, context: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        let start = buffer.filled().len();
        loop {
            if let Some(error) = this.read_error.take() {
                return Poll::Ready(Err(error));
            }
            if this.decoder.close_code.is_some() {
                return Poll::Ready(Ok(()));
            }
            if this.decoder.unanswered_ping.is_some() || !this.outgoing.is_empty() {
                // Reading goes on if the socket is full. A broken socket also fails the read.
                let _ = Pin::new(&mut *this).poll_flush(context);
            }
            ready!(Pin::new(&mut this.socket).poll_read(context, buffer))?;
            if buffer.filled().len() == start {
                return Poll::Ready(Ok(()));
            }
            let (decoded, error) = this.decoder.decode(&mut buffer.filled_mut()[start..]);
            this.read_error = error;
            buffer.set_filled(start + decoded);
            if decoded > 0 {
                return Poll::Ready(Ok(()));
            }
        }
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for FrameStream<S> {
    fn poll_write(self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let this = self.get_mut();
        ready!(this.poll_send(context))?;
        let payload = &bytes[..bytes.len().min(MAX_OUTGOING_FRAME_BYTES)];
        this.queue_frame(OpCode::Data(Data::Binary), payload)?;
        Poll::Ready(Ok(payload.len()))
    }

    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        ready!(this.poll_send(context))?;
        this.outgoing.shrink_to(IDLE_WRITE_BUFFER_BYTES);
        Pin::new(&mut this.socket).poll_flush(context)
    }

    /// Sends a close frame, which repeats the status code of the client's.
    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        if !this.has_queued_close {
            this.has_queued_close = true;
            let code = this.decoder.close_code.clone().unwrap_or_default();
            this.queue_frame(OpCode::Control(Control::Close), &code)?;
        }
        Pin::new(this).poll_flush(context)
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    const BINARY: OpCode = OpCode::Data(Data::Binary);
    const CONTINUE: OpCode = OpCode::Data(Data::Continue);
    const PING: OpCode = OpCode::Control(Control::Ping);

    fn frame(opcode: OpCode, is_final: bool, payload: &[u8]) -> Vec<u8> {
        let mask = [1, 20, 130, 255];
        let header = FrameHeader { opcode, is_final, mask: Some(mask), ..FrameHeader::default() };
        let mut bytes = Vec::new();
        header.format(payload.len() as u64, &mut bytes).unwrap();
        bytes.extend(payload.iter().zip(mask.iter().cycle()).map(|(byte, key)| byte ^ key));
        bytes
    }

    fn decoder(max_message_bytes: u64) -> FrameDecoder {
        FrameDecoder { max_message_bytes, ..FrameDecoder::default() }
    }

    proptest! {
        #[test]
        fn payload_does_not_depend_on_frames_and_reads(parts in vec(vec(any::<u8>(), 0..300), 1..6), read in 1..400_usize) {
            let mut stream = Vec::new();
            for (index, part) in parts.iter().enumerate() {
                stream.extend(frame(if index == 0 { BINARY } else { CONTINUE }, index + 1 == parts.len(), part));
                stream.extend(frame(PING, true, &[index as u8; 5]));
            }
            let mut decoder = decoder(1_800);
            let mut received = Vec::new();
            for chunk in stream.chunks_mut(read) {
                let (decoded, error) = decoder.decode(chunk);
                prop_assert!(error.is_none());
                received.extend_from_slice(&chunk[..decoded]);
            }
            prop_assert_eq!(received, parts.concat());
            prop_assert_eq!(decoder.unanswered_ping, Some(vec![parts.len() as u8 - 1; 5]));
        }
    }

    #[test]
    fn invalid_frames_are_refused_after_the_bytes_before_them() {
        let unfinished = frame(BINARY, false, &[0; 8]);
        for (frames, decoded, reason) in [
            (vec![frame(BINARY, true, &[0; 21])], 0, "at most 20 are allowed"),
            (vec![unfinished.clone(), frame(CONTINUE, true, &[0; 13])], 8, "at most 12 are allowed"),
            (vec![unfinished.clone(), unfinished], 8, "out of order"),
            (vec![frame(CONTINUE, true, b"x")], 0, "out of order"),
            (vec![frame(PING, true, &[0; 126])], 0, "is invalid"),
            (vec![frame(OpCode::Data(Data::Text), true, b"x")], 0, "binary messages"),
            (vec![vec![0x82, 1, b'x']], 0, "not masked"),
            (vec![vec![0xC2, 0x80, 0, 0, 0, 0]], 0, "reserved bit"),
        ] {
            let (length, error) = decoder(20).decode(&mut frames.concat());
            let error = error.unwrap().to_string();
            assert!(length == decoded && error.contains(reason), "{length}, {error}");
        }
    }
}
