//! A streaming parser for `multipart/form-data` bodies (RFC 7578, RFC 2046). It does no I/O.

use bytes::{Buf as _, Bytes, BytesMut};
use memchr::memmem::{Finder, find};

/// Maximum size of the headers of one part.
const HEADER_BYTES: usize = 16 << 10;
/// The standard allows only 70.
const BOUNDARY_BYTES: usize = 200;

/// An event that the parser emits.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Item {
    /// The start of a part.
    Part(Headers),
    /// Some bytes of the current part.
    Data(Bytes),
    /// The end of the body. Anything after it is ignored.
    End,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Headers {
    /// `Content-Disposition`, which contains the part's name.
    pub(super) disposition: String,
    /// `Content-Type`.
    pub(super) media_type: Option<String>,
}

/// The body is not valid multipart data.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("The body is not multipart/form-data: {0}.")]
pub(super) struct Malformed(pub(super) &'static str);

pub(super) struct Parser {
    /// The byte sequence that ends a part.
    delimiter: Finder<'static>,
    /// Input that has not been parsed yet.
    buffer: BytesMut,
    place: Place,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Place {
    /// Before the first part.
    Preamble,
    /// After a delimiter.
    Headers,
    Data,
    End,
}

impl Parser {
    pub(super) fn new(boundary: &str) -> Result<Self, Malformed> {
        if boundary.is_empty() || boundary.len() > BOUNDARY_BYTES {
            return Err(Malformed("its boundary is empty or too long"));
        }
        let delimiter = Finder::new(&format!("\r\n--{boundary}")).into_owned();
        // The first delimiter may be at the very start, without a line break before it.
        Ok(Self { delimiter, buffer: BytesMut::from("\r\n"), place: Place::Preamble })
    }

    /// Appends input.
    pub(super) fn push(&mut self, data: &[u8]) {
        self.buffer.extend_from_slice(data);
    }

    /// Returns the next event, or `None` if more input is needed. At most the headers of one part stay buffered.
    pub(super) fn next(&mut self) -> Result<Option<Item>, Malformed> {
        loop {
            match self.place {
                Place::End => return Ok(Some(Item::End)),
                Place::Headers => return self.headers(),
                Place::Preamble | Place::Data => {
                    let found = self.delimiter.find(&self.buffer);
                    let length = self.delimiter.needle().len();
                    // Keep the last bytes, which may be the start of a delimiter.
                    let data = self.buffer.split_to(found.unwrap_or((self.buffer.len() + 1).saturating_sub(length)));
                    let is_data = self.place == Place::Data && !data.is_empty();
                    if found.is_some() {
                        self.buffer.advance(length);
                        self.place = Place::Headers;
                    }
                    if is_data {
                        return Ok(Some(Item::Data(data.freeze())));
                    }
                    if found.is_none() {
                        return Ok(None);
                    }
                }
            }
        }
    }

    /// Parses the rest of the delimiter line and the headers. Two dashes after a delimiter end the body.
    fn headers(&mut self) -> Result<Option<Item>, Malformed> {
        if self.buffer.starts_with(b"--") {
            self.place = Place::End;
            self.buffer.clear();
            return Ok(Some(Item::End));
        }
        let Some(end) = find(&self.buffer, b"\r\n\r\n") else {
            let is_long = self.buffer.len() > HEADER_BYTES;
            return if is_long { Err(Malformed("the headers of a part are too long")) } else { Ok(None) };
        };
        let text = String::from_utf8_lossy(&self.buffer[..end]).into_owned();
        self.buffer.advance(end + 4);
        self.place = Place::Data;
        let mut lines = text.split("\r\n");
        if lines.next().is_some_and(|line| !line.trim().is_empty()) {
            return Err(Malformed("something follows a boundary"));
        }
        let mut headers = Headers::default();
        for (name, value) in lines.filter_map(|line| line.split_once(':')) {
            match name.trim().to_ascii_lowercase().as_str() {
                "content-disposition" => value.trim().clone_into(&mut headers.disposition),
                "content-type" => headers.media_type = Some(value.trim().to_owned()),
                _ => {}
            }
        }
        Ok(Some(Item::Part(headers)))
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    type Parts = Vec<(Headers, Vec<u8>)>;

    /// Feeds the body in chunks, cycling through `lengths`. Returns the parts and whether the body was complete.
    fn parsed(body: &[u8], lengths: &[usize]) -> Result<(Parts, bool), Malformed> {
        let mut parser = Parser::new("x-y")?;
        let (mut parts, mut rest) = (Parts::new(), body);
        for length in lengths.iter().cycle() {
            let (now, later) = rest.split_at(rest.len().min(*length));
            parser.push(now);
            while let Some(item) = parser.next()? {
                match item {
                    Item::Part(headers) => parts.push((headers, Vec::new())),
                    Item::Data(data) => parts.last_mut().unwrap().1.extend_from_slice(&data),
                    Item::End => return Ok((parts, true)),
                }
            }
            assert!(parser.buffer.len() <= HEADER_BYTES);
            rest = later;
            if rest.is_empty() {
                break;
            }
        }
        Ok((parts, false))
    }

    fn headers(disposition: &str, media_type: Option<&str>) -> Headers {
        Headers { disposition: disposition.to_owned(), media_type: media_type.map(str::to_owned) }
    }

    #[test]
    fn parts_are_told_apart() {
        let body = b"preamble\r\n--x-y  \r\ncontent-TYPE: text/plain\r\nContent-Disposition:form-data; name=a\r\n\r\n1\r\n--x-\r\n\
                     --x-y\r\n\r\n\r\n--x-y\r\nX: y\r\n\r\n2\r\n\r\n--x-y--\r\nepilogue";
        let expected = vec![
            (headers("form-data; name=a", Some("text/plain")), b"1\r\n--x-".to_vec()),
            (headers("", None), Vec::new()),
            (headers("", None), b"2\r\n".to_vec()),
        ];
        for length in 1..body.len() {
            assert_eq!(parsed(body, &[length]), Ok((expected.clone(), true)), "{length}");
        }
        assert!(!parsed(&body[..body.len() - 14], &[7]).unwrap().1);
    }

    #[test]
    fn what_is_no_form_is_refused_or_has_no_end() {
        assert_eq!(parsed(b"{}", &[1]), Ok((Vec::new(), false)));
        assert_eq!(parsed(b"--x-yz\r\n\r\n", &[1]), Err(Malformed("something follows a boundary")));
        let long = [b"--x-y\r\nA: ".to_vec(), vec![b'a'; HEADER_BYTES]].concat();
        assert_eq!(parsed(&long, &[4096]), Err(Malformed("the headers of a part are too long")));
        assert!(Parser::new("").is_err() && Parser::new(&"x".repeat(201)).is_err());
    }

    proptest! {
        #[test]
        fn any_contents_come_back_however_they_arrive(
            // Biased towards the bytes of a delimiter.
            contents in vec(vec(prop_oneof![Just(b'\r'), Just(b'\n'), Just(b'-'), Just(b'x'), any::<u8>()], 0..200), 0..4),
            lengths in vec(1usize..90, 1..5),
        ) {
            prop_assume!(contents.iter().all(|content| find(&[b"\r\n", &content[..]].concat(), b"\r\n--x-y").is_none()));
            let mut body = Vec::new();
            for content in &contents {
                body.extend_from_slice(b"--x-y\r\nContent-Disposition: d\r\n\r\n");
                body.extend_from_slice(content);
                body.extend_from_slice(b"\r\n");
            }
            body.extend_from_slice(b"--x-y--");
            let expected = contents.into_iter().map(|content| (headers("d", None), content)).collect();
            prop_assert_eq!(parsed(&body, &lengths), Ok((expected, true)));
        }

        #[test]
        fn any_bytes_are_read_or_refused(
            body in vec(prop_oneof![Just(b"\r\n--x-y".to_vec()), Just(b"\r\n\r\n".to_vec()), vec(any::<u8>(), 0..9)], 0..20),
            length in 1usize..40,
        ) {
            let _ = parsed(&body.concat(), &[length]);
        }
    }
}
