//! Reads the period of a replay.

use tidegate_base::json::InvalidInput;
use tidegate_base::time::time_input::parse_bound;
use tidegate_base::time::timestamps::format_ms;
use tidegate_core::error::ApiError;
use tidegate_core::replay::{ReplaySpec, ReplaySubject};
use tidegate_core::site;
use tidegate_engine::backlog::TopicKey;
use tidegate_feature::Gateway;
use tidegate_server::http::caller::Caller;

/// Plans the replay of a topic's subscriptions, for a period as users write it.
pub(super) async fn plan(
    app: &Gateway,
    caller: &Caller,
    topic: &TopicKey,
    from: &str,
    to: Option<&str>,
) -> Result<ReplaySpec, ApiError> {
    let zone = site::time_zone(app, &topic.tenant).await?;
    // A period ends just before `to`, and must include what was stored in this very millisecond.
    let now_ms = app.clock.now_ms() + 1;
    let parse = |name, text| parse_bound(text, &zone, now_ms).map_err(|reason| InvalidInput::new(name, reason));
    let period = parse("from", from)?..parse("to", to.unwrap_or("now"))?;
    if period.is_empty() && to.is_none() {
        return Err(InvalidInput::new("from", format!("{} is in the future", format_ms(period.start))).into());
    }
    if period.is_empty() {
        let reason = format!("{} must be after `from`, which is {}", format_ms(period.end), format_ms(period.start));
        return Err(InvalidInput::new("to", reason).into());
    }
    ReplaySubject::of_topic(app, topic).plan(app, caller, period, now_ms).await
}
