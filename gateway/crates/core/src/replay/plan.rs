//! What a replay will read, who may ask for it, and what history cannot give it.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use tidegate_base::digest::sha256_hex;
use tidegate_base::message::{Action, Message, Tenant};
use tidegate_base::time::timestamps::format_ms;
use tidegate_engine::backlog::TopicKey;
use tidegate_engine::pipeline::{PastMessage, ReplayEvaluator, ReplayPurpose, SubscriptionSelector};
use tidegate_engine::routing_table::SubscriptionRoute;
use tidegate_engine::subscription_extension::OnFault;
use tidegate_plugin::{PluginInstance, World};
use tidegate_server::access::Principal;
use tidegate_server::http::caller::Caller;
use tidegate_store::StoreError;

use super::history_page::HistorySelection;
use crate::App;
use crate::api::Api;
use crate::data_guard::check_history;
use crate::error::ApiError;
use crate::subscriptions::subscription::Subscription;
use crate::subscriptions::subscription_index::{SubscriptionIndex, build_selector};

/// With processors, a replay reads this far beyond its period, so that the windows at its end can close.
pub(super) const LOOKAHEAD_MS: i64 = 3_600_000;
/// The period of a refill, whose rounds choose their own times. It leaves room for arithmetic.
pub const ALL_TIMES: Range<i64> = i64::MIN / 4..i64::MAX / 4;
/// How often to check whether the plugins have been loaded.
const LOAD_CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// What a replay was asked for. It is stored, and never changes.
#[derive(Clone, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ReplaySpec {
    /// In ms since the epoch.
    pub period: Range<i64>,
    pub(super) created_ms: i64,
    /// The start of the links in the bodies.
    pub(super) base_url: String,
    /// Their ids, in ascending order.
    pub subscriptions: Vec<u64>,
    /// See [`ReplaySubject::digest`].
    pub(super) digest: String,
    /// See [`ReplaySubject::processor_delay_ms`].
    processor_delay_ms: i64,
    /// The number of records in the period when the replay began.
    pub(super) total: u64,
    pub(super) notices: Vec<String>,
}

impl ReplaySpec {
    /// How many object ids the replay needs: one for the plugin state of each subscription, and at least its own.
    pub(super) fn owner_count(&self) -> u64 {
        self.subscriptions.len().max(1) as u64
    }

    /// Where a second replay must start if this one stops at `time_ms`, so that it includes the windows that were open.
    pub(super) fn restart_time(&self, time_ms: i64) -> String {
        format_ms((time_ms.min(self.period.end) - self.processor_delay_ms).max(self.period.start))
    }
}

/// The subscriptions whose history is replayed, in the order of their ids.
pub struct ReplaySubject {
    pub(super) tenant: Tenant,
    subscriptions: Vec<Arc<Subscription>>,
    pub(super) routes: Vec<Arc<SubscriptionRoute>>,
}

impl ReplaySubject {
    /// The subscriptions that feed a topic.
    pub fn of_topic(app: &App, topic: &TopicKey) -> Self {
        let feeds_topic = |subscription: &Subscription| {
            *subscription.subscription == *topic.name && subscription.non_persistent == topic.non_persistent
        };
        let subscriptions = app.subscription_index.list(&topic.tenant, feeds_topic);
        Self::of_ids(app, &topic.tenant, subscriptions.iter().map(|subscription| subscription.id))
    }

    /// Leaves out the subscriptions that have been deleted.
    pub(super) fn of_ids(app: &App, tenant: &Tenant, ids: impl Iterator<Item = u64>) -> Self {
        let find = |id| app.subscription_index.get(tenant, id).zip(app.routes.get(tenant, id));
        let (subscriptions, routes) = ids.filter_map(find).unzip();
        Self { tenant: tenant.clone(), subscriptions, routes }
    }

    fn plugins(&self) -> impl Iterator<Item = &PluginInstance> {
        self.routes.iter().flat_map(|route| route.filters.iter().chain(&route.transforms))
    }

    fn processors(&self) -> impl Iterator<Item = &PluginInstance> {
        self.plugins().filter(|instance| instance.plugin().world() == World::Processor)
    }

