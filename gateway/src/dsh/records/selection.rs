//! Parses the query parameters that select records, and reads the matching records page by page.

use std::borrow::Cow;
use std::sync::Arc;

use prost::Message as _;

use super::keys;
use crate::base::json::InvalidInput;
use crate::dsh::live::{Key, Tree, reached};
use crate::dsh::log::envelope::KeyEnvelope;
use crate::dsh::log::{EXTERNAL, Mark, Place, Position, Query, Record, SearchResult};
use crate::dsh::streams::Stream;
use crate::http::request::parameter;
use crate::store::StoreError;

const PARAMETERS: [&str; 7] = ["origin", "partition", "offset", "after", "key", "max", "follow"];
const DEFAULT: usize = 100;
const MOST: usize = 1000;
/// A page ends once its envelopes reach this size.
const BYTES: usize = 4 << 20;
/// Bounds the work per page when the key index cannot narrow a filter.
const LOOKED_AT: usize = 20_000;

/// Which records to read, and the current read position.
pub(super) struct Selection {
    from: Position,
    /// When reading all partitions, restricts them to this origin.
    origin: Option<Arc<str>>,
    filter: Option<(String, Tree<()>)>,
    most: usize,
    /// Whether to keep streaming new records.
    pub(super) follows: bool,
    /// Whether the request specifies a start position.
    has_start: bool,
}

/// One page of matching records.
pub(super) struct Page {
    pub(super) records: Vec<Record>,
    /// Whether more records may be available right now.
    pub(super) more: bool,
}

/// Rejects any query parameter that is not in `names`.
pub(super) fn check_names(query: &[(Cow<'_, str>, Cow<'_, str>)], names: &[&str]) -> Result<(), InvalidInput> {
    match query.iter().find(|(name, _)| !names.contains(&&**name)) {
        Some((name, _)) => {
            Err(InvalidInput::new(name, format!("is not a parameter; the supported ones are {}", names.join(", "))))
        }
        None => Ok(()),
    }
}

/// Parses the `max` parameter.
pub(super) fn page_size(query: &[(Cow<'_, str>, Cow<'_, str>)]) -> Result<usize, InvalidInput> {
    match parameter(query, "max").map(str::parse::<u64>) {
        None => Ok(DEFAULT),
        Some(Ok(max @ 1..=1000)) => Ok(max as usize),
        Some(Ok(_)) => Err(InvalidInput::new("max", format!("must be from 1 to {MOST}"))),
        Some(Err(_)) => Err(InvalidInput::new("max", "must be a whole number")),
    }
}

impl Selection {
    pub(super) fn parse(query: &[(Cow<'_, str>, Cow<'_, str>)]) -> Result<Self, InvalidInput> {
        check_names(query, &PARAMETERS)?;
        let text = |name: &str| parameter(query, name);
        let number = |name: &str| text(name).map(str::parse::<u64>).transpose();
        let whole = |name| number(name).map_err(|_| InvalidInput::new(name, "must be a whole number"));
        let origin = text("origin").map(Arc::from);
        let (partition, offset, after) = (whole("partition")?, whole("offset")?, whole("after")?);
        let from = match (partition, offset, after) {
            (Some(_), _, Some(_)) => {
                return Err(InvalidInput::new("after", "applies to all partitions; use offset with partition"));
            }
            (None, Some(_), _) => return Err(InvalidInput::new("offset", "needs a partition")),
            (Some(partition), offset, None) => Position::Place(Place {
                origin: origin.clone().unwrap_or_else(|| EXTERNAL.into()),
                partition: u32::try_from(partition).map_err(|_| InvalidInput::new("partition", "is out of range"))?,
                offset: offset.unwrap_or_default(),
            }),
            (None, None, after) => Position::Mark(Mark(after.unwrap_or_default())),
        };
        let filter = text("key").map(|filter| {
            keys::filter(filter)?;
            let mut tree = Tree::default();
            *tree.place(filter) = Some(());
            Ok((filter.to_owned(), tree))
        });
        let most = page_size(query)?;
        let follows = match text("follow") {
            None | Some("false") => false,
            Some("true") => true,
            Some(_) => return Err(InvalidInput::new("follow", "must be true or false")),
        };
        let has_start = partition.is_some() || after.is_some();
        Ok(Self { from, origin, filter: filter.transpose()?, most, follows, has_start })
    }

    /// Without an explicit start position, follow only the records after `newest`.
    pub(super) fn begin(&mut self, newest: Mark) {
        if !self.has_start {
            self.from = Position::Mark(newest);
        }
    }

    /// Reads the next page and advances the position past it.
    pub(super) async fn next(&mut self, stream: &Stream) -> Result<Page, StoreError> {
        let (mut records, mut looked_at, mut bytes) = (Vec::new(), 0, 0);
        loop {
            // Once the filter has rejected a record, read larger batches, since matches may be sparse.
            let max = if looked_at > records.len() { MOST } else { self.most - records.len() };
            let filter = self.filter.as_ref().map(|(filter, _)| filter.as_str());
            let query = Query { from: &self.from, origin: self.origin.as_deref(), filter };
            let SearchResult { records: found, next, more } = stream.search(query, max).await?;
            looked_at += found.len();
            for record in found {
                match &mut self.from {
                    Position::Place(place) => place.offset = record.place.offset + 1,
                    Position::Mark(mark) => *mark = record.mark,
                }
                if self.takes(&record) {
                    bytes += record.bytes();
                    records.push(record);
                    if records.len() == self.most || bytes >= BYTES {
                        return Ok(Page { records, more: true });
                    }
                }
            }
            self.from = next;
            if !more || looked_at >= LOOKED_AT {
                return Ok(Page { records, more });
            }
        }
    }

    fn takes(&self, record: &Record) -> bool {
        let Some((_, filter)) = &self.filter else { return true };
        let Ok(KeyEnvelope { key, .. }) = KeyEnvelope::decode(record.key_envelope.clone()) else { return false };
        let mut is_reached = false;
        if let Ok(key) = Key::parse(&key) {
            reached(filter, &key, &mut |_, ()| is_reached = true);
        }
        is_reached
    }

    /// Returns the query string for the next page.
    pub(super) fn query(&self) -> String {
        let mut query = form_urlencoded::Serializer::new(String::new());
        match &self.from {
            Position::Place(place) => {
                query.append_pair("origin", &place.origin);
                query.append_pair("partition", &place.partition.to_string());
                query.append_pair("offset", &place.offset.to_string());
            }
            Position::Mark(mark) => {
                if let Some(origin) = &self.origin {
                    query.append_pair("origin", origin);
                }
                query.append_pair("after", &mark.0.to_string());
            }
        }
        if let Some((filter, _)) = &self.filter {
            query.append_pair("key", filter);
        }
        query.append_pair("max", &self.most.to_string());
        query.finish()
    }
}
