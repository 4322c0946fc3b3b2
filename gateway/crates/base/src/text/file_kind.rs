//! Recognizes the kind of a file by its content, so that an error can name the actual kind and a remedy.
//!
//! Callers refuse a file before they parse it, so only unmistakable content has a kind. TOML, YAML and CSV have none:
//! their parsers report what is wrong.

use std::io;

use infer::{Matcher, app, archive, odf};
use serde::de::IgnoredAny;

/// Enough of a file's start to recognize every binary kind.
pub const SIGNATURE_BYTES: usize = 512;
/// How much of a file is examined at most.
const EXAMINED_BYTES: usize = 64 << 10;

/// A kind of file that a command takes, or that people confuse with one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FileKind {
    /// Has no bytes.
    Empty,
    /// Compressed with gzip.
    Gzip,
    /// Compressed with the program of this name.
    Compressed(&'static str),
    /// A ZIP archive that is not a spreadsheet.
    Zip,
    /// A tar archive that is not a backup.
    Tar,
    /// A workbook of Excel or LibreOffice.
    Spreadsheet,
    /// PDF or RTF.
    Document,
    /// An SQLite database.
    Sqlite,
    /// An unencrypted archive from `tidegate backup`.
    Backup,
    /// Encrypted with age, as a backup can be.
    Encrypted,
    /// A WebAssembly component.
    Component,
    /// A core WebAssembly module.
    CoreModule,
    /// A program or library for Linux, Windows or macOS.
    NativeCode,
    /// UTF-16 without a byte order mark.
    UnmarkedUtf16,
    /// Any other file with a zero byte near its start.
    Binary,
    /// A web page.
    Html,
    /// XML with a declaration.
    Xml,
    /// Certificates or keys.
    Pem,
    /// An object, or a list of objects.
    Json,
    /// A module in JavaScript or TypeScript.
    Script,
}

use FileKind::{
    Backup, Binary, Component, Compressed, CoreModule, Document, Empty, Encrypted, Gzip, Html, Json, NativeCode, Pem,
    Script, Spreadsheet, Sqlite, Tar, UnmarkedUtf16, Xml, Zip,
};

/// The first match decides. Some signatures are as short as `MZ`, so they count only in a file that is not text.
const BINARY_SIGNATURES: &[(Matcher, FileKind)] = &[
    // A tar archive starts with the name of its first entry.
    (|start| start.starts_with(b"manifest.json\0"), Backup),
    (|start| start.starts_with(b"\0asm\x0d\0\x01\0"), Component),
    (app::is_wasm, CoreModule),
    (archive::is_gz, Gzip),
    (archive::is_bz2, Compressed("bzip2")),
    (archive::is_xz, Compressed("xz")),
    // With more bytes, `infer` follows the lengths of frames, and a forged one can make it loop on a 32-bit system.
    (|start| start.get(..4).is_some_and(archive::is_zst), Compressed("zstd")),
    (archive::is_7z, Compressed("7-Zip")),
    // `infer` knows an Excel workbook only if its entries are in a certain order.
    (|start| archive::is_zip(start) && memchr::memmem::find(start, b"xl/work").is_some(), Spreadsheet),
    (odf::is_ods, Spreadsheet),
    // Windows installers share their container with the workbooks of Excel 97.
    (archive::is_msi, Spreadsheet),
    (archive::is_zip, Zip),
    (archive::is_sqlite, Sqlite),
    (archive::is_tar, Tar),
    (|start| app::is_elf(start) || app::is_exe(start) || app::is_mach(start), NativeCode),
    (
        |start| matches!(start, [b'\t'..=b'~', 0, b'\t'..=b'~', 0, ..] | [0, b'\t'..=b'~', 0, b'\t'..=b'~', ..]),
        UnmarkedUtf16,
    ),
];

/// The kinds that start with text.
const TEXT_SIGNATURES: &[(Matcher, FileKind)] = &[
    (|start| start.starts_with(b"age-encryption.org/"), Encrypted),
    // With more bytes, `infer` would also find the signature in a text that mentions it.
    (|start| start.get(..4).is_some_and(archive::is_pdf) || archive::is_rtf(start), Document),
    (infer::text::is_html, Html),
    (infer::text::is_xml, Xml),
    (app::is_pem, Pem),
    (is_json, Json),
    (is_script, Script),
];

