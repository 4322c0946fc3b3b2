//! Inputs that read one of the gateway's streams.

mod reader;

use futures_util::future::BoxFuture;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use tidegate_base::json::MAX_NAME_CHARS;
use tidegate_core::error::ApiError;
use tidegate_engine::output::kinds::UsedItem;
use tidegate_server::access::Principal;

use self::reader::StreamReader;
use super::{InputSource, ReaderContext, SourceKind};
use crate::context::InputContext;

pub(super) static KIND: SourceKind = SourceKind::new::<NamedStream>("stream", "stream");

/// The name of a stream to read, starting with its next record. A record's key is the message's topic, so `topic` is
/// relative to the stream. You need `ROLE_TIDEGATE_STREAM_DATA`, and the stream must be open to your tenant.
#[derive(Clone, Serialize, Deserialize, JsonSchema)]
struct NamedStream(#[schemars(length(max = MAX_NAME_CHARS))] String);

impl InputSource for NamedStream {
    fn kind(&self) -> &'static SourceKind {
        &KIND
    }

    fn default_topic(&self) -> Option<&'static str> {
        Some("#")
    }

    fn start_position(&self, context: &InputContext, principal: &Principal) -> Result<Option<String>, ApiError> {
        let streams =
            context.streams.as_ref().ok_or_else(|| ApiError::unprocessable("This gateway has no streams."))?;
        Ok(Some(streams.end_position(principal, &self.0)?.to_row()))
    }

    fn reader(
        &self,
        ReaderContext { context, queue, filter, stop, .. }: ReaderContext,
    ) -> Option<BoxFuture<'static, ()>> {
        let streams = context.streams.clone()?;
        Some(Box::pin(StreamReader { context, streams, queue, name: self.0.clone(), filter, stop }.run()))
    }

    fn used_item(&self) -> Option<UsedItem<'_>> {
        Some(UsedItem { section: "streams", name: &self.0 })
    }

    fn summary(&self) -> String {
        format!("stream {}", self.0)
    }

    fn peer_name(&self) -> &'static str {
        "stream"
    }
}
