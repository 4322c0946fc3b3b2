//! Parses and writes the CSV dialects of SmartREST.

use std::borrow::Cow;

use memchr::memchr3;

/// A field of a row. It is borrowed from the payload unless it was quoted.
pub(super) type CsvField<'a> = Cow<'a, str>;

#[allow(clippy::ptr_arg, reason = "the result depends on the Cow variant")]
pub(super) fn is_quoted(field: &CsvField<'_>) -> bool {
    matches!(field, Cow::Owned(_))
}

/// C programs often publish a string together with its terminator.
const TRAILING_NUL: &str =
    "the row ends with the control character U+0000 (NUL); publish the text without its terminator";

/// A non-empty row.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct CsvRow<'a> {
    /// Trailing empty fields are removed.
    pub(super) fields: Vec<CsvField<'a>>,
    /// Why the row is invalid. If set, the fields only serve to identify the row.
    pub(super) error: Option<&'static str>,
}

/// Parses the rows of a payload. Stops after an unclosed quote, because the rest may belong to the quoted text.
pub(super) fn rows(payload: &[u8]) -> impl Iterator<Item = CsvRow<'_>> {
    rows_with_text(payload).map(|(row, _)| row)
}

/// Like [`rows`], but also returns the source bytes of each row.
pub(super) fn rows_with_text(mut payload: &[u8]) -> impl Iterator<Item = (CsvRow<'_>, &[u8])> {
    std::iter::from_fn(move || {
        while !payload.is_empty() {
            let start = payload;
            let row = take_row(&mut payload);
            if row.error.is_some() || !row.fields.is_empty() {
                return Some((row, start[..start.len() - payload.len()].trim_ascii_end()));
            }
        }
        None
    })
}

fn take_row<'a>(rest: &mut &'a [u8]) -> CsvRow<'a> {
    let mut row = CsvRow::default();
    loop {
        let Some(field) = take_field(rest) else {
            row.error = Some("a quote is not closed, so this row and all after it are ignored");
            *rest = &[];
            break;
        };
        let ends_row = !rest.starts_with(b",");
        if rest.starts_with(b"\0") || ends_row && matches!(field, Cow::Borrowed([.., 0])) {
            row.error = Some(TRAILING_NUL);
            *rest = &rest[rest.iter().take_while(|byte| **byte == 0).count()..];
        }
        let text = match field {
            Cow::Borrowed(bytes) => str::from_utf8(bytes).map(Cow::Borrowed).ok(),
            Cow::Owned(bytes) => String::from_utf8(bytes).map(Cow::Owned).ok(),
        };
        if text.is_none() {
            row.error = Some("is not UTF-8");
        }
        row.fields.push(text.unwrap_or_default());
        match rest.split_first() {
            Some((b',', after)) => *rest = after,
            end => {
                *rest = end.map_or(&[], |(_, after)| after);
                break;
            }
        }
    }
    while row.fields.pop_if(|field| field.is_empty()).is_some() {}
    row
}

/// Consumes a field up to the next comma or the end of the row, trimming whitespace. Returns `None` if its quote is not
/// closed.
fn take_field<'a>(rest: &mut &'a [u8]) -> Option<Cow<'a, [u8]>> {
    *rest = trim_leading_blanks(rest);
    let (field, after) = if let Some(quoted) = rest.strip_prefix(b"\"") {
        let (text, after) = [Quoting::Backslash, Quoting::Doubled, Quoting::Lenient]
            .into_iter()
            .find_map(|quoting| take_quoted(quoted, quoting))?;
        (Cow::Owned(text), after)
    } else {
        let (text, after) = rest.split_at(memchr3(b',', b'\n', b'\r', rest).unwrap_or(rest.len()));
        (Cow::Borrowed(text.trim_ascii_end()), after)
    };
    *rest = after;
    Some(field)
}