impl FileKind {
    /// Recognizes a file by its content, or by the start of it.
    #[must_use]
    pub fn of(bytes: &[u8]) -> Option<Self> {
        if bytes.is_empty() {
            return Some(Empty);
        }
        let start = &bytes[..bytes.len().min(EXAMINED_BYTES)];
        if has_utf16_mark(start) {
            // Only the ASCII characters come out right, which is enough for the signatures.
            let ascii: Vec<u8> = start[2..].iter().copied().filter(|byte| *byte != 0).collect();
            return find_kind(TEXT_SIGNATURES, &ascii);
        }
        let head = &start[..start.len().min(SIGNATURE_BYTES)];
        let has_controls = head.iter().any(|byte| byte.is_ascii_control() && !byte.is_ascii_whitespace());
        if has_controls && let Some(kind) = find_kind(BINARY_SIGNATURES, start) {
            return Some(kind);
        }
        let text = start.strip_prefix("\u{feff}".as_bytes()).unwrap_or(start);
        find_kind(TEXT_SIGNATURES, text).or(head.contains(&0).then_some(Binary))
    }

    /// Completes the sentence "the file is ...".
    #[must_use]
    pub fn description(self) -> String {
        let text = match self {
            Empty => "empty",
            Gzip => "compressed with gzip",
            Compressed(program) => return format!("compressed with {program}"),
            Zip => "a ZIP archive",
            Tar => "a tar archive",
            Spreadsheet => "a spreadsheet",
            Document => "a PDF or RTF document",
            Sqlite => "an SQLite database",
            Backup => "a backup",
            Encrypted => "an encrypted backup",
            Component => "a WebAssembly component",
            CoreModule => "a core WebAssembly module",
            NativeCode => "a native program or library",
            UnmarkedUtf16 => "UTF-16 without a byte order mark",
            Binary => "binary",
            Html => "a web page",
            Xml => "XML",
            Pem => "a PEM certificate or key",
            Json => "JSON",
            Script => "JavaScript or TypeScript",
        };
        text.to_owned()
    }
}

/// Whether the bytes start with a byte order mark of UTF-16.
#[must_use]
pub fn has_utf16_mark(bytes: &[u8]) -> bool {
    matches!(bytes, [0xff, 0xfe, ..] | [0xfe, 0xff, ..])
}

fn find_kind(signatures: &[(Matcher, FileKind)], start: &[u8]) -> Option<FileKind> {
    signatures.iter().find(|(matches, _)| matches(start)).map(|(_, kind)| *kind)
}

/// The title of a CSV file can be JSON too, so all of the text must parse. It may be cut off.
fn is_json(text: &[u8]) -> bool {
    let opening: Vec<u8> = text.iter().copied().filter(|byte| !byte.is_ascii_whitespace()).take(3).collect();
    if !opening.starts_with(b"{\"") && opening != b"[{\"" {
        return false;
    }
    let mut values = serde_json::Deserializer::from_slice(text).into_iter::<IgnoredAny>();
    values.find_map(Result::err).is_none_or(|error| error.is_eof())
}

fn is_script(text: &[u8]) -> bool {
    const OPENINGS: [&str; 5] = ["export default ", "export function ", "export const ", "import {", "import type "];
    let mut lines = text.split(|byte| *byte == b'\n').map(<[u8]>::trim_ascii);
    let first_code = lines.find(|line| !matches!(line, [] | [b'/' | b'*', ..]));
    first_code.is_some_and(|line| OPENINGS.iter().any(|opening| line.starts_with(opening.as_bytes())))
}

/// What a command or a setting takes.
pub struct ExpectedFile {
    /// Completes the sentence "... is needed".
    pub name: &'static str,
    /// The kinds that pass the check. A file of no known kind always passes.
    pub accepts: &'static [FileKind],
    /// The remedy for a kind that has none of its own.
    pub advice: &'static str,
}

impl ExpectedFile {
    /// Any text, such as a password or a template.
    pub const TEXT: Self =
        Self { name: "text", accepts: &[Empty, Binary, Html, Xml, Pem, Json, Script], advice: "choose another file" };
    /// A configuration file, a site file or a variables file.
    pub const TOML: Self = Self {
        name: "TOML",
        accepts: &[Empty],
        advice: "choose another file, or rewrite it with lines of the form NAME = VALUE",
    };
    /// Readings or a register map.
    pub const CSV: Self =
        Self { name: "CSV", accepts: &[], advice: "export the data as CSV, with a header that names the columns" };
    /// One or more JSON texts.
    pub const JSON: Self =
        Self { name: "JSON", accepts: &[Json], advice: "choose another file, or rewrite it as JSON" };

    /// Refuses a file of a wrong kind. The error names that kind and the way out, and never quotes the file.
    pub fn check(&self, bytes: &[u8]) -> io::Result<()> {
        let Some(kind) = FileKind::of(bytes).filter(|kind| !self.accepts.contains(kind)) else { return Ok(()) };
        let message = format!("the file is {}, but {} is needed; {}", kind.description(), self.name, self.remedy(kind));
        Err(io::Error::new(io::ErrorKind::InvalidData, message))
    }

