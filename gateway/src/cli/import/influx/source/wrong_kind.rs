//! Recognizes the files that are mistaken for an export, and says how to get their points.

use anyhow::bail;
use tidegate_base::text::file_kind::{ExpectedFile, FileKind, has_utf16_mark};
use tidegate_influx::line_protocol::{Precision, parse_line};

const RESTORE_BACKUP: &str = "restore the backup into InfluxDB (`influxd restore`, or `influx restore` in version 2), \
                              and import that server's URL or an export of it";
const EXPORT_DATA: &str = "export InfluxDB's data with `influx_inspect export -datadir DIR -waldir DIR -out FILE` \
                           (`influxd inspect export-lp` in version 2), and import that file";
const LINE_PROTOCOL: ExpectedFile =
    ExpectedFile { name: "line protocol", accepts: &[FileKind::Empty], advice: EXPORT_DATA };

pub(super) fn directory_error(name: &str) -> String {
    format!("{name} is a directory. If it is a backup, {RESTORE_BACKUP}. Otherwise {EXPORT_DATA}")
}

/// `start` is the start of the file, after gzip.
pub(super) fn check(start: &[u8]) -> anyhow::Result<()> {
    let kind = FileKind::of(start);
    // In a file with points, any other line is just a bad line. But an archive can contain an export as it is.
    if !matches!(kind, Some(FileKind::Tar | FileKind::Zip)) && has_point(start) {
        return Ok(());
    }
    if let Some((description, remedy)) = recognize(start, kind) {
        bail!("the file is {description}, but line protocol is needed; {remedy}");
    }
    Ok(LINE_PROTOCOL.check(start)?)
}

/// The description and the remedy for the kinds that need other words than those of [`ExpectedFile`].
fn recognize(start: &[u8], kind: Option<FileKind>) -> Option<(&'static str, &'static str)> {
    let first_line = data_lines(start).next().unwrap_or_default();
    // Unlike a point, a header has no `=` and no space.
    let is_header = first_line.contains(&b',') && !first_line.contains(&b'=') && !first_line.contains(&b' ');
    // Version 2's CSV starts with comments that have the types.
    let is_csv = (kind.is_none() && is_header) || start.starts_with(b"#datatype");
    Some(match (kind, start) {
        (Some(FileKind::Tar), _) if contains(start, b".tsm\0") => ("a shard of an InfluxDB backup", RESTORE_BACKUP),
        (Some(FileKind::Json), _) if contains(start, b"\"fileName\"") => {
            ("the manifest of an InfluxDB backup", RESTORE_BACKUP)
        }
        (Some(FileKind::Json), _) => ("JSON", "import InfluxDB's URL instead, or use `tidegate import csv` with CSV"),
        (_, [0x16, 0xd1, 0x16, 0xd1, ..]) => ("a TSM file of InfluxDB", EXPORT_DATA),
        // The type of the first entry, and the highest byte of its length.
        (_, [1..=3, 0, ..]) => ("a WAL file of InfluxDB", EXPORT_DATA),
        // Protocol buffers that start with a term and an index: bare in `meta.db`, and nested in a portable backup.
        (_, [8, 0 | 1, 0x10, ..]) => ("the metadata of InfluxDB", EXPORT_DATA),
        (
            _,
            [b'\n', _, 8, 0 | 1, 0x10, ..] | [b'\n', _, _, 8, 0 | 1, 0x10, ..] | [0, 0, 0, 0, b'Y', b'Y', 1, 1, ..],
        ) => ("the metadata of an InfluxDB backup", RESTORE_BACKUP),
        _ if has_utf16_mark(start) => ("UTF-16", "save it in UTF-8"),
        _ if is_csv => ("CSV", "use `tidegate import csv`, which also reads InfluxDB's annotated CSV"),
        _ if first_line.starts_with(b"name: ") => {
            ("a table of the influx shell", "add `-format csv` to its command, and use `tidegate import csv`")
        }
        _ => return None,
    })
}

/// The lines that are neither empty, nor comments, nor statements.
fn data_lines(start: &[u8]) -> impl Iterator<Item = &[u8]> {
    let lines = start.split(|byte| *byte == b'\n').map(<[u8]>::trim_ascii);
    lines.filter(|line| !line.is_empty() && !line.starts_with(b"#") && !line.starts_with(b"CREATE "))
}

fn has_point(start: &[u8]) -> bool {
    data_lines(start).any(|line| parse_line(line, Precision::NANOSECONDS).is_ok_and(|point| point.time_ns.is_some()))
}

fn contains(bytes: &[u8], part: &[u8]) -> bool {
    memchr::memmem::find(bytes, part).is_some()
}
