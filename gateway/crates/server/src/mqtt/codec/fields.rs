//! MQTT's data types: integers, strings and binary data.

use super::reason::Reason;

const MAX_VARIABLE_INTEGER_BYTES: usize = 4;

/// Returns the variable byte integer at the start of `bytes` and its length, or `None` if it is incomplete.
fn parse_variable_integer(bytes: &[u8]) -> Result<Option<(usize, usize)>, Reason> {
    let mut value = 0;
    for (index, byte) in bytes.iter().take(MAX_VARIABLE_INTEGER_BYTES).enumerate() {
        value |= usize::from(byte & 0x7F) << (7 * index);
        if byte & 0x80 == 0 {
            return Ok(Some((value, index + 1)));
        }
    }
    if bytes.len() < MAX_VARIABLE_INTEGER_BYTES {
        return Ok(None);
    }
    Err(Reason::malformed("a variable byte integer has more than four bytes"))
}

/// Returns the length of the fixed header at the start of `buffer` and the packet's remaining length, or `None` if the
/// header is incomplete.
pub(super) fn fixed_header(buffer: &[u8]) -> Result<Option<(usize, usize)>, Reason> {
    let length = parse_variable_integer(buffer.get(1..).unwrap_or_default())?;
    Ok(length.map(|(length, length_bytes)| (1 + length_bytes, length)))
}

/// Reads the fields of one packet. Errors name the packet and the field.
pub(super) struct FieldReader<'a> {
    pub(super) packet: &'static str,
    pub(super) unread: &'a [u8],
}

impl<'a> FieldReader<'a> {
    pub(super) fn take(&mut self, length: usize, field: &str) -> Result<&'a [u8], Reason> {
        self.unread.split_off(..length).ok_or_else(|| self.too_short(field))
    }

    fn array<const N: usize>(&mut self, field: &str) -> Result<[u8; N], Reason> {
        let (array, rest) = self.unread.split_first_chunk().ok_or_else(|| self.too_short(field))?;
        self.unread = rest;
        Ok(*array)
    }

    pub(super) fn u8(&mut self, field: &str) -> Result<u8, Reason> {
        self.array(field).map(u8::from_be_bytes)
    }

    pub(super) fn u16(&mut self, field: &str) -> Result<u16, Reason> {
        self.array(field).map(u16::from_be_bytes)
    }

    pub(super) fn u32(&mut self, field: &str) -> Result<u32, Reason> {
        self.array(field).map(u32::from_be_bytes)
    }

    pub(super) fn variable_integer(&mut self, field: &str) -> Result<usize, Reason> {
        let (value, length) = parse_variable_integer(self.unread)?.ok_or_else(|| self.too_short(field))?;
        if length != variable_integer_len(value) {
            return Err(Reason::malformed(format_args!("the {field} is not in its shortest encoding")));
        }
        self.unread = &self.unread[length..];
        Ok(value)
    }

    pub(super) fn packet_id(&mut self) -> Result<u16, Reason> {
        match self.u16("packet id")? {
            0 => Err(Reason::protocol_error(format_args!("the {} has the packet id 0", self.packet))),
            id => Ok(id),
        }
    }

    pub(super) fn bytes(&mut self, field: &str) -> Result<&'a [u8], Reason> {
        let length = self.u16(field)?;
        self.take(length.into(), field)
    }

    pub(super) fn text(&mut self, field: &str) -> Result<&'a str, Reason> {
        match str::from_utf8(self.bytes(field)?) {
            Ok(text) if text.contains('\0') => {
                Err(Reason::malformed(format_args!("the {field} contains a NUL character")))
            }
            Ok(text) => Ok(text),
            Err(_) => Err(Reason::malformed(format_args!("the {field} is not UTF-8"))),
        }
    }

    /// Fails unless the whole packet has been read.
    pub(super) fn finish(&self) -> Result<(), Reason> {
        match self.unread.len() {
            0 => Ok(()),
            extra => Err(Reason::malformed(format_args!("the {} has {extra} bytes after its last field", self.packet))),
        }
    }

    fn too_short(&self, field: &str) -> Reason {
        Reason::malformed(format_args!("the {} is too short for the {field}", self.packet))
    }
}

/// Clients may disconnect when a string contains such a character (MQTT 5, section 1.5.4), and Mosquitto's clients do.
/// A retained message with one would disconnect them at every subscription.
pub(in super::super) fn is_forbidden_char(char: char) -> bool {
    char.is_control() || matches!(char, '\u{fdd0}'..='\u{fdef}') || u32::from(char) & 0xfffe == 0xfffe
}

pub(super) fn variable_integer_len(value: usize) -> usize {
    1 + value.max(1).ilog2() as usize / 7
}

pub(super) fn put_variable_integer(out: &mut Vec<u8>, mut value: usize) {
    while value >= 0x80 {
        out.push(value as u8 | 0x80);
        value >>= 7;
    }
    out.push(value as u8);
}

/// Writes a string, which must be shorter than 64 KiB.
pub(super) fn put_text(out: &mut Vec<u8>, text: &str) {
    out.extend_from_slice(&u16::try_from(text.len()).unwrap_or_default().to_be_bytes());
    out.extend_from_slice(text.as_bytes());
}