    fn remedy(&self, kind: FileKind) -> &'static str {
        let takes_plugins = self.accepts.contains(&Component);
        match kind {
            Gzip => "unpack it with gunzip first",
            Tar if self.accepts.contains(&Backup) => {
                "a backup that was packed again cannot be verified, so choose the file that `tidegate backup` has \
                 written, or unpack this one and choose data/tidegate.db, which is only the database"
            }
            Compressed(_) | Zip | Tar => "unpack it first",
            Backup | Encrypted => "`tidegate restore` reads it",
            Component => "`tidegate plugin upload` takes it, with a name that ends in .wasm",
            NativeCode if takes_plugins => {
                "build the plugin for WebAssembly, as in a project from `tidegate plugin new`"
            }
            UnmarkedUtf16 => "save it in UTF-8",
            Html => "download the raw file instead of the page that shows it, and check whether that needs a login",
            _ => self.advice,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_formats_are_recognized_as_windows_saves_them() {
        for (text, kind) in [
            ("\n<!DOCTYPE html>\n<p>a, b", Html),
            ("{\r\n  \"a\": 1}", Json),
            ("[ {\"a\": 1} ]", Json),
            ("<?xml version=\"1.0\"?>\r\n<a/>", Xml),
            ("-----BEGIN CERTIFICATE-----\r\n", Pem),
            ("/** A filter. */\nexport default () => true", Script),
        ] {
            let marked = format!("\u{feff}{text}");
            let utf16: Vec<u8> = marked.encode_utf16().flat_map(u16::to_le_bytes).collect();
            for bytes in [text.as_bytes(), marked.as_bytes(), &utf16] {
                assert_eq!(FileKind::of(bytes), Some(kind), "{text}");
            }
            assert_eq!(FileKind::of(&utf16[2..]), Some(UnmarkedUtf16), "{text}");
        }
    }

    #[test]
    fn valid_files_that_resemble_another_kind_have_none() {
        for text in [
            "Logger: 7\nSite: north\ntime,t\n12:00,1",
            "[Data]\ntime,t\n12:00,1",
            "sep=;\ntime;t",
            "{job=\"a\"},time\n1,2",
            "a=[1,2]\nb=[3,4]",
            "\"a,b\"=1\n\"c,d\"=2",
            "script = \"\"\"\nexport default () => true\n\"\"\"",
            "psk_hint a,b\nciphers c,d",
            "id:\na1",
            "MZ-password",
            "BZh,SQLite\n1,2",
            "format = '%PDF-1.7'",
            "# Site\n[[inputs.a]]\nlist = [\n  1,\n]",
            "---\nrules:\n  hot: 1",
            "/* Example:\n<?xml version=\"1.0\"?>\n*/\nconst a = 1",
            "{\"device\":\"x\"}\ntime,t\n12:00,1",
            "Logger: 12\n  time,t\n  12:00,1",
            "[Data]\n time,t\n 12:00,1",
            "Name: full,site\nRoom: 1,A",
            "E1: hot\tx\nE2: cold\ty",
        ] {
            assert_eq!(FileKind::of(text.as_bytes()), None, "{text}");
        }
    }

    #[test]
    fn binary_formats_are_recognized() {
        let elf = [&b"\x7fELF"[..], &[0; 60]].concat();
        let cases: [(&[u8], FileKind); 10] = [
            (b"\x1f\x8b\x08", Gzip),
            (b"BZh91AY&SY\x01", Compressed("bzip2")),
            (b"\x28\xb5\x2f\xfd\x04", Compressed("zstd")),
            (b"PK\x03\x04\x14\0xl/worksheets/sheet1.xml", Spreadsheet),
            (b"\xd0\xcf\x11\xe0\xa1\xb1\x1a\xe1", Spreadsheet),
            (b"%PDF-1.7\n\0", Document),
            (b"age-encryption.org/v1\n\0", Encrypted),
            (b"MZ\x90\0", NativeCode),
            (&elf, NativeCode),
            (b"\x50\x2a\x4d\x18\xf8\xff\xff\xff\0", Binary),
        ];
        for (bytes, kind) in cases {
            assert_eq!(FileKind::of(bytes), Some(kind), "{bytes:?}");
        }
    }

    #[test]
    fn line_that_is_cut_off_does_not_hide_the_kind() {
        assert_eq!(FileKind::of("{\"name\": 1}\n".repeat(EXAMINED_BYTES).as_bytes()), Some(Json));
    }
}