/// How quotes are escaped inside a quoted field. The first dialect that can parse the whole field is used.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Quoting {
    /// As Cumulocity documents it: `\"` is a quote, and before a quote `\\` is a backslash.
    Backslash,
    /// RFC 4180, as thin-edge.io writes it: `""` is a quote, and backslashes are ordinary characters.
    Doubled,
    /// Both forms, and quotes that are not escaped at all.
    Lenient,
}

/// Reads up to the closing quote, which is followed by a comma or the end of the row. `None` if the field is not quoted
/// this way.
fn take_quoted(quoted: &[u8], quoting: Quoting) -> Option<(Vec<u8>, &[u8])> {
    let mut text = Vec::new();
    let mut rest = quoted;
    let mut backslashes = 0_usize;
    loop {
        let (byte, after) = rest.split_first()?;
        rest = after;
        if *byte != b'"' {
            backslashes = if *byte == b'\\' && quoting != Quoting::Doubled { backslashes + 1 } else { 0 };
            text.push(*byte);
            continue;
        }
        text.truncate(text.len() - backslashes.div_ceil(2));
        let is_escaped = backslashes % 2 == 1;
        backslashes = 0;
        if !is_escaped {
            if let Some(after) = rest.strip_prefix(b"\"").filter(|_| quoting != Quoting::Backslash) {
                rest = after;
            } else if let after @ ([] | [b',' | b'\n' | b'\r' | 0, ..]) = trim_leading_blanks(rest) {
                return Some((text, after));
            } else if quoting != Quoting::Lenient {
                return None;
            }
        }
        text.push(b'"');
    }
}

fn trim_leading_blanks(text: &[u8]) -> &[u8] {
    let blanks = text.iter().take_while(|byte| matches!(byte, b' ' | b'\t' | b'\x0c')).count();
    &text[blanks..]
}

/// Writes a row without its line feed.
pub(crate) fn write_row<T: AsRef<str>>(template: &str, fields: impl IntoIterator<Item = T>) -> String {
    let mut row = template.to_owned();
    for field in fields {
        row.push(',');
        write_field(field.as_ref(), &mut row);
    }
    row
}

