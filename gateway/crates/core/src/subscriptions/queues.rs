//! What subscriptions do to their queues: they make them keep messages for the first consumer.

use std::sync::Arc;

use tidegate_engine::backlog::{FIRST_CONSUMER, QueueOrigin, TopicKey, TopicSettings};
use tidegate_engine::writer::WriteError;

use crate::App;

/// Makes the queue of a new subscription keep its messages. Cumulocity's queues start with their first consumer, and an
/// output's own queue starts with the output.
///
/// # Errors
/// Fails if the store refuses the change.
pub async fn keep_from_now(app: &App, queue: &Arc<TopicKey>) -> Result<(), WriteError> {
    if app.topics.policy(queue).origin == QueueOrigin::Tidegate && queue.owning_output().is_none() {
        app.writer.await_first_consumer(queue.clone()).await?;
    }
    Ok(())
}

/// Lets a subscription of Cumulocity's API begin with that API's rules, if only the origin is left of an earlier queue
/// with its name.
///
/// # Errors
/// Fails if the store refuses the change.
pub async fn forget_unused_origin(app: &App, queue: Arc<TopicKey>) -> Result<(), WriteError> {
    let only_origin = TopicSettings { origin: Some(QueueOrigin::Tidegate), ..TopicSettings::default() };
    if app.topics.topic_settings(&queue) == only_origin
        && !app.topics.contains(&queue)
        && !app.routes.has_route_to(&queue)
    {
        app.writer.set_topic_settings(queue, TopicSettings::default()).await?;
    }
    Ok(())
}

/// Deletes the queues that have lost their last subscription before they had a consumer. The caller must hold the
/// subscription lock, unless the gateway is starting.
pub async fn remove_orphaned(app: &App) {
    for queue in app.topics.awaiting_first_consumer() {
        if !app.routes.has_route_to(&queue)
            && let Err(error) = app.writer.unsubscribe(queue.clone(), FIRST_CONSUMER).await
        {
            tracing::warn!(%error, queue = %queue.name, "cannot remove an unused queue; the next start tries again");
        }
    }
}
