//! Lets push consumers forward the messages of a topic into a stream.

use futures_util::FutureExt as _;
use futures_util::future::{BoxFuture, ready};

use super::{NewPublication, Publisher, Streams};
use crate::dsh::live::check_key;
use crate::dsh::log::{EXTERNAL, Qos, Refused};
use crate::engine::push::stream::{self, ForwardError, StreamMessage};

impl stream::StreamSink for Streams {
    fn has_stream(&self, name: &str) -> bool {
        self.get(name).is_some()
    }

    fn publish(&self, message: StreamMessage) -> BoxFuture<'static, BoxFuture<'static, Result<(), ForwardError>>> {
        let StreamMessage { stream: name, tenant, publisher, topic, payload, retained, may_be_dropped } = message;
        let refused = |reason: String| ready(ready(Err(ForwardError { is_permanent: true, reason })).boxed()).boxed();
        let Some(stream) = self.get(&name) else { return refused(format!("there is no stream '{name}'")) };
        if tenant.as_str() == EXTERNAL {
            return refused("the tenant 'dsh' cannot write records".to_owned());
        }
        if let Err(error) = stream.check_tenant(&tenant) {
            return refused(error.to_string());
        }
        if let Err(reason) = check_key(&topic) {
            return refused(format!("the topic cannot be used: {reason}"));
        }
        let publisher = Publisher::service(tenant.as_str(), &publisher);
        let publication = NewPublication {
            key: topic,
            payload: Some(payload),
            retained,
            qos: if may_be_dropped { Qos::BestEffort } else { Qos::Reliable },
            ..NewPublication::default()
        };
        let written = |written| match written {
            Ok(_) => Ok(()),
            Err(refused) => {
                let is_lasting = matches!(refused, Refused::TooLarge { .. } | Refused::Deleted);
                Err(ForwardError { is_permanent: is_lasting, reason: refused.to_string() })
            }
        };
        #[allow(
            clippy::async_yields_async,
            reason = "the outer future queues the message, the inner one awaits its commit"
        )]
        let placed = async move { stream.publish(&publisher, publication).await };
        placed.map(move |receipt| receipt.map(written).boxed()).boxed()
    }
}
