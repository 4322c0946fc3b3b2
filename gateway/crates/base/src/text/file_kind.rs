//! Recognizes the kind of a file by its content, so that an error can name the actual kind and a remedy.
//!
//! Callers refuse a file before they parse it. So a text format is recognized only if the text cannot be a valid file
//! of another format, and a text that is in doubt has no kind.

use std::io;

/// Enough of a file's start to recognize every binary kind.
pub const SIGNATURE_BYTES: usize = 512;
/// How much of a file is examined at most.
const EXAMINED_BYTES: usize = 64 << 10;
const TAR_SIGNATURE_OFFSET: usize = 257;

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
    /// TOML, or a similar format with sections.
    Toml,
    /// A mapping or a list in block style.
    Yaml,
    /// Rows with commas or semicolons.
    Csv,
    /// A module in JavaScript or TypeScript.
    Script,
}

use FileKind::{
    Backup, Binary, Component, Compressed, CoreModule, Csv, Document, Empty, Encrypted, Gzip, Html, Json, NativeCode,
    Pem, Script, Spreadsheet, Sqlite, Tar, Toml, UnmarkedUtf16, Xml, Yaml, Zip,
};

/// The first bytes of each kind. They are long enough that no password starts with them by chance.
const SIGNATURES: &[(&[u8], FileKind)] = &[
    (b"\x1f\x8b", Gzip),
    (b"BZh91AY&SY", Compressed("bzip2")),
    (b"\xfd7zXZ\0", Compressed("xz")),
    (b"\x28\xb5\x2f\xfd", Compressed("zstd")),
    (b"7z\xbc\xaf\x27\x1c", Compressed("7-Zip")),
    (b"PK\x03\x04", Zip),
    (b"\xd0\xcf\x11\xe0", Spreadsheet),
    (b"%PDF-1.", Document),
    (b"{\\rtf1", Document),
    (b"SQLite format 3\0", Sqlite),
    // A tar archive starts with the name of its first entry.
    (b"manifest.json\0", Backup),
    (b"age-encryption.org/", Encrypted),
    (b"\0asm\x0d\0\x01\0", Component),
    (b"\0asm\x01\0\0\0", CoreModule),
    (b"\x7fELF", NativeCode),
    (b"MZ\x90\0", NativeCode),
    (b"MZx\0", NativeCode),
    (b"\xcf\xfa\xed\xfe", NativeCode),
];

