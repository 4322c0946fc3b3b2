//! Rebuilds the messages that a subscription would have forwarded from stored objects, as samples for trying out
//! plugins.

use std::collections::VecDeque;
use std::sync::Arc;

use super::subscription::Subscription;
use crate::base::message::{Action, Message};
use crate::base::timestamps;
use crate::cumulocity::App;
use crate::cumulocity::alarms::alarm::Alarm;
use crate::cumulocity::api::Api;
use crate::cumulocity::device_data::filter::{Filter, Range};
use crate::cumulocity::device_data::handlers::{newest as newest_of, too_large};
use crate::cumulocity::error::ApiError;
use crate::cumulocity::events::event::Event;
use crate::cumulocity::inventory::relation::Kind;
use crate::cumulocity::inventory::{requests as inventory, search};
use crate::cumulocity::measurements::measurement::Measurement;
use crate::cumulocity::operations::operation::Operation;
use crate::cumulocity::paging::{MAX_BYTES, PageRequest};
use crate::http::caller::Caller;

/// Returns messages for the newest stored objects that the subscription matches, ignoring its plugins, in time order.
pub(crate) async fn newest(
    app: &App,
    caller: &Caller,
    subscription: &Subscription,
    last: u32,
) -> Result<VecDeque<Arc<Message>>, ApiError> {
    let mut newest = Vec::new();
    let mut left = MAX_BYTES;
    for api in Api::ALL {
        let Some(selected) = Selected::of(subscription, api) else { continue };
        let filter = || selected.filter(subscription).follow(&app.sources, app.config.limits.bulk_count);
        let found = match api {
            Api::Measurements => newest_of::<Measurement>(app, caller, filter()?, (last, left)).await,
            Api::Events => newest_of::<Event>(app, caller, filter()?, (last, left)).await,
            Api::Alarms => newest_of::<Alarm>(app, caller, filter()?, (last, left)).await,
            Api::Operations => newest_of::<Operation>(app, caller, filter()?, (last, left)).await,
            Api::ManagedObjects => objects(app, caller, subscription, selected.action, (last, left)).await,
        };
        let found = found?;
        left = left.saturating_sub(found.iter().map(|message| message.body.len()).sum());
        newest.extend(found.into_iter().rev());
    }
    newest.sort_by_cached_key(|message| timestamps::parse(&message.time).unwrap_or_default());
    let older = newest.len().saturating_sub(last as usize);
    Ok(newest.split_off(older).into())
}

/// How a subscription selects the stored objects of one API.
struct Selected {
    /// CREATE, or UPDATE if the subscription does not match creations.
    action: Action,
    /// Whether it also matches objects of its source's descendants.
    below: bool,
}

impl Selected {
    fn of(subscription: &Subscription, api: Api) -> Option<Self> {
        let takes = |action: Action, own: bool| subscription.types(api, action, own).next().is_some();
        let action = [Action::Create, Action::Update].into_iter().find(|action| takes(*action, true))?;
        Some(Self { action, below: takes(action, false) })
    }

    fn filter(&self, subscription: &Subscription) -> Filter {
        // A time range, even an unbounded one, makes the list ordered by time.
        let time = Range { from_ms: Some(0), to_ms: None };
        let following = if self.below { Kind::ALL.to_vec() } else { Vec::new() };
        Filter { source: subscription.source, following, time, ..Filter::default() }
    }
}

/// Returns messages for the subscription's source object, or else for the newest managed objects, newest first.
async fn objects(
    app: &App,
    caller: &Caller,
    subscription: &Subscription,
    action: Action,
    (most, max_bytes): (u32, usize),
) -> Result<Vec<Arc<Message>>, ApiError> {
    let tenant = &caller.principal.tenant;
    let found = match subscription.source {
        Some(_) => vec![inventory::load(app, tenant, subscription.source).await?],
        None => {
            let filter = search::Filter::newest_first();
            let page = PageRequest::first(most);
            search::list(&app.long_reads, tenant.as_str(), &filter, &page, max_bytes).await.map_err(too_large)?.objects
        }
    };
    let message = |object| inventory::message(tenant, object, action, inventory::render(object, caller));
    Ok(found.iter().map(message).collect())
}
