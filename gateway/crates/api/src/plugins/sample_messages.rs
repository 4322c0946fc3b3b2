//! Rebuilds the messages that a subscription would have forwarded from stored objects, as samples for trying out
//! plugins.

use std::collections::VecDeque;
use std::sync::Arc;

use futures_util::future::BoxFuture;
use tidegate_base::json::InvalidInput;
use tidegate_base::message::{Action, Message, Tenant};
use tidegate_base::time::timestamps;
use tidegate_core::App;
use tidegate_core::alarms::alarm::Alarm;
use tidegate_core::api::Api;
use tidegate_core::data_guard::check_history;
use tidegate_core::device_data::filter::{ObjectFilter, TimeRange};
use tidegate_core::device_data::list::ListError;
use tidegate_core::device_data::message::message_from_body;
use tidegate_core::device_data::object_kind::DeviceObject;
use tidegate_core::devices::managed_object::ManagedObject;
use tidegate_core::devices::relation::LinkKind;
use tidegate_core::devices::{address, managed_object, storage};
use tidegate_core::error::ApiError;
use tidegate_core::events::event::Event;
use tidegate_core::measurements::measurement::Measurement;
use tidegate_core::operations::operation::Operation;
use tidegate_core::paging::{MAX_PAGE_BYTES, PageRequest};
use tidegate_core::subscriptions::subscription::Subscription;
use tidegate_server::http::caller::Caller;

/// Returns messages for the newest stored objects that the subscription matches, ignoring its plugins, in time order.
/// The caller needs the roles to read those objects.
pub(super) fn newest_matching<'a>(
    app: &'a App,
    caller: &'a Caller,
    subscription: &'a Subscription,
    max_count: u32,
) -> BoxFuture<'a, Result<VecDeque<Arc<Message>>, ApiError>> {
    Box::pin(async move {
        for api in Api::ALL.into_iter().filter(|api| ApiSelection::new(subscription, *api).is_some()) {
            check_history(&caller.principal, api)?;
        }
        let mut subscription = subscription.clone();
        if let Some(device) = &subscription.device {
            let tenant = &caller.principal.tenant;
            subscription.source = match device.id_type {
                Some(_) => device.find(&app.inventory, tenant),
                None => address::candidates(app, tenant, &device.address).await?.pop(),
            };
            if subscription.source.is_none() {
                return Ok(VecDeque::new());
            }
        }
        let subscription = &subscription;
        let mut newest = Vec::new();
        let mut bytes_left = MAX_PAGE_BYTES;
        for api in Api::ALL {
            let Some(selection) = ApiSelection::new(subscription, api) else { continue };
            let filter =
                || selection.filter(subscription).resolve_descendants(&app.inventory, app.config.limits.bulk_count);
            let messages = match api {
                Api::Measurements => {
                    newest_messages::<Measurement>(app, caller, filter()?, (max_count, bytes_left)).await
                }
                Api::Events => newest_messages::<Event>(app, caller, filter()?, (max_count, bytes_left)).await,
                Api::Alarms => newest_messages::<Alarm>(app, caller, filter()?, (max_count, bytes_left)).await,
                Api::Operations => newest_messages::<Operation>(app, caller, filter()?, (max_count, bytes_left)).await,
                Api::States | Api::Audit => continue,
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
    })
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
        Some(_) => vec![storage::load(app, tenant, subscription.source).await?],
        None => newest_objects(app, tenant, max_count, max_bytes).await?,
    };
    let message = |object| storage::build_message(tenant, object, action, storage::render(object, caller));
    Ok(objects.iter().map(message).collect())
}

async fn newest_objects(
    app: &App,
    tenant: &Tenant,
    max_count: u32,
    max_bytes: usize,
) -> Result<Vec<ManagedObject>, ApiError> {
    let query = sqlx::query_scalar("SELECT id FROM managed_object WHERE tenant = ? ORDER BY id DESC LIMIT ?");
    let ids: Vec<u64> = query.bind(tenant.as_str()).bind(max_count).fetch_all(&app.store).await?;
    let mut objects = Vec::new();
    let mut bytes = 0;
    for id in ids {
        let Some(object) = managed_object::get(&app.store, tenant.as_str(), id).await? else { continue };
        bytes += object.body.len();
        if bytes > max_bytes {
            return Err(map_sample_error(ListError::TooLarge { max_bytes }));
        }
        objects.push(object);
    }
    Ok(objects)
}

/// Returns the CREATE messages of the newest objects that match `filter`, newest first. Their total size is at most
/// `max_bytes`.
async fn newest_messages<T: DeviceObject>(
    app: &App,
    caller: &Caller,
    filter: ObjectFilter,
    (max_count, max_bytes): (u32, usize),
) -> Result<Vec<Arc<Message>>, ApiError> {
    let tenant = &caller.principal.tenant;
    let filter = ObjectFilter { revert: !T::LISTS_NEWEST_FIRST, ..filter };
    let page = PageRequest::first(max_count);
    let list_result = T::read_page(app, tenant.as_str(), &filter, page, max_bytes).await.map_err(map_sample_error)?;
    let message = |object: &T| {
        Ok(Arc::new(message_from_body(tenant, T::KIND.api, Action::Create, &object.to_json(app, caller))?))
    };
    list_result.objects.iter().map(message).collect()
}

/// Converts a list error for a request that has `last` instead of `pageSize`.
fn map_sample_error(error: ListError) -> ApiError {
    match error {
        ListError::TooLarge { .. } => {
            InvalidInput::new("last", format!("the objects have more than {MAX_PAGE_BYTES} bytes, ask for fewer"))
                .into()
        }
        error => error.into(),
    }
}
