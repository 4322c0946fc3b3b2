//! Reads the retained messages from `mosquitto.db`, in format 5 (Mosquitto 1.6) or 6 (up to 2.1).
//!
//! After its header, the file is a series of chunks, each with a type and a length. Message chunks hold both retained
//! and queued messages, and later chunks list the ids of the retained ones. The queues can be larger than the memory,
//! so one pass collects the ids, and a second one reads only their messages.
//!
//! Lengths are big-endian. Ids and times have the byte order of the machine, which is taken to be little-endian.

use std::collections::HashSet;
use std::io;
use std::io::{BufReader, ErrorKind, Read, Seek, Take};
use std::path::Path;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use tidegate_api::import::document::ImportedMessage;
use tidegate_base::clock::Clock;

use super::source::{Findings, describe_failure, open};

const MAGIC: [u8; 15] = *b"\x00\xb5\x00mosquitto db";
const CONFIG_CHUNK: u32 = 1;
const MESSAGE_CHUNK: u32 = 2;
const QUEUED_CHUNK: u32 = 3;
const RETAINED_CHUNK: u32 = 4;
const SESSION_CHUNK: u32 = 6;
/// Four times the default of `mqtt.retained_bytes`.
const MAX_RETAINED_BYTES: u64 = 128 << 20;

#[derive(Default)]
struct SavedState {
    /// The ids of the retained messages that have not been read yet.
    unread_ids: HashSet<[u8; 8]>,
    messages: Vec<ImportedMessage>,
    sessions: u64,
    queued: u64,
    was_running: bool,
}

/// Returns the messages that have not expired. A damaged file gives those that are still readable.
pub(super) fn read_retained(path: &Path, findings: &mut Findings) -> Vec<ImportedMessage> {
    const ORIGIN: &str = "retained messages";
    const ADVICE: &str = "Mosquitto saves them when it stops";
    let mut state = SavedState::default();
    let now_seconds = Clock::system().now_ms() / 1_000;
    match open(path).and_then(|file| state.read(&mut BufReader::new(file), now_seconds, MAX_RETAINED_BYTES)) {
        Ok(()) => {}
        Err(error) if error.kind() == ErrorKind::NotFound => {
            findings.note(ORIGIN, format!("{}; {ADVICE}", describe_failure(path, &error)));
        }
        Err(error) if error.kind() == ErrorKind::UnexpectedEof => {
            findings.problem(ORIGIN, format!("{} is cut off or damaged, so some may be missing", path.display()));
        }
        Err(error) => findings.problem(ORIGIN, describe_failure(path, &error)),
    }
    let SavedState { messages, sessions, queued, was_running, .. } = state;
    if was_running {
        findings.note(ORIGIN, format!("the file is from a running broker, and may lack the newest ones; {ADVICE}"));
    }
    if sessions > 0 {
        let text = format!("skipped {sessions} with {queued} queued messages; their clients must subscribe again");
        findings.note("persistent sessions", text);
    }
    messages
}

impl SavedState {
    fn read(&mut self, file: &mut (impl Read + Seek), now_seconds: i64, max_bytes: u64) -> io::Result<()> {
        let first_pass = for_each_chunk(file, |kind, chunk| self.index_chunk(kind, chunk));
        let mut bytes = 0;
        for_each_chunk(file, |kind, chunk| {
            if kind != MESSAGE_CHUNK {
                return Ok(());
            }
            let is_retained = self.unread_ids.remove(&read_array::<8>(chunk)?);
            if !is_retained {
                return Ok(());
            }
            bytes += chunk.limit();
            if bytes > max_bytes {
                return Err(io::Error::other(format!("only the first {} MiB can be imported", max_bytes >> 20)));
            }
            self.messages.extend(read_message(chunk, now_seconds)?);
            Ok(())
        })?;
        if !self.unread_ids.is_empty() {
            return Err(ErrorKind::UnexpectedEof.into());
        }
        first_pass
    }

    fn index_chunk(&mut self, kind: u32, chunk: &mut impl Read) -> io::Result<()> {
        match kind {
            CONFIG_CHUNK => {
                let _last_id: [u8; 8] = read_array(chunk)?;
                let [is_shutdown] = read_array(chunk)?;
                self.was_running = is_shutdown == 0;
            }
            RETAINED_CHUNK => {
                self.unread_ids.insert(read_array(chunk)?);
            }
            QUEUED_CHUNK => self.queued += 1,
            SESSION_CHUNK => self.sessions += 1,
            _ => {}
        }
        Ok(())
    }
}

fn for_each_chunk<F: Read + Seek>(
    file: &mut F,
    mut visit: impl FnMut(u32, &mut Take<&mut F>) -> io::Result<()>,
) -> io::Result<()> {
    const CHUNK_HEADER_BYTES: u64 = 8;
    let end = file.seek(io::SeekFrom::End(0))?;
    file.rewind()?;
    check_header(file)?;
    let mut position = file.stream_position()?;
    while position < end {
        let kind = u32::from_be_bytes(read_array(file)?);
        let length = u64::from(u32::from_be_bytes(read_array(file)?));
        position += CHUNK_HEADER_BYTES + length;
        // A power cut can leave zeros in a file.
        if position > end || kind == 0 {
            return Err(ErrorKind::UnexpectedEof.into());
        }
        let mut chunk = file.by_ref().take(length);
        visit(kind, &mut chunk)?;
        let unread = chunk.limit();
        file.seek_relative(unread.cast_signed())?;
    }
    Ok(())
}