    /// How long after its own time a result can be emitted. An aggregate has the time at which its window began.
    pub fn processor_delay_ms(&self) -> i64 {
        let delay_ms = |processor: &PluginInstance| {
            let settings: serde_json::Value = serde_json::from_str(processor.settings()).unwrap_or_default();
            let seconds = |name: &str| settings[name].as_u64().and_then(|seconds| u32::try_from(seconds).ok());
            match seconds("seconds") {
                Some(length) => 1000 * (i64::from(length) + i64::from(seconds("graceSeconds").unwrap_or_default())),
                None => LOOKAHEAD_MS,
            }
        };
        self.processors().map(delay_ms).sum()
    }

    /// Whether a plugin is still being loaded after a start.
    pub fn is_loading(&self) -> bool {
        self.plugins().any(PluginInstance::is_loading)
    }

    /// Whether live messages are held until a plugin has been loaded, or replaced by one that can be.
    pub(super) fn waits_for_plugin(&self, app: &App) -> bool {
        let waits = |route: &Arc<SubscriptionRoute>| {
            matches!(route.on_fault(&app.topics), OnFault::Hold | OnFault::SetAside)
                && route.filters.iter().chain(&route.transforms).any(PluginInstance::is_unavailable)
        };
        self.is_loading() || self.routes.iter().any(waits)
    }

    /// Returns the number of selected records in a period, and the time of the oldest.
    ///
    /// # Errors
    /// Fails if the database cannot be read.
    pub async fn count_history(&self, app: &App, period: Range<i64>) -> Result<(u64, Option<i64>), StoreError> {
        let selection = self.history_selection(app);
        app.long_reads.read(move |snapshot| selection.count(snapshot, &period)).await
    }

    /// Calls `find` until the plugins of its result have been loaded.
    pub(super) async fn when_loaded(find: impl Fn() -> Self) -> Self {
        loop {
            let subject = find();
            if !subject.is_loading() {
                return subject;
            }
            tokio::time::sleep(LOAD_CHECK_INTERVAL).await;
        }
    }

    /// Whether a plugin is known to give results that depend on earlier messages.
    pub fn has_state(&self) -> bool {
        self.processors().next().is_some()
            || self.plugins().any(|plugin| plugin.uses_store() || plugin.has_instance_state())
    }

    /// Also true for a script that could keep state in its own variables.
    pub(super) fn may_have_state(&self) -> bool {
        self.has_state() || self.plugins().any(PluginInstance::may_remember_messages)
    }

    /// Changes with the selection and with the plugins, whose stored state would then no longer fit.
    pub(super) fn digest(&self) -> String {
        let describe = |subscription: &Arc<Subscription>| {
            let Subscription { id, source, device, apis, include_states, .. } = &**subscription;
            serde_json::json!([id, source, device, apis, include_states])
        };
        let selections: Vec<_> = self.subscriptions.iter().map(describe).collect();
        let plugins: Vec<_> = self.plugins().map(PluginInstance::fingerprint).collect();
        sha256_hex(serde_json::json!([selections, plugins]).to_string().as_bytes())
    }

    pub(super) fn selects(&self, api: Api) -> bool {
        self.subscriptions.iter().any(|found| found.frame_types(api, Action::Create, true).next().is_some())
    }

    /// Fails unless the subscriptions select a kind of data that can be replayed.
    pub(super) fn check_selection(&self) -> Result<(), ApiError> {
        if self.subscriptions.is_empty() {
            let message = "No subscription feeds this queue. `tidegate subscription list` lists them.";
            return Err(ApiError::not_found("reliable-notification", message));
        }
        if ![Api::Measurements, Api::Events, Api::States].into_iter().any(|api| self.selects(api)) {
            let message = "Only measurements, events and states can be replayed, and this queue gets none of them.";
            return Err(ApiError::unprocessable(message));
        }
        Ok(())
    }

