//! Reads and decodes text files in the encodings that editors and shells commonly save.

use std::fs::File;
use std::io::{self, Read as _};
use std::path::Path;
use std::string::FromUtf8Error;

use super::file_kind::{ExpectedFile, FileKind};

/// Maximum size of a file that [`read_small_file`] accepts.
pub const MAX_FILE_BYTES: u64 = 1 << 20;

/// Reads a file with settings or certificates. The limit keeps a wrong path from filling the memory.
pub fn read_small_file(path: &Path) -> io::Result<Vec<u8>> {
    read_file(path, MAX_FILE_BYTES)
}

/// Opens a file for reading, and refuses a directory.
pub fn open_file(path: &Path) -> io::Result<File> {
    if path.is_dir() {
        return Err(io::Error::new(io::ErrorKind::IsADirectory, "it is a directory; name a file in it"));
    }
    File::open(path)
}

/// Reads a file of at most `max_bytes`.
pub fn read_file(path: &Path, max_bytes: u64) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    open_file(path)?.take(max_bytes + 1).read_to_end(&mut bytes)?;
    if bytes.len() as u64 > max_bytes {
        let kind = FileKind::of(&bytes).filter(|kind| !ExpectedFile::TEXT.accepts.contains(kind));
        let kind = kind.map(|kind| format!(", and is {}", kind.description())).unwrap_or_default();
        let message = format!("the file is larger than {} MiB{kind}", max_bytes >> 20);
        return Err(io::Error::new(io::ErrorKind::FileTooLarge, message));
    }
    Ok(bytes)
}

/// Like [`read_small_file`], followed by [`decode`].
pub fn read_small_text(path: &Path) -> io::Result<String> {
    read_text(path, MAX_FILE_BYTES, &ExpectedFile::TEXT)
}

/// Like [`read_small_text`], with another limit and for one kind of file.
pub fn read_text(path: &Path, max_bytes: u64, expected: &ExpectedFile) -> io::Result<String> {
    decode_expected(read_file(path, max_bytes)?, expected)
}

/// What [`read_text`] returns for a file with these bytes.
pub fn decode_expected(bytes: Vec<u8>, expected: &ExpectedFile) -> io::Result<String> {
    expected.check(&bytes)?;
    decode(bytes).map_err(|_| io::Error::new(io::ErrorKind::InvalidData, "the file is not UTF-8; save it in UTF-8"))
}

/// Reads a CSV file with [`spreadsheet_text`].
pub fn read_spreadsheet_text(path: &Path, max_bytes: u64) -> io::Result<String> {
    let bytes = read_file(path, max_bytes)?;
    ExpectedFile::CSV.check(&bytes)?;
    spreadsheet_text(bytes)
}

/// Decodes a text of any format, which may be in Windows-1252, as Excel saves CSV files. Lines end in `\n`.
pub fn spreadsheet_text(bytes: Vec<u8>) -> io::Result<String> {
    ExpectedFile { advice: "save it as CSV", ..ExpectedFile::TEXT }.check(&bytes)?;
    let text = decode_spreadsheet(bytes);
    if text.contains('\0') {
        return Err(io::Error::new(io::ErrorKind::InvalidData, "the file is not text; save it as CSV in UTF-8"));
    }
    Ok(text.replace("\r\n", "\n"))
}

/// Like [`decode`], but reads other bytes as Windows-1252.
#[must_use]
pub fn decode_spreadsheet(bytes: Vec<u8>) -> String {
    decode(bytes).unwrap_or_else(|error| decode_windows_1252(error.as_bytes()))
}

fn decode_windows_1252(bytes: &[u8]) -> String {
    /// The characters from 0x80 to 0x9f. All others have the same number in Unicode.
    const SPECIAL: &str = "€\u{81}‚ƒ„…†‡ˆ‰Š‹Œ\u{8d}Ž\u{8f}\u{90}‘’“”•–—˜™š›œ\u{9d}žŸ";
    let special = |byte: u8| SPECIAL.chars().nth(byte.checked_sub(0x80)?.into());
    bytes.iter().map(|&byte| special(byte).unwrap_or(byte.into())).collect()
}

/// Decodes a file as UTF-8, or as UTF-16 if it starts with a UTF-16 byte order mark. The mark is removed.
///
/// # Errors
/// If the bytes are in another encoding.
pub fn decode(bytes: Vec<u8>) -> Result<String, FromUtf8Error> {
    let decode_utf16 = |from_bytes: fn([u8; 2]) -> u16| {
        let units: Vec<u16> =
            bytes[2..].chunks(2).map(|pair| from_bytes([pair[0], *pair.get(1).unwrap_or(&0)])).collect();
        String::from_utf16_lossy(&units)
    };
    match bytes.as_slice() {
        [0xff, 0xfe, ..] => Ok(decode_utf16(u16::from_le_bytes)),
        [0xfe, 0xff, ..] => Ok(decode_utf16(u16::from_be_bytes)),
        _ => {
            let mut text = String::from_utf8(bytes)?;
            if text.starts_with(BYTE_ORDER_MARK) {
                text.drain(..BYTE_ORDER_MARK.len());
            }
            Ok(text)
        }
    }
}

/// The byte order mark, U+FEFF.
pub const BYTE_ORDER_MARK: &str = "\u{feff}";

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;

    #[test]
    fn byte_order_mark_selects_the_encoding() {
        let little: Vec<u8> = "\u{feff}aä\n".encode_utf16().flat_map(u16::to_le_bytes).collect();
        let big: Vec<u8> = "\u{feff}aä\n".encode_utf16().flat_map(u16::to_be_bytes).collect();
        for bytes in ["aä\n".as_bytes().to_vec(), "\u{feff}aä\n".as_bytes().to_vec(), little, big] {
            assert_eq!(decode(bytes).unwrap(), "aä\n");
        }
        assert_eq!(decode(Vec::new()).unwrap(), "");
        assert!(decode(b"a\xe4".to_vec()).is_err(), "a legacy code page");
    }

    #[test]
    fn spreadsheets_may_be_in_windows_1252_but_not_binary() {
        let file = tempfile::NamedTempFile::new().unwrap();
        for bytes in [b"\xb0C;\x80;\x9f\r\n", "°C;€;Ÿ\n".as_bytes()] {
            std::fs::write(&file, bytes).unwrap();
            assert_eq!(read_spreadsheet_text(file.path(), MAX_FILE_BYTES).unwrap(), "°C;€;Ÿ\n");
        }
        std::fs::write(&file, b"\x03\x04\x14\0").unwrap();
        assert!(read_spreadsheet_text(file.path(), MAX_FILE_BYTES).unwrap_err().to_string().contains("as CSV"));
    }
}