fn check_header(file: &mut impl Read) -> io::Result<()> {
    if read_array::<15>(file)? != MAGIC {
        return Err(io::Error::other("it is not a persistence file of Mosquitto"));
    }
    let _unused_checksum: [u8; 4] = read_array(file)?;
    match u32::from_be_bytes(read_array(file)?) {
        5 | 6 => Ok(()),
        format => Err(io::Error::other(format!("it has format {format}, but Mosquitto 1.6 to 2.1 write 5 or 6"))),
    }
}

/// Reads a message chunk after its id. Returns `None` if the message has expired.
fn read_message(chunk: &mut impl Read, now_seconds: i64) -> io::Result<Option<ImportedMessage>> {
    let expires_at = i64::from_le_bytes(read_array(chunk)?);
    let payload_length = u32::from_be_bytes(read_array(chunk)?);
    let _packet_id: [u8; 2] = read_array(chunk)?;
    let client_id_length = u16::from_be_bytes(read_array(chunk)?);
    let user_length = u16::from_be_bytes(read_array(chunk)?);
    let topic_length = u16::from_be_bytes(read_array(chunk)?);
    let _listener_port: [u8; 2] = read_array(chunk)?;
    let [qos, _retain_flag] = read_array(chunk)?;
    let _publisher = read_bytes(chunk, u64::from(client_id_length) + u64::from(user_length))?;
    let topic = read_bytes(chunk, topic_length.into())?;
    let payload = read_bytes(chunk, payload_length.into())?;
    let mut properties = Vec::new();
    chunk.read_to_end(&mut properties)?;

    let expiry_seconds = match expires_at {
        ..=0 => None,
        _ if expires_at <= now_seconds => return Ok(None),
        _ => Some(u32::try_from(expires_at - now_seconds).unwrap_or(u32::MAX)),
    };
    Ok(Some(ImportedMessage {
        topic: String::from_utf8(topic).map_err(|_| io::Error::other("it is damaged: a topic is not UTF-8"))?,
        payload_base64: STANDARD.encode(payload),
        qos,
        expiry_seconds,
        properties_base64: (!properties.is_empty()).then(|| STANDARD.encode(properties)),
    }))
}

fn read_array<const N: usize>(reader: &mut impl Read) -> io::Result<[u8; N]> {
    let mut bytes = [0; N];
    reader.read_exact(&mut bytes)?;
    Ok(bytes)
}

/// Allocates only what is there, because the length may be damaged.
fn read_bytes(reader: &mut impl Read, length: u64) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    reader.take(length).read_to_end(&mut bytes)?;
    if bytes.len() as u64 == length { Ok(bytes) } else { Err(ErrorKind::UnexpectedEof.into()) }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;

    const NOW: i64 = 1_000;

    fn chunk(kind: u32, body: &[u8]) -> Vec<u8> {
        [&kind.to_be_bytes()[..], &u32::try_from(body.len()).unwrap().to_be_bytes(), body].concat()
    }

    /// Four messages on the topics `1` to `4`. The second is only queued, and the third has expired.
    fn sample(format: u8) -> Vec<u8> {
        let mut file = [&MAGIC[..], &[0, 0, 0, 0, 0, 0, 0, format]].concat();
        for (id, expires_at) in [(1_u64, 0), (2, 0), (3, NOW), (4, NOW + 60)] {
            let lengths_and_flags = [0, 0, 0, 2, 0, 0, 0, 1, 0, 1, 0, 1, 0, 0, 1, 1];
            let texts = format!("cu{id}on");
            let body = [&id.to_le_bytes()[..], &expires_at.to_le_bytes(), &lengths_and_flags, texts.as_bytes()];
            file.extend(chunk(MESSAGE_CHUNK, &body.concat()));
        }
        file.extend([1_u64, 3, 4].iter().flat_map(|id| chunk(RETAINED_CHUNK, &id.to_le_bytes())));
        file
    }

    fn read(file: &[u8], max_bytes: u64) -> (Vec<String>, io::Result<()>) {
        let mut state = SavedState::default();
        let result = state.read(&mut io::Cursor::new(file), NOW, max_bytes);
        let describe = |message: &ImportedMessage| format!("{} {:?}", message.topic, message.expiry_seconds);
        (state.messages.iter().map(describe).collect(), result)
    }

    #[test]
    fn only_retained_messages_that_have_not_expired_are_read() {
        for format in [5, 6] {
            let (messages, result) = read(&sample(format), MAX_RETAINED_BYTES);
            result.unwrap();
            assert_eq!(messages, ["1 None", "4 Some(60)"]);
        }
        assert!(read(&sample(4), MAX_RETAINED_BYTES).1.unwrap_err().to_string().contains("format 4"));
    }

    #[test]
    fn damaged_or_oversized_file_gives_what_is_readable() {
        let file = sample(6);
        let (messages, result) = read(&file[..file.len() - 1], MAX_RETAINED_BYTES);
        assert_eq!(messages, ["1 None"]);
        assert_eq!(result.unwrap_err().kind(), ErrorKind::UnexpectedEof);

        let (messages, result) = read(&file, 40);
        assert_eq!(messages, ["1 None"]);
        assert!(result.unwrap_err().to_string().starts_with("only the first"));

        for position in 0..file.len() {
            let mut damaged = file.clone();
            damaged[position] ^= 0xff;
            let (messages, _) = read(&damaged, MAX_RETAINED_BYTES);
            assert!(!messages.iter().any(|message| message.starts_with('2')), "byte {position}");
        }
    }
}
