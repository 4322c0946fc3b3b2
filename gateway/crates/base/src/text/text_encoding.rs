//! Reads and decodes text files in the encodings that editors and shells commonly save.

use std::borrow::Cow;
use std::fs::File;
use std::io::{self, Read as _};
use std::path::Path;
use std::str::FromStr;
use std::string::FromUtf8Error;

use encoding_rs::{Encoding, UTF_8, UTF_16BE, UTF_16LE};

use super::file_kind::{ExpectedFile, FileKind, has_utf16_mark};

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

/// The encoding that a user has named for a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TextEncoding(&'static Encoding);

impl TextEncoding {
    /// The standard name, such as `windows-1252` for `cp1252`.
    #[must_use]
    pub fn name(self) -> &'static str {
        self.0.name()
    }
}

impl FromStr for TextEncoding {
    type Err = &'static str;

    /// Accepts the labels of the WHATWG Encoding Standard, as browsers do.
    fn from_str(label: &str) -> Result<Self, Self::Err> {
        let encoding = Encoding::for_label_no_replacement(label.as_bytes());
        encoding.map(Self).ok_or("must be an encoding such as utf-8, windows-1252, windows-1251 or shift_jis")
    }
}

/// Reads a CSV file with [`spreadsheet_text`].
pub fn read_spreadsheet_text(path: &Path, max_bytes: u64, encoding: Option<TextEncoding>) -> io::Result<String> {
    let bytes = read_file(path, max_bytes)?;
    check_kind(&bytes, encoding, &ExpectedFile::CSV)?;
    spreadsheet_text(&bytes, encoding)
}

/// Decodes a text of any format with [`decode_text`]. Lines end in `\n`.
pub fn spreadsheet_text(bytes: &[u8], encoding: Option<TextEncoding>) -> io::Result<String> {
    check_kind(bytes, encoding, &ExpectedFile { advice: "save it as CSV", ..ExpectedFile::TEXT })?;
    Ok(decode_text(bytes, encoding)?.replace("\r\n", "\n"))
}

/// Like [`ExpectedFile::check`], for a file whose encoding the user can name.
pub fn check_kind(bytes: &[u8], encoding: Option<TextEncoding>, expected: &ExpectedFile) -> io::Result<()> {
    if encoding.is_some_and(|encoding| encoding.0 == UTF_16LE || encoding.0 == UTF_16BE) {
        return Ok(());
    }
    if FileKind::of(bytes) == Some(FileKind::UnmarkedUtf16) {
        let remedy = encoding_remedy(if bytes[0] == 0 { "utf-16be" } else { "utf-16le" });
        let message = format!("the file is UTF-16 without a byte order mark; {remedy}");
        return Err(io::Error::new(io::ErrorKind::InvalidData, message));
    }
    expected.check(bytes)
}

/// Decodes a file by its byte order mark, which is removed, or else in `encoding`, by default UTF-8. It does not copy
/// UTF-8.
///
/// # Errors
/// Names the first line that is not text in that encoding. Guessing another one would garble names without a word.
pub fn decode_text(bytes: &[u8], encoding: Option<TextEncoding>) -> io::Result<Cow<'_, str>> {
    let (text, used, has_errors) = encoding.map_or(UTF_8, |encoding| encoding.0).decode(bytes);
    let message = if let Some(offset) = text.find('\0') {
        format!("line {} is not text; save the file as CSV in UTF-8", line_at(&text, offset))
    } else if has_errors {
        let line = line_at(&text, text.find(char::REPLACEMENT_CHARACTER).unwrap_or_default());
        let remedy = if Encoding::for_bom(bytes).is_some() {
            "the file's byte order mark declares that encoding, so correct the line or export the file again".to_owned()
        } else {
            encoding_remedy(if used == UTF_8 { "windows-1252" } else { "utf-8" })
        };
        format!("line {line} is not {}; {remedy}", used.name())
    } else {
        return Ok(text);
    };
    Err(io::Error::new(io::ErrorKind::InvalidData, message))
}

fn encoding_remedy(example: &str) -> String {
    format!(
        "save the file in UTF-8, or name its encoding, as in --encoding {example} (in a site file, encoding = \
         \"{example}\")"
    )
}

