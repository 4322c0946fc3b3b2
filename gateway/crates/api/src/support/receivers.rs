//! Finds the output or the consumer that a route is about. Both kinds of receiver have the same routes, below
//! `/tidegate/v1/consumers/{id}` and `/tidegate/v1/topics/persistent/{topic}/consumers/{consumer}`.

use std::sync::Arc;

use serde::Deserialize;
use tidegate_core::data_guard::DataOwner;
use tidegate_core::error::ApiError;
use tidegate_core::subscriptions::errors::no_history;
use tidegate_core::subscriptions::subscription::check_extended_name;
use tidegate_engine::dead_letters::ConsumerList;
use tidegate_engine::output::Output;
use tidegate_feature::{Gateway, GatewayRoute};
use tidegate_server::http::caller::Caller;
use tidegate_server::http::openapi::Parameter;
use tidegate_server::http::routes::HttpRoute;

use crate::outputs::handlers::find_in_tenant;
use crate::topics::{TOPICS_PATH, topic_key};

/// The path parameters. An output has an `id`, and a consumer a `topic` and a name.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct ReceiverPath {
    id: Option<String>,
    pub(crate) topic: String,
    pub(crate) consumer: String,
}

pub(crate) enum Receiver {
    Output(Arc<Output>),
    Consumer(ConsumerList),
}

impl Receiver {
    /// Also checks that the caller may read the receiver's data.
    pub(crate) fn find(app: &Gateway, caller: &Caller, path: &ReceiverPath) -> Result<Self, ApiError> {
        let receiver = match &path.id {
            Some(id) => Self::Output(find_in_tenant(app, &caller.principal.tenant, id)?),
            None => Self::Consumer(find_consumer(app, caller, path)?),
        };
        receiver.as_owner().check_read(app, &caller.principal)?;
        Ok(receiver)
    }

    /// Also checks that the caller may discard the receiver's data, or send it some.
    pub(crate) fn find_to_change(app: &Gateway, caller: &Caller, path: &ReceiverPath) -> Result<Self, ApiError> {
        let receiver = Self::find(app, caller, path)?;
        receiver.as_owner().check_discard(app, &caller.principal)?;
        Ok(receiver)
    }

    fn as_owner(&self) -> DataOwner<'_> {
        match self {
            Self::Output(output) => DataOwner::Receiver(&output.topic, &output.consumer),
            Self::Consumer(list) => DataOwner::Receiver(list.topic.key(), &list.consumer),
        }
    }
}

/// Checking the name excludes the gateway's internal queues.
pub(crate) fn find_consumer(app: &Gateway, caller: &Caller, path: &ReceiverPath) -> Result<ConsumerList, ApiError> {
    let key = topic_key(app, &caller.principal.tenant, "persistent", &path.topic)?;
    if let Some(owner) = app.routes.topic_owner(&key) {
        let advice = "There is nothing to replay. It also has no dead letters and nothing to skip, because it drops \
                      the notifications that its endpoint refuses.";
        return Err(no_history(&*owner, advice));
    }
    if key.owning_output().is_some() || app.outputs.of_consumer(&key, &path.consumer).is_some() {
        let message = "This is an output; use `tidegate output`, or the routes below /tidegate/v1/consumers.";
        return Err(ApiError::not_found("reliable-notification", message));
    }
    let list = check_extended_name("topic", &path.topic).ok().and_then(|()| app.dead_letters.get(&key, &path.consumer));
    list.ok_or_else(|| ApiError::not_found("reliable-notification", "The queue has no such consumer."))
}

/// The route of the path `rest` below one consumer.
pub(crate) fn consumer_route(rest: &str) -> GatewayRoute {
    HttpRoute::new(format!("{TOPICS_PATH}/persistent/{{topic}}/consumers/{{consumer}}{rest}"))
        .parameter(|| Parameter::shared("topic"))
        .parameter(|| Parameter::path("consumer", "The name of the consumer."))
}
