//! Lets inputs read the records of a stream as raw messages.

use futures_util::future::BoxFuture;
use prost::Message as _;
use tidegate_base::json::InvalidInput;
use tidegate_base::raw_message::RawMessage;
use tidegate_core::error::ApiError;
use tidegate_input::sources::stream_source::{
    StreamBatch, StreamPosition, StreamReadError, StreamReadRequest, StreamSource,
};
use tidegate_server::access::{Principal, Role};

use super::StreamRegistry;
use crate::live::{PublicationKey, for_each_match};
use crate::log::envelope::{KeyEnvelope, PublisherIdentity};
use crate::log::{LogMark, LogRecord, ReadPosition, SearchQuery, SearchResult};

const MAX_BATCH_RECORDS: usize = 256;

impl StreamSource for StreamRegistry {
    fn end_position(&self, principal: &Principal, name: &str) -> Result<StreamPosition, ApiError> {
        principal.require(Role::TidegateStreamData)?;
        let stream = self.get(name);
        let stream = stream.ok_or_else(|| InvalidInput::new("stream", "there is no such stream; create it first"))?;
        stream.check_tenant(&principal.tenant)?;
        let LogMark(mark) = *stream.watch_newest().borrow();
        Ok(StreamPosition { created_ms: stream.created_ms, mark })
    }

    fn read<'a>(&'a self, request: StreamReadRequest<'a>) -> BoxFuture<'a, Result<StreamBatch, StreamReadError>> {
        Box::pin(read_batch(self, request))
    }
}

async fn read_batch(streams: &StreamRegistry, request: StreamReadRequest<'_>) -> Result<StreamBatch, StreamReadError> {
    let stream = streams.get(request.stream).ok_or(StreamReadError::Deleted)?;
    // Watch before reading, so that no record is missed in between.
    let mut newest = stream.watch_newest();
    newest.mark_unchanged();
    stream.check_tenant(request.tenant).map_err(|error| StreamReadError::Forbidden(error.to_string()))?;

    let is_same_stream = request.after.created_ms == stream.created_ms;
    let after = if is_same_stream { LogMark(request.after.mark) } else { LogMark::default() };
    let query = SearchQuery { from: &ReadPosition::Mark(after), origin: None, filter: Some(request.filter) };
    let SearchResult { records, next, has_more } = stream.search(query, MAX_BATCH_RECORDS).await?;
    let ReadPosition::Mark(LogMark(mark)) = next else { unreachable!("a search from a mark ends at a mark") };
    let messages = records.iter().filter_map(|record| to_message(record, &request)).collect();

    let deleted = stream.deleted.clone();
    let changed = async move {
        tokio::select! {
            () = deleted.cancelled() => {}
            Ok(()) = newest.changed() => {}
        }
    };
    let end = StreamPosition { created_ms: stream.created_ms, mark };
    Ok(StreamBatch { messages, end, has_more, changed: Box::pin(changed) })
}

/// Returns `None` for a record that is invalid, does not match, or only clears a latest value.
fn to_message(record: &LogRecord, request: &StreamReadRequest<'_>) -> Option<RawMessage> {
    let publication = record.publication().ok()?;
    let mut topic = None;
    // A wildcard publication gets the topic on which an MQTT subscriber would receive it.
    let key = PublicationKey::parse(&publication.key).ok()?;
    for_each_match(request.filter_tree, &key, &mut |levels, ()| topic = Some(levels.join("/")));
    let (topic, payload) = (topic?, publication.payload.as_ref()?.to_vec());
    let identity = KeyEnvelope::decode(record.key_envelope.clone()).ok()?.header.and_then(|header| header.identifier);
    let publisher = identity.as_ref().map(PublisherIdentity::name).filter(|name| !name.is_empty());
    Some(RawMessage {
        topic,
        client_id: publisher.unwrap_or(request.default_client_id).to_owned(),
        payload,
        time_ms: record.time_ms,
        properties: Vec::new(),
        transport: "stream".to_owned(),
        user: None,
        is_replay: false,
        is_resent: false,
        max_delay_ms: 0,
    })
}
