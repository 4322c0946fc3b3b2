//! A streaming parser for `multipart/form-data` bodies (RFC 7578, RFC 2046). It does no I/O.
//!
//! The crate `multer` (3.1) cannot replace it. It keeps a preamble or a part's headers in memory however long they are,
//! loses the part that follows one without headers, and rejects folded header lines, which this parser tolerates.

use bytes::{Buf as _, Bytes, BytesMut};
use memchr::memmem::{Finder, find};

/// Maximum size of the headers of one part.
const MAX_HEADER_BYTES: usize = 16 << 10;
/// RFC 2046 allows only 70 bytes, but longer boundaries are accepted.
const MAX_BOUNDARY_BYTES: usize = 200;

/// An event that the parser emits.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum MultipartEvent {
    /// The start of a part.
    Part(PartHeaders),
    /// Some bytes of the current part.
    Data(Bytes),
    /// The end of the body. Anything after it is ignored.
    End,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct PartHeaders {
    /// `Content-Disposition`, which contains the part's name.
    pub(super) disposition: String,
    /// `Content-Type`.
    pub(super) media_type: Option<String>,
}

/// The body is not valid multipart data.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("The body is not multipart/form-data: {0}.")]
pub(super) struct MultipartError(pub(super) &'static str);

pub(super) struct MultipartParser {
    /// The byte sequence that ends a part.
    delimiter: Finder<'static>,
    /// Input that has not been parsed yet.
    buffer: BytesMut,
    state: ParserState,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum ParserState {
    /// Before the first part.
    Preamble,
    /// After a delimiter.
    Headers,
    Data,
    End,
}

impl MultipartParser {
    pub(super) fn new(boundary: &str) -> Result<Self, MultipartError> {
        if boundary.is_empty() || boundary.len() > MAX_BOUNDARY_BYTES {
            return Err(MultipartError("its boundary is empty or too long"));
        }
        let delimiter = Finder::new(&format!("\r\n--{boundary}")).into_owned();
        // The first delimiter may be at the very start, without a line break before it.
        Ok(Self { delimiter, buffer: BytesMut::from("\r\n"), state: ParserState::Preamble })
    }

    /// Appends input.
    pub(super) fn push(&mut self, data: &[u8]) {
        self.buffer.extend_from_slice(data);
    }

    /// Returns the next event, or `None` if more input is needed. At most the headers of one part stay buffered.
    pub(super) fn next(&mut self) -> Result<Option<MultipartEvent>, MultipartError> {
        loop {
            match self.state {
                ParserState::End => return Ok(Some(MultipartEvent::End)),
                ParserState::Headers => return self.parse_headers(),
                ParserState::Preamble | ParserState::Data => {
                    let delimiter_index = self.delimiter.find(&self.buffer);
                    let delimiter_len = self.delimiter.needle().len();
                    // Keep the last bytes, which may be the start of a delimiter.
                    let data = self
                        .buffer
                        .split_to(delimiter_index.unwrap_or((self.buffer.len() + 1).saturating_sub(delimiter_len)));
                    let is_data = self.state == ParserState::Data && !data.is_empty();
                    if delimiter_index.is_some() {
                        self.buffer.advance(delimiter_len);
                        self.state = ParserState::Headers;
                    }
                    if is_data {
                        return Ok(Some(MultipartEvent::Data(data.freeze())));
                    }
                    if delimiter_index.is_none() {
                        return Ok(None);
                    }
                }
            }
        }
    }

    /// Parses the rest of the delimiter line and the headers. Two dashes after a delimiter end the body.
    fn parse_headers(&mut self) -> Result<Option<MultipartEvent>, MultipartError> {
        if self.buffer.starts_with(b"--") {
            self.state = ParserState::End;
            self.buffer.clear();
            return Ok(Some(MultipartEvent::End));
        }
        let Some(end) = find(&self.buffer, b"\r\n\r\n") else {
            let is_too_long = self.buffer.len() > MAX_HEADER_BYTES;
            return if is_too_long { Err(MultipartError("the headers of a part are too long")) } else { Ok(None) };
        };
        let text = String::from_utf8_lossy(&self.buffer[..end]).into_owned();
        self.buffer.advance(end + 4);
        self.state = ParserState::Data;
        let mut lines = text.split("\r\n");
        if lines.next().is_some_and(|line| !line.trim().is_empty()) {
            return Err(MultipartError("unexpected text after a boundary"));
        }
        let mut headers = PartHeaders::default();
        for (name, value) in lines.filter_map(|line| line.split_once(':')) {
            match name.trim().to_ascii_lowercase().as_str() {
                "content-disposition" => value.trim().clone_into(&mut headers.disposition),
                "content-type" => headers.media_type = Some(value.trim().to_owned()),
                _ => {}
            }
        }
        Ok(Some(MultipartEvent::Part(headers)))
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    type Parts = Vec<(PartHeaders, Vec<u8>)>;

    /// Feeds the body in chunks, cycling through `lengths`. Returns the parts and whether the body was complete.
    fn parse_in_chunks(body: &[u8], lengths: &[usize]) -> Result<(Parts, bool), MultipartError> {
        let mut parser = MultipartParser::new("x-y")?;
        let (mut parts, mut rest) = (Parts::new(), body);
        for length in lengths.iter().cycle() {
            let (head, tail) = rest.split_at(rest.len().min(*length));
            parser.push(head);
            while let Some(item) = parser.next()? {
                match item {
                    MultipartEvent::Part(headers) => parts.push((headers, Vec::new())),
                    MultipartEvent::Data(data) => parts.last_mut().unwrap().1.extend_from_slice(&data),
                    MultipartEvent::End => return Ok((parts, true)),
                }
            }
            assert!(parser.buffer.len() <= MAX_HEADER_BYTES);
            rest = tail;
            if rest.is_empty() {
                break;
            }
        }
        Ok((parts, false))
    }

    fn headers(disposition: &str, media_type: Option<&str>) -> PartHeaders {
        PartHeaders { disposition: disposition.to_owned(), media_type: media_type.map(str::to_owned) }
    }

    #[test]
    fn splits_parts() {
        let body = b"preamble\r\n--x-y  \r\ncontent-TYPE: text/plain\r\n\
                     Content-Disposition:form-data; name=a\r\n\r\n1\r\n--x-\r\n\
                     --x-y\r\n\r\n\r\n--x-y\r\nX: y\r\n\r\n2\r\n\r\n--x-y--\r\nepilogue";
        let expected = vec![
            (headers("form-data; name=a", Some("text/plain")), b"1\r\n--x-".to_vec()),
            (headers("", None), Vec::new()),
            (headers("", None), b"2\r\n".to_vec()),
        ];
        for length in 1..body.len() {
            assert_eq!(parse_in_chunks(body, &[length]), Ok((expected.clone(), true)), "{length}");
        }
        assert!(!parse_in_chunks(&body[..body.len() - 14], &[7]).unwrap().1);
    }

    #[test]
    fn malformed_bodies_fail_or_stay_incomplete() {
        assert_eq!(parse_in_chunks(b"{}", &[1]), Ok((Vec::new(), false)));
        assert_eq!(parse_in_chunks(b"--x-yz\r\n\r\n", &[1]), Err(MultipartError("unexpected text after a boundary")));
        let long = [b"--x-y\r\nA: ".to_vec(), vec![b'a'; MAX_HEADER_BYTES]].concat();
        assert_eq!(parse_in_chunks(&long, &[4096]), Err(MultipartError("the headers of a part are too long")));
        assert!(MultipartParser::new("").is_err() && MultipartParser::new(&"x".repeat(201)).is_err());
    }

    proptest! {
        #[test]
        fn contents_round_trip_for_any_chunking(
            // Biased towards the bytes of a delimiter.
            contents in vec(
                vec(prop_oneof![Just(b'\r'), Just(b'\n'), Just(b'-'), Just(b'x'), any::<u8>()], 0..200),
                0..4,
            ),
            lengths in vec(1usize..90, 1..5),
        ) {
            prop_assume!(
                contents.iter().all(|content| find(&[b"\r\n", &content[..]].concat(), b"\r\n--x-y").is_none())
            );
            let mut body = Vec::new();
            for content in &contents {
                body.extend_from_slice(b"--x-y\r\nContent-Disposition: d\r\n\r\n");
                body.extend_from_slice(content);
                body.extend_from_slice(b"\r\n");
            }
            body.extend_from_slice(b"--x-y--");
            let expected = contents.into_iter().map(|content| (headers("d", None), content)).collect();
            prop_assert_eq!(parse_in_chunks(&body, &lengths), Ok((expected, true)));
        }

        #[test]
        fn arbitrary_input_does_not_panic(
            body in vec(
                prop_oneof![Just(b"\r\n--x-y".to_vec()), Just(b"\r\n\r\n".to_vec()), vec(any::<u8>(), 0..9)],
                0..20,
            ),
            length in 1usize..40,
        ) {
            let _ = parse_in_chunks(&body.concat(), &[length]);
        }
    }
}