impl FileKind {
    /// Recognizes a file by its content, or by the start of it.
    #[must_use]
    pub fn of(bytes: &[u8]) -> Option<Self> {
        let start = &bytes[..bytes.len().min(EXAMINED_BYTES)];
        binary_kind(start).or_else(|| {
            let text = ascii_view(start);
            let is_cut = start.len() < bytes.len();
            text_kind(text.rsplit_once('\n').filter(|_| is_cut).map_or(&text, |(whole_lines, _)| whole_lines))
        })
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
            Toml => "TOML",
            Yaml => "YAML",
            Csv => "CSV",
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

/// The text without a byte order mark. Only its ASCII characters are right, which is enough to tell formats apart.
fn ascii_view(bytes: &[u8]) -> String {
    if has_utf16_mark(bytes) {
        return bytes[2..].iter().filter(|byte| **byte != 0).map(|byte| char::from(*byte)).collect();
    }
    String::from_utf8_lossy(bytes).trim_start_matches('\u{feff}').to_owned()
}

fn binary_kind(start: &[u8]) -> Option<FileKind> {
    let contains = |part: &[u8]| memchr::memmem::find(start, part).is_some();
    match SIGNATURES.iter().find(|(signature, _)| start.starts_with(signature)) {
        Some((_, Zip)) if contains(b"xl/workbook") || contains(b"xl/worksheets") => return Some(Spreadsheet),
        Some((_, Zip)) if contains(b"opendocument.spreadsheet") => return Some(Spreadsheet),
        Some((_, kind)) => return Some(*kind),
        None => {}
    }
    if has_utf16_mark(start) {
        return None;
    }
    let has_zero = start.iter().take(SIGNATURE_BYTES).any(|byte| *byte == 0);
    match start {
        [] => Some(Empty),
        _ if has_zero && start.get(TAR_SIGNATURE_OFFSET..).is_some_and(|rest| rest.starts_with(b"ustar")) => Some(Tar),
        [b'\t'..=b'~', 0, b'\t'..=b'~', 0, ..] | [0, b'\t'..=b'~', 0, b'\t'..=b'~', ..] => Some(UnmarkedUtf16),
        _ => has_zero.then_some(Binary),
    }
}

/// A script's opening comments can quote any other format.
fn without_opening_comments(mut text: &str) -> &str {
    loop {
        let start = text.trim_start();
        let Some((opening, end)) = [("/*", "*/"), ("//", "\n")].into_iter().find(|(it, _)| start.starts_with(it))
        else {
            return text;
        };
        text = start[opening.len()..].split_once(end).map_or("", |(_, rest)| rest);
    }
}

fn text_kind(text: &str) -> Option<FileKind> {
    let text = without_opening_comments(text);
    let is_content = |line: &&str| !line.trim().is_empty() && !line.trim_start().starts_with(['#', '/', '*']);
    let lines: Vec<_> = text.lines().filter(is_content).map(str::trim_end).collect();
    let first = lines.first()?.trim_start().to_ascii_lowercase();
    let starts_with_any = |prefixes: &[&str]| prefixes.iter().any(|prefix| first.starts_with(prefix));
    // Indented lines continue an entry in both YAML and TOML.
    let all_entries = |is_entry: fn(&str) -> bool| {
        is_entry(lines[0]) && lines.iter().all(|line| line.starts_with([' ', '\t']) || is_entry(line))
    };
    if starts_with_any(&["<!doctype html", "<html"]) {
        Some(Html)
    } else if starts_with_any(&["<?xml"]) {
        Some(Xml)
    } else if starts_with_any(&["-----begin "]) {
        Some(Pem)
    } else if starts_with_any(&["export default ", "export function ", "export const ", "import {", "import type "]) {
        Some(Script)
    } else if ends_like_table(&lines) {
        // The title of a table can look like any format.
        is_csv(&lines).then_some(Csv)
    } else if is_json(text) {
        Some(Json)
    } else if all_entries(is_toml_entry) {
        Some(Toml)
    } else if lines.len() < 2 {
        None
    } else if all_entries(is_yaml_entry) {
        Some(Yaml)
    } else {
        is_csv(&lines).then_some(Csv)
    }
}

/// Whether the last two lines have the same number of fields, and nothing that is typical of JSON or TOML.
fn ends_like_table(lines: &[&str]) -> bool {
    let [.., previous, last] = lines else { return false };
    let is_plain =
        |line: &str| !line.contains(['=', '{', '}', '[', ']']) && !line.contains("\":") && !line.ends_with(',');
    let has_same_fields = |delimiter: char| {
        let [first, second] = [previous, last].map(|line| line.trim().matches(delimiter).count());
        first > 0 && first == second
    };
    is_plain(previous) && is_plain(last) && [',', ';', '\t', '|'].into_iter().any(has_same_fields)
}

fn is_json(text: &str) -> bool {
    let start: String = text.chars().filter(|char| !char.is_whitespace()).take(3).collect();
    start.starts_with("{\"") || start == "[{\""
}

fn is_key(text: &str) -> bool {
    text.starts_with(char::is_alphabetic) && text.chars().all(|char| char.is_alphanumeric() || "_-.\"".contains(char))
}

/// A section's header, a key with its value, or the end of a list.
fn is_toml_entry(line: &str) -> bool {
    match line.strip_prefix('[') {
        Some(header) => header.trim_start_matches('[').split_once(']').is_some_and(|(name, _)| is_key(name)),
        None => line == "]" || line.split_once(" = ").is_some_and(|(key, _)| is_key(key.trim_end())),
    }
}

fn is_yaml_entry(line: &str) -> bool {
    let key = line.split_once(": ").map(|(key, _)| key).or(line.strip_suffix(':'));
    line == "---" || line.starts_with("- ") || key.is_some_and(is_key)
}

/// Other formats have a space, `=` or a bracket before their first comma.
fn is_csv(lines: &[&str]) -> bool {
    [',', ';'].into_iter().any(|delimiter| {
        let first_column = lines[0].split(delimiter).next().unwrap_or_default().trim_matches('"');
        is_key(first_column) && !lines[0].contains('=') && lines.iter().all(|line| line.contains(delimiter))
    })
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
    pub const TEXT: Self = Self {
        name: "text",
        accepts: &[Empty, Binary, Html, Xml, Pem, Json, Toml, Yaml, Csv, Script],
        advice: "choose another file",
    };
    /// A configuration file, a site file or a variables file.
    pub const TOML: Self = Self {
        name: "TOML",
        accepts: &[Empty, Toml],
        advice: "choose another file, or rewrite it with lines of the form NAME = VALUE",
    };
    /// Readings or a register map.
    pub const CSV: Self =
        Self { name: "CSV", accepts: &[Csv], advice: "export the data as CSV, with a header that names the columns" };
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
            Spreadsheet if self.accepts.contains(&Csv) => "save the sheet as CSV",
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
    fn text_formats_are_recognized_in_each_encoding() {
        for (text, kind) in [
            ("\n<!DOCTYPE html>\n<p>a, b", Html),
            ("{\r\n  \"a\": 1}", Json),
            ("[ {\"a\": 1} ]", Json),
            ("# Site\n[[inputs.a]]\nlist = [\n  1,\n]", Toml),
            ("---\nrules:\n  hot: 1\n- a", Yaml),
            ("\"time\";t\n12:00;1,5", Csv),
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
    fn line_that_is_cut_off_does_not_hide_the_kind() {
        assert_eq!(FileKind::of("longname: 1\n".repeat(EXAMINED_BYTES).as_bytes()), Some(Yaml));
    }
}
