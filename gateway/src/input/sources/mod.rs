//! The sources of inputs. The gateway's broker and `admin::webhooks` append to an input's queue themselves, whereas
//! another broker or a stream is read by a task.

mod broker;
pub(crate) mod spec;
mod stream;
pub(crate) mod stream_source;

use std::sync::Arc;

use futures_util::future::BoxFuture;
use tokio_util::sync::CancellationToken;

use self::broker::BrokerReader;
use self::spec::InputSource;
use self::stream::StreamReader;
use super::context::InputContext;
use super::queue::InputQueue;
use crate::access::Principal;
use crate::core::error::ApiError;

/// Checks that the user may read the source. Returns the `input.source_position` at which a new input starts.
pub(super) async fn prepare(
    context: &InputContext,
    principal: &Principal,
    source: &InputSource,
) -> Result<Option<String>, ApiError> {
    match source {
        InputSource::Topic | InputSource::Webhook(_) => Ok(None),
        InputSource::Broker(broker) => Ok(broker.check_allowed(&context.app.push_manager).map(|()| None)?),
        InputSource::Stream(name) => Ok(Some(context.streams.end_position(principal, name)?.to_row())),
    }
}

/// Returns the task that reads the source until `stop` is cancelled, if the source needs one.
pub(super) fn read(
    context: Arc<InputContext>,
    queue: Arc<InputQueue>,
    source: InputSource,
    filter: Arc<str>,
    stop: CancellationToken,
) -> Option<BoxFuture<'static, ()>> {
    match source {
        InputSource::Topic | InputSource::Webhook(_) => None,
        InputSource::Broker(spec) => Some(Box::pin(BrokerReader { context, queue, spec, filter, stop }.run())),
        InputSource::Stream(name) => Some(Box::pin(StreamReader { context, queue, name, filter, stop }.run())),
    }
}