/// Counts from 1. Excel for Mac used to end lines with a lone CR.
fn line_at(text: &str, offset: usize) -> usize {
    let before = &text[..offset];
    1 + before.matches(['\r', '\n']).count() - before.matches("\r\n").count()
}

/// Decodes a file as UTF-8, or as UTF-16 if it starts with a UTF-16 byte order mark. The mark is removed.
///
/// # Errors
/// If the bytes are in another encoding.
pub fn decode(mut bytes: Vec<u8>) -> Result<String, FromUtf8Error> {
    if has_utf16_mark(&bytes) {
        // A tool that works on bytes may have appended a line break of one byte.
        bytes.resize(bytes.len().next_multiple_of(2), 0);
        // The mark overrides the encoding.
        return Ok(UTF_16LE.decode(&bytes).0.into_owned());
    }
    let mut text = String::from_utf8(bytes)?;
    if text.starts_with(BYTE_ORDER_MARK) {
        text.drain(..BYTE_ORDER_MARK.len());
    }
    Ok(text)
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
    fn files_load_as_windows_saves_them() {
        for (text, expected) in [
            ("[site]\r\nname = 'Küche'\r\n", ExpectedFile::TOML),
            ("{\r\n\"name\": \"Küche\"}\r\n", ExpectedFile::JSON),
            ("id;name\r\n1;Küche\r\n", ExpectedFile::CSV),
            ("name: Küche\r\n", ExpectedFile::TEXT),
        ] {
            let marked = format!("{BYTE_ORDER_MARK}{text}");
            let little = marked.encode_utf16().flat_map(u16::to_le_bytes).collect();
            let big = marked.encode_utf16().flat_map(u16::to_be_bytes).collect();
            for bytes in [text.as_bytes().to_vec(), marked.into_bytes(), little, big] {
                assert_eq!(decode_expected(bytes, &expected).unwrap(), text);
            }
        }
    }

    fn read(bytes: &[u8], label: Option<&str>) -> Result<String, String> {
        spreadsheet_text(bytes, label.map(|label| label.parse().unwrap())).map_err(|error| error.to_string())
    }

    #[test]
    fn byte_order_mark_decides_and_then_the_named_encoding() {
        assert_eq!(read("°C;€\r\n".as_bytes(), None).unwrap(), "°C;€\n");
        assert_eq!(read(b"\xb0C;\x80\r\n", Some("cp1252")).unwrap(), "°C;€\n");
        assert_eq!(read(b"\xd6\xe5\xf5", Some("Windows-1251")).unwrap(), "Цех");
        assert_eq!(read(b"a\0b\0\xe4\0", Some("utf-16le")).unwrap(), "abä");
        assert_eq!(read("\u{feff}Küche".as_bytes(), Some("windows-1252")).unwrap(), "Küche");
        assert_eq!(read(b"\xfe\xff\0\xe4", Some("windows-1252")).unwrap(), "ä");
        assert!("ansi".parse::<TextEncoding>().unwrap_err().contains("such as utf-8, windows-1252"));
    }

    #[test]
    fn other_bytes_are_refused_with_their_line_and_the_remedy() {
        let cases: [(&[u8], &str, &str); 6] = [
            (b"id\r\na\r\nK\xfcche\r\n", "line 3 is not UTF-8", "--encoding windows-1252"),
            (b"id\ra\rK\x9fche\r", "line 3 is not UTF-8", "--encoding"),
            (b"\xef\xbb\xbfid\nK\xc3\xbcche\n\xff", "line 3 is not UTF-8", "byte order mark declares"),
            (b"\xff\xfek\0\n\0,", "line 2 is not UTF-16LE", "export the file again"),
            (b"a\0b\0", "UTF-16 without a byte order mark", "--encoding utf-16le"),
            (b"\x03\x04\x14\0", "line 1 is not text", "as CSV"),
        ];
        for (bytes, cause, remedy) in cases {
            let error = read(bytes, None).unwrap_err();
            assert!(error.contains(cause) && error.contains(remedy), "{error}");
        }
    }
}