fn write_field(text: &str, row: &mut String) {
    if !text.contains(['"', ',', '\n', '\r', '\t']) && text.trim_ascii().len() == text.len() {
        row.push_str(text);
        return;
    }
    let mut backslashes = 0;
    let mut escape = |char: Option<char>, row: &mut String| {
        // Escape as `Quoting::Backslash` expects.
        if matches!(char, None | Some('"')) {
            row.extend(std::iter::repeat_n('\\', backslashes + usize::from(char.is_some())));
        }
        backslashes = if char == Some('\\') { backslashes + 1 } else { 0 };
        row.extend(char);
    };
    row.push('"');
    text.chars().for_each(|char| escape(Some(char), row));
    escape(None, row);
    row.push('"');
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// Returns the fields of each row, followed by the error if the row is invalid.
    fn read(payload: &[u8]) -> Vec<Vec<String>> {
        let texts = |row: CsvRow<'_>| {
            let fields = row.fields.into_iter().map(Cow::into_owned);
            fields.chain(row.error.map(|error| format!("! {error}"))).collect()
        };
        rows(payload).map(texts).collect()
    }

    #[test]
    fn parses_rows_from_devices() {
        let cases: [(&[u8], &[&[&str]]); 24] = [
            (b"", &[]),
            (b"\n\r\n,,\n", &[]),
            (b"100", &[&["100"]]),
            (b"100,,\r\n211,5", &[&["100"], &["211", "5"]]),
            // Rows that end with a bare carriage return.
            (b"100\r211,5\r", &[&["100"], &["211", "5"]]),
            (b"400,t,\"a\"\r211,5", &[&["400", "t", "a"], &["211", "5"]]),
            (b"100,,type,\n", &[&["100", "", "type"]]),
            (b"114, c8y_Restart ,c8y_Command", &[&["114", "c8y_Restart", "c8y_Command"]]),
            (b"400,t,\"a, b\",x", &[&["400", "t", "a, b", "x"]]),
            (b"400,t,\" a \" , x", &[&["400", "t", " a ", "x"]]),
            (b"113,\"a=1\nb=2\"\n211,5", &[&["113", "a=1\nb=2"], &["211", "5"]]),
            (b"400,t,\"say \\\"hi\\\"\"\r\n", &[&["400", "t", "say \"hi\""]]),
            (b"400,t,\"say \"\"hi\"\"\"", &[&["400", "t", "say \"hi\""]]),
            (b"400,t,\"say \"hi\" now\"", &[&["400", "t", "say \"hi\" now"]]),
            (b"400,t,5\" pipe", &[&["400", "t", "5\" pipe"]]),
            (b"400,t,\"C:\\new, C:\\\\\"", &[&["400", "t", "C:\\new, C:\\"]]),
            (br#"400,t,"{""p"":""a\""b""}""#, &[&["400", "t", r#"{"p":"a\"b"}"#]]),
            (b"506,1,\"C:\\\"\n400,t,\"x\"", &[&["506", "1", "C:\\"], &["400", "t", "x"]]),
            (b"301,t\0\n211,5", &[&["301", "t\0", &format!("! {TRAILING_NUL}")], &["211", "5"]]),
            (b"301,\"t\"\0\0\n211,5", &[&["301", "t", &format!("! {TRAILING_NUL}")], &["211", "5"]]),
            (b"400,t,\"\",x", &[&["400", "t", "", "x"]]),
            (b"200,f,s,5,\xb0C\n211,5", &[&["200", "f", "s", "5", "! is not UTF-8"], &["211", "5"]]),
            (b"400,\"\xff\",t", &[&["400", "", "t", "! is not UTF-8"]]),
            (
                b"211,5\n400,t,\"a\n211,6",
                &[&["211", "5"], &["400", "t", "! a quote is not closed, so this row and all after it are ignored"]],
            ),
        ];
        for (payload, expected) in cases {
            assert_eq!(read(payload), expected, "{}", payload.escape_ascii());
        }
    }

    #[test]
    fn fields_are_quoted_only_when_necessary() {
        for (text, expected) in [
            ("echo \"a\"\necho \"b, c\"", r#"511,"echo \"a\"LFecho \"b, c\"""#),
            ("C:\\new", "511,C:\\new"),
            ("C:\\new, C:\\", r#"511,"C:\new, C:\\""#),
            (" a", "511,\" a\""),
            ("", "511,"),
        ] {
            assert_eq!(write_row("511", [text]), expected.replace("LF", "\n"));
        }
    }

    fn byte() -> impl Strategy<Value = u8> {
        prop_oneof![any::<u8>(), prop::sample::select(&b"\"\\,\n "[..])]
    }

    proptest! {
        #[test]
        fn written_rows_round_trip(fields in prop::collection::vec("[ab\"\\\\, \n\r\t\u{e4}]{0,8}", 1..5)) {
            let written = write_row("511", &fields);
            let twice = format!("{written}\n{written}");
            let mut row = vec!["511".to_owned()];
            row.extend(fields);
            while row.pop_if(|field| field.is_empty()).is_some() {}
            prop_assert_eq!(read(twice.as_bytes()), [row.clone(), row], "{}", written);
        }

        #[test]
        fn json_in_standard_csv_round_trips(value in "[ab\"\\\\, \n]{0,8}") {
            let text = serde_json::json!({"p": value}).to_string();
            let row = format!("400,\"{}\",x", text.replace('"', "\"\""));
            prop_assert_eq!(read(row.as_bytes()), [["400", &*text, "x"]]);
        }

        #[test]
        fn arbitrary_payloads_do_not_panic(payload in prop::collection::vec(byte(), 0..200)) {
            let bytes: usize = rows(&payload).flat_map(|row| row.fields).map(|field| field.len()).sum();
            prop_assert!(bytes <= payload.len());
        }
    }
}
