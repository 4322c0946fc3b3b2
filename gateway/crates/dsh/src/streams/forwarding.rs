//! Lets outputs forward the messages of a topic into a stream.

use futures_util::FutureExt as _;
use futures_util::future::{BoxFuture, ready};
use tidegate_engine::output::kinds::stream::transport as stream;
use tidegate_engine::output::kinds::stream::transport::{StreamMessage, StreamPublishError};

use super::{NewPublication, StreamPublisher, StreamRegistry};
use crate::live::check_key;
use crate::log::{EXTERNAL_ORIGIN, Qos, RecordAppendError};

impl stream::StreamSink for StreamRegistry {
    fn has_stream(&self, name: &str) -> bool {
        self.get(name).is_some()
    }

    fn publish(
        &self,
        message: StreamMessage,
    ) -> BoxFuture<'static, BoxFuture<'static, Result<(), StreamPublishError>>> {
        let StreamMessage { stream: name, tenant, publisher, topic, payload, retained, may_be_dropped } = message;
        let fail = |error: StreamPublishError| ready(ready(Err(error)).boxed()).boxed();
        let reject = |reason: String| fail(StreamPublishError::Refused(reason));
        let Some(stream) = self.get(&name) else { return reject(format!("there is no stream '{name}'")) };
        if tenant.as_str() == EXTERNAL_ORIGIN {
            return reject("the tenant 'dsh' cannot write records".to_owned());
        }
        if let Err(error) = stream.check_tenant(&tenant) {
            return reject(error.to_string());
        }
        if let Err(reason) = check_key(&topic) {
            return fail(StreamPublishError::InvalidMessage(format!("the topic cannot be used: {reason}")));
        }
        let publisher = StreamPublisher::service(tenant.as_str(), &publisher);
        let publication = NewPublication {
            key: topic,
            payload: Some(payload),
            retained,
            qos: if may_be_dropped { Qos::BestEffort } else { Qos::Reliable },
            ..NewPublication::default()
        };
        let to_outcome = |result| match result {
            Ok(_) => Ok(()),
            Err(error @ (RecordAppendError::TooLarge { .. } | RecordAppendError::TooLargeForKafka { .. })) => {
                Err(StreamPublishError::InvalidMessage(error.to_string()))
            }
            Err(error @ RecordAppendError::Deleted) => Err(StreamPublishError::Refused(error.to_string())),
            Err(error) => Err(StreamPublishError::Unavailable(error.to_string())),
        };
        #[allow(
            clippy::async_yields_async,
            reason = "the outer future queues the message, the inner one awaits its commit"
        )]
        let queued = async move { stream.publish(&publisher, publication).await };
        queued.map(move |receipt| receipt.map(to_outcome).boxed()).boxed()
    }
}
