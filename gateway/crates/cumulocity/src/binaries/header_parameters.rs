//! Parameters in header values, such as `filename` in `Content-Disposition` (RFC 6266, RFC 8187).

use hyper::header::HeaderValue;
use tidegate_server::http::request::encode_path_segment;

/// Returns the value of the parameter `key`, such as `boundary` in `multipart/form-data; boundary=x`.
pub(super) fn parameter(header: &str, key: &str) -> Option<String> {
    let mut rest = header.split_once(';')?.1;
    loop {
        let (name, value) = rest.split_once('=')?;
        let value = value.trim_start();
        let (value, after) = match value.strip_prefix('"') {
            Some(quoted) => unquote(quoted),
            None => {
                let (value, after) = value.split_at(value.find(';').unwrap_or(value.len()));
                (value.trim_end().to_owned(), after)
            }
        };
        // Parameters without a value may precede this one.
        if name.rsplit(';').next().is_some_and(|name| name.trim().eq_ignore_ascii_case(key)) {
            return Some(value);
        }
        rest = after;
    }
}

/// Splits at the closing quote, and returns the unescaped value and the rest. Only quotes and backslashes are
/// unescaped, because some clients send Windows paths.
fn unquote(text: &str) -> (String, &str) {
    let (mut value, mut chars) = (String::new(), text.char_indices().peekable());
    while let Some((index, char)) = chars.next() {
        match (char, chars.peek()) {
            ('"', _) => return (value, &text[index + 1..]),
            ('\\', Some((_, escaped @ ('"' | '\\')))) => {
                value.push(*escaped);
                chars.next();
            }
            _ => value.push(char),
        }
    }
    (value, "")
}

/// Returns the file name in a `Content-Disposition`, with control characters removed.
pub(super) fn file_name(header: &str) -> Option<String> {
    let extended = parameter(header, "filename*").and_then(|value| {
        let (charset, rest) = value.split_once('\'')?;
        let bytes = percent_decode(rest.split_once('\'')?.1);
        if charset.eq_ignore_ascii_case("iso-8859-1") {
            return Some(bytes.into_iter().map(char::from).collect());
        }
        String::from_utf8(bytes).ok()
    });
    let name = extended.or_else(|| parameter(header, "filename"))?;
    let name: String = name.chars().filter(|char| !char.is_control()).collect();
    let name = name.trim();
    (!name.is_empty()).then(|| name.to_owned())
}

/// Decodes percent escapes. Invalid escapes are kept as they are.
fn percent_decode(text: &str) -> Vec<u8> {
    let digit = |index: usize| Some(char::from(*text.as_bytes().get(index)?).to_digit(16)? as u8);
    let (mut bytes, mut index) = (Vec::with_capacity(text.len()), 0);
    while let Some(byte) = text.as_bytes().get(index) {
        match (byte, digit(index + 1), digit(index + 2)) {
            (b'%', Some(high), Some(low)) => {
                bytes.push((high << 4) | low);
                index += 3;
            }
            _ => {
                bytes.push(*byte);
                index += 1;
            }
        }
    }
    bytes
}

/// Builds the `Content-Disposition` of a download. The name is escaped, so it cannot inject headers.
pub(super) fn content_disposition(name: &str) -> HeaderValue {
    let to_safe_ascii = |char: char| if matches!(char, ' '..='~') && !matches!(char, '"' | '\\') { char } else { '_' };
    let ascii: String = name.chars().map(to_safe_ascii).collect();
    let value = format!("attachment; filename=\"{ascii}\"; filename*=UTF-8''{}", encode_path_segment(name));
    value.parse().unwrap_or_else(|_| HeaderValue::from_static("attachment"))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use proptest::prelude::*;

    use super::*;

    #[test]
    fn finds_a_parameter_after_others() {
        for (header, expected) in [
            ("multipart/form-data; boundary=x", Some("x")),
            ("multipart/form-data;charset=\"a;b=\\\"c\" ; Boundary = \"x y\" ; z=1", Some("x y")),
            ("multipart/form-data; flag; boundary=x;y=2", Some("x")),
            ("multipart/form-data; boundary", None),
            ("multipart/form-data; xboundary=1", None),
            ("boundary=x", None),
            ("", None),
        ] {
            assert_eq!(parameter(header, "boundary").as_deref(), expected, "{header}");
        }
    }

    #[test]
    fn parses_file_names() {
        for (header, expected) in [
            ("form-data; name=\"file\"; filename=\"a b.txt\"", Some("a b.txt")),
            ("attachment; filename=a.txt", Some("a.txt")),
            (r#"attachment; filename="say \"x\" in C:\dir""#, Some(r#"say "x" in C:\dir"#)),
            ("attachment; filename=\"x\"; filename*=UTF-8''%e2%82%ac%20rates%0d%0aX: y", Some("€ ratesX: y")),
            ("attachment; filename*=iso-8859-1'en'%A3%zz", Some("£%zz")),
            ("attachment; filename*=UTF-8''%ff; filename=plain", Some("plain")),
            ("attachment; filename=\"\"", None),
            ("attachment", None),
        ] {
            assert_eq!(file_name(header).as_deref(), expected, "{header}");
        }
    }

    proptest! {
        #[test]
        fn file_names_round_trip(name in any::<String>()) {
            let header = content_disposition(&name);
            let clean: String = name.chars().filter(|char| !char.is_control()).collect();
            let expected = Some(clean.trim()).filter(|name| !name.is_empty()).map(str::to_owned);
            let found = file_name(header.to_str().unwrap());
            // An empty name has nothing to round-trip, so ignore the fallback.
            prop_assert_eq!(found.filter(|_| expected.is_some()), expected);
        }

        #[test]
        fn arbitrary_headers_do_not_panic(header in "[ -~]{0,40}|.*") {
            let _ = (parameter(&header, "boundary"), file_name(&header));
        }
    }
}
