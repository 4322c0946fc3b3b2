//! Parses the query parameters that select records, and reads the matching records page by page.

use std::borrow::Cow;
use std::sync::Arc;

use prost::Message as _;
use tidegate_base::json::InvalidInput;
use tidegate_server::http::request::parameter;
use tidegate_server::mqtt::topics::TopicTree;
use tidegate_store::StoreError;

use super::key_validation;
use crate::live::{PublicationKey, for_each_match};
use crate::log::envelope::KeyEnvelope;
use crate::log::{EXTERNAL_ORIGIN, LogMark, LogRecord, ReadPosition, RecordLocation, SearchQuery, SearchResult};
use crate::streams::Stream;

const PARAMETERS: [&str; 7] = ["origin", "partition", "offset", "after", "key", "max", "follow"];
const DEFAULT_PAGE_SIZE: usize = 100;
const MAX_PAGE_SIZE: usize = 1000;
/// A page ends once its envelopes reach this size.
const MAX_PAGE_BYTES: usize = 4 << 20;
/// Bounds the work per page when the key index cannot narrow a filter.
const MAX_SCANNED_RECORDS: usize = 20_000;

/// Which records to read, and the current read position.
pub(super) struct RecordSelection {
    from: ReadPosition,
    /// When reading all partitions, restricts them to this origin.
    origin: Option<Arc<str>>,
    filter: Option<(String, TopicTree<()>)>,
    max_records: usize,
    /// Whether to keep streaming new records.
    pub(super) is_following: bool,
    /// Whether the request specifies a start position.
    has_start: bool,
}

/// One page of matching records.
pub(super) struct RecordPage {
    pub(super) records: Vec<LogRecord>,
    /// Whether more records may be available right now.
    pub(super) has_more: bool,
}

/// Rejects any query parameter that is not in `names`.
pub(super) fn check_parameter_names(
    query: &[(Cow<'_, str>, Cow<'_, str>)],
    names: &[&str],
) -> Result<(), InvalidInput> {
    match query.iter().find(|(name, _)| !names.contains(&&**name)) {
        Some((name, _)) => {
            Err(InvalidInput::new(name, format!("is not a parameter; the supported ones are {}", names.join(", "))))
        }
        None => Ok(()),
    }
}

/// Parses the `max` parameter.
pub(super) fn parse_page_size(query: &[(Cow<'_, str>, Cow<'_, str>)]) -> Result<usize, InvalidInput> {
    match parameter(query, "max").map(str::parse::<u64>) {
        None => Ok(DEFAULT_PAGE_SIZE),
        Some(Ok(max @ 1..=1000)) => Ok(max as usize),
        Some(Ok(_)) => Err(InvalidInput::new("max", format!("must be from 1 to {MAX_PAGE_SIZE}"))),
        Some(Err(_)) => Err(InvalidInput::new("max", "must be a whole number")),
    }
}

impl RecordSelection {
    pub(super) fn parse(query: &[(Cow<'_, str>, Cow<'_, str>)]) -> Result<Self, InvalidInput> {
        check_parameter_names(query, &PARAMETERS)?;
        let text = |name: &str| parameter(query, name);
        let number = |name: &str| text(name).map(str::parse::<u64>).transpose();
        let integer = |name| number(name).map_err(|_| InvalidInput::new(name, "must be a whole number"));
        let origin = text("origin").map(Arc::from);
        let partition = integer("partition")?;
        let offset = integer("offset")?;
        let after = integer("after")?;
        let from = match (partition, offset, after) {
            (Some(_), _, Some(_)) => {
                return Err(InvalidInput::new("after", "applies to all partitions; use offset with partition"));
            }
            (None, Some(_), _) => return Err(InvalidInput::new("offset", "needs a partition")),
            (Some(partition), offset, None) => ReadPosition::Offset(RecordLocation {
                origin: origin.clone().unwrap_or_else(|| EXTERNAL_ORIGIN.into()),
                partition: u32::try_from(partition).map_err(|_| InvalidInput::new("partition", "is out of range"))?,
                offset: offset.unwrap_or_default(),
            }),
            (None, None, after) => ReadPosition::Mark(LogMark(after.unwrap_or_default())),
        };
        let filter = text("key").map(|filter| {
            key_validation::check_key_filter(filter)?;
            let mut tree = TopicTree::default();
            *tree.entry(filter) = Some(());
            Ok((filter.to_owned(), tree))
        });
        let max_records = parse_page_size(query)?;
        let is_following = match text("follow") {
            None | Some("false") => false,
            Some("true") => true,
            Some(_) => return Err(InvalidInput::new("follow", "must be true or false")),
        };
        let has_start = partition.is_some() || after.is_some();
        Ok(Self { from, origin, filter: filter.transpose()?, max_records, is_following, has_start })
    }

    /// Without an explicit start position, follow only the records after `newest`.
    pub(super) fn default_start_to(&mut self, newest: LogMark) {
        if !self.has_start {
            self.from = ReadPosition::Mark(newest);
        }
    }

    /// Reads the next page and advances the position past it.
    pub(super) async fn next_page(&mut self, stream: &Stream) -> Result<RecordPage, StoreError> {
        let mut records = Vec::new();
        let mut scanned = 0;
        let mut bytes = 0;
        loop {
            // Once the filter has rejected a record, read larger batches, since matches may be sparse.
            let max = if scanned > records.len() { MAX_PAGE_SIZE } else { self.max_records - records.len() };
            let filter = self.filter.as_ref().map(|(filter, _)| filter.as_str());
            let query = SearchQuery { from: &self.from, origin: self.origin.as_deref(), filter };
            let SearchResult { records: found, next, has_more } = stream.search(query, max).await?;
            scanned += found.len();
            for record in found {
                match &mut self.from {
                    ReadPosition::Offset(location) => location.offset = record.location.offset + 1,
                    ReadPosition::Mark(mark) => *mark = record.mark,
                }
                if self.matches_filter(&record) {
                    bytes += record.bytes();
                    records.push(record);
                    if records.len() == self.max_records || bytes >= MAX_PAGE_BYTES {
                        return Ok(RecordPage { records, has_more: true });
                    }
                }
            }
            self.from = next;
            if !has_more || scanned >= MAX_SCANNED_RECORDS {
                return Ok(RecordPage { records, has_more });
            }
        }
    }

    fn matches_filter(&self, record: &LogRecord) -> bool {
        let Some((_, filter)) = &self.filter else { return true };
        let Ok(KeyEnvelope { key, .. }) = KeyEnvelope::decode(record.key_envelope.clone()) else { return false };
        let mut is_match = false;
        if let Ok(key) = PublicationKey::parse(&key) {
            for_each_match(filter, &key, &mut |_, ()| is_match = true);
        }
        is_match
    }

    /// Returns the query string for the next page.
    pub(super) fn to_query_string(&self) -> String {
        let mut query = form_urlencoded::Serializer::new(String::new());
        match &self.from {
            ReadPosition::Offset(location) => {
                query.append_pair("origin", &location.origin);
                query.append_pair("partition", &location.partition.to_string());
                query.append_pair("offset", &location.offset.to_string());
            }
            ReadPosition::Mark(mark) => {
                if let Some(origin) = &self.origin {
                    query.append_pair("origin", origin);
                }
                query.append_pair("after", &mark.0.to_string());
            }
        }
        if let Some((filter, _)) = &self.filter {
            query.append_pair("key", filter);
        }
        query.append_pair("max", &self.max_records.to_string());
        query.finish()
    }
}