    pub(super) fn history_selection(&self, app: &App) -> HistorySelection {
        let only_source = |subscription: &Arc<Subscription>| match &subscription.device {
            Some(device) => device.find(&app.inventory, &self.tenant),
            None => subscription.source.filter(|_| !subscription.follows_children()),
        };
        let mut sources = self.subscriptions.iter().map(only_source);
        let first = sources.next().flatten();
        HistorySelection {
            tenant: self.tenant.clone(),
            source: first.filter(|_| sources.all(|source| source == first)),
            has_measurements: self.selects(Api::Measurements),
            has_events: self.selects(Api::Events),
            has_states: self.selects(Api::States),
        }
    }

    /// Matches messages as the pipeline does, but only with these subscriptions.
    pub(super) fn selector(&self, app: &App) -> SubscriptionSelector {
        let index = SubscriptionIndex::default();
        for subscription in &self.subscriptions {
            index.insert(&self.tenant, Subscription::clone(subscription));
        }
        build_selector(Arc::new(index), app.inventory.clone(), app.config.limits.ancestors)
    }

    /// Runs messages that history does not have through copies of the plugins, and returns the frames of each one. A
    /// message on which a plugin fails has none.
    pub async fn select(&self, app: &App, messages: Vec<Arc<Message>>) -> Vec<Vec<Bytes>> {
        let time_ms = app.clock.now_ms();
        let mut results = vec![Vec::new(); messages.len()];
        if !self.is_loading()
            && let Ok(mut evaluator) = ReplayEvaluator::new(
                &app.pipeline,
                &self.routes,
                self.selector(app),
                ALL_TIMES,
                ReplayPurpose::PresentState,
            )
        {
            for (message, frames) in messages.into_iter().zip(&mut results) {
                let mut passed = Vec::new();
                let _ = evaluator.evaluate(&[PastMessage { time_ms, message, is_separate: false }], &mut passed).await;
                frames.extend(passed.into_iter().map(|result| result.message.frame));
            }
        }
        results
    }

    fn authorize(&self, user: &Principal) -> Result<(), ApiError> {
        for api in [Api::Measurements, Api::States, Api::Events].into_iter().filter(|api| self.selects(*api)) {
            check_history(user, api)?;
        }
        Ok(())
    }

    /// Checks that the caller may replay `period`, and counts what that will read.
    pub async fn plan(
        &self,
        app: &App,
        caller: &Caller,
        period: Range<i64>,
        now_ms: i64,
    ) -> Result<ReplaySpec, ApiError> {
        self.check_selection()?;
        self.authorize(&caller.principal)?;
        app.deferred_data.commit(&self.tenant).await;
        let (total, oldest_ms) = self.count_history(app, period.clone()).await?;
        let notices = self.notices(oldest_ms);
        Ok(ReplaySpec { period, created_ms: now_ms, total, notices, ..self.plan_refill(&caller.base_url) })
    }

    /// The specification of a replay that has no period of its own.
    pub(super) fn plan_refill(&self, base_url: &str) -> ReplaySpec {
        ReplaySpec {
            period: ALL_TIMES,
            created_ms: 0,
            base_url: base_url.to_owned(),
            subscriptions: self.routes.iter().map(|route| route.id).collect(),
            digest: self.digest(),
            processor_delay_ms: self.processor_delay_ms(),
            total: 0,
            notices: Vec::new(),
        }
    }

    fn notices(&self, oldest_ms: Option<i64>) -> Vec<String> {
        let start = match oldest_ms {
            Some(oldest_ms) => format!("The oldest record in this period is from {}.", format_ms(oldest_ms)),
            None => "History has nothing for this period.".to_owned(),
        };
        let mut notices = vec![format!("{start} Transient, deleted and expired data cannot be replayed.")];
        if [Api::Alarms, Api::Operations, Api::ManagedObjects, Api::Audit].into_iter().any(|api| self.selects(api)) {
            notices.push("Alarms, operations, changes of devices and audit entries are not replayed.".to_owned());
        }
        if self.selects(Api::States) {
            notices.push("History has only the changes of on/off and text values, not their repetitions.".to_owned());
        }
        if self.processors().next().is_some() {
            let windows = "Only complete windows are sent: those that start in the period, and close at most an hour \
                           after its end.";
            notices.push(windows.to_owned());
        }
        notices
    }
}
