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
use crate::cumulocity::device_data::handlers::{map_sample_error, newest_messages as newest_of};
use crate::cumulocity::device_data::list_parameters::{ObjectFilter, TimeRange};
use crate::cumulocity::error::ApiError;
use crate::cumulocity::events::event::Event;
use crate::cumulocity::inventory::relation::LinkKind;
use crate::cumulocity::inventory::{handlers as inventory, search};
use crate::cumulocity::measurements::measurement::Measurement;
use crate::cumulocity::operations::operation::Operation;
use crate::cumulocity::paging::{MAX_PAGE_BYTES, PageRequest};
use crate::http::caller::Caller;

/// Returns messages for the newest stored objects that the subscription matches, ignoring its plugins, in time order.
pub(crate) async fn newest_matching(
    app: &App,
    caller: &Caller,
    subscription: &Subscription,
    max_count: u32,
) -> Result<VecDeque<Arc<Message>>, ApiError> {
    let mut newest = Vec::new();
    let mut bytes_left = MAX_PAGE_BYTES;
    for api in Api::ALL {
        let Some(selection) = ApiSelection::new(subscription, api) else { continue };
        let filter =
            || selection.filter(subscription).resolve_descendants(&app.inventory, app.config.limits.bulk_count);
        let messages = match api {
            Api::Measurements => newest_of::<Measurement>(app, caller, filter()?, (max_count, bytes_left)).await,
            Api::Events => newest_of::<Event>(app, caller, filter()?, (max_count, bytes_left)).await,
            Api::Alarms => newest_of::<Alarm>(app, caller, filter()?, (max_count, bytes_left)).await,
            Api::Operations => newest_of::<Operation>(app, caller, filter()?, (max_count, bytes_left)).await,
            Api::ManagedObjects => {
                managed_object_messages(app, caller, subscription, selection.action, (max_count, bytes_left)).await
            }
        };
        let messages = messages?;
        bytes_left = bytes_left.saturating_sub(messages.iter().map(|message| message.body.len()).sum());
        newest.extend(messages.into_iter().rev());
    }
    newest.sort_by_cached_key(|message| timestamps::parse(&message.time).unwrap_or_default());
    let older_count = newest.len().saturating_sub(max_count as usize);
    Ok(newest.split_off(older_count).into())
}

/// How a subscription selects the stored objects of one API.
struct ApiSelection {
    /// CREATE, or UPDATE if the subscription does not match creations.
    action: Action,
    /// Whether it also matches objects of its source's descendants.
    with_descendants: bool,
}

impl ApiSelection {
    fn new(subscription: &Subscription, api: Api) -> Option<Self> {
        let matches =
            |action: Action, is_own_source: bool| subscription.frame_types(api, action, is_own_source).next().is_some();
        let action = [Action::Create, Action::Update].into_iter().find(|action| matches(*action, true))?;
        Some(Self { action, with_descendants: matches(action, false) })
    }

    fn filter(&self, subscription: &Subscription) -> ObjectFilter {
        // A time range, even an unbounded one, makes the list ordered by time.
        let time = TimeRange { from_ms: Some(0), to_ms: None };
        let child_kinds = if self.with_descendants { LinkKind::ALL.to_vec() } else { Vec::new() };
        ObjectFilter { source: subscription.source, child_kinds, time, ..ObjectFilter::default() }
    }
}

/// Returns messages for the subscription's source object, or else for the newest managed objects, newest first.
async fn managed_object_messages(
    app: &App,
    caller: &Caller,
    subscription: &Subscription,
    action: Action,
    (max_count, max_bytes): (u32, usize),
) -> Result<Vec<Arc<Message>>, ApiError> {
    let tenant = &caller.principal.tenant;
    let objects = match subscription.source {
        Some(_) => vec![inventory::load(app, tenant, subscription.source).await?],
        None => {
            let filter = search::InventoryFilter::newest_first();
            let page = PageRequest::first(max_count);
            search::list(&app.long_reads, tenant.as_str(), &filter, &page, max_bytes)
                .await
                .map_err(map_sample_error)?
                .objects
        }
    };
    let message = |object| inventory::build_message(tenant, object, action, inventory::render(object, caller));
    Ok(objects.iter().map(message).collect())
}
