//! Maps a consumer token to its consumer, for all protocols.

use std::sync::Arc;

use tidegate_core::App;
use tidegate_engine::backlog::{AttachRequest, TopicKey};
use tidegate_engine::consumer::ConsumerKind;
use tidegate_server::access::ConsumerClaims;

/// Builds the request to attach a client to the token's consumer under `member_name`, or returns why the client may not
/// connect.
pub(crate) fn attach_request(
    app: &App,
    claims: &ConsumerClaims,
    member_name: Box<str>,
) -> Result<AttachRequest, &'static str> {
    let request = AttachRequest {
        topic: token_topic(claims),
        consumer: claims.subscriber.as_str().into(),
        kind: if claims.shared { ConsumerKind::Shared } else { ConsumerKind::Exclusive },
        member: member_name,
        is_pipelined: true,
    };
    if !app.auth.has_tenant(&claims.tenant) && !consumer_exists(app, &request) {
        return Err("The token's tenant was removed; only existing consumers may connect.");
    }
    Ok(request)
}

/// The topic that a token is for.
pub(crate) fn token_topic(claims: &ConsumerClaims) -> Arc<TopicKey> {
    let ConsumerClaims { tenant, subscription, non_persistent, .. } = claims;
    Arc::new(TopicKey { tenant: tenant.clone(), name: subscription.as_str().into(), non_persistent: *non_persistent })
}

/// Whether the consumer has connected before and has not been unsubscribed.
fn consumer_exists(app: &App, request: &AttachRequest) -> bool {
    let stats = app.topics.topic_statistics(&request.topic);
    stats.is_some_and(|topic| topic.consumers.iter().any(|consumer| consumer.name == request.consumer))
}
