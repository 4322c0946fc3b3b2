//! The plan for a site file: the changes that it needs, each with the work that makes it.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use tidegate_api::rules::validation::PlannedCommands;
use tidegate_base::json::InvalidInput;
use tidegate_base::message::Tenant;
use tidegate_base::net::allowed_destinations::Destination;
use tidegate_base::text::pluralize;
use tidegate_core::devices::external_id::ExternalId;
use tidegate_core::error::ApiError;
use tidegate_core::subscriptions::filter_units::ComparingFilter;
use tidegate_engine::audit::{FieldChange, View};
use tidegate_engine::backlog::TopicKey;
use tidegate_engine::pipeline::OrphanedState;
use tidegate_feature::Gateway;
use tidegate_feature::site_file::ItemKind;
use tidegate_feature::site_file::field_errors::{DocumentPath, FieldErrors, Fields};
use tidegate_plugin::MemoryPlan;
use tidegate_server::http::caller::Caller;
use tidegate_server::http::open_enum::OpenEnum;

use super::control::ControlPlan;
use super::occasion::Occasion;
use super::report::{ChangeAction, ItemLabel, ReportedChange, UndescribedItem};
use super::stateful_uses::StatefulUses;
use super::table_step::TableStep;

/// The kinds and names of items, as a report has them.
pub type ItemNames = BTreeSet<(ItemKind, String)>;

/// Limits pruning, for a revision or an interrupted file.
pub(super) struct PruneScope {
    /// See [`Planner::accepted_deletions`].
    pub(super) deletable: ItemNames,
    /// See [`Planner::dropped`].
    pub(super) dropped: ItemNames,
}

/// A revision lists plain names, and the journal of an interrupted file lists whole labels.
fn contains_item(names: &ItemNames, kind: ItemKind, label: &ItemLabel) -> bool {
    [label.name.clone(), label.to_string()].into_iter().any(|name| names.contains(&(kind, name)))
}

/// The file of a plugin or a lookup table in a site file.
#[derive(Serialize, Deserialize)]
pub(super) struct AttachedFile {
    pub(super) kind: ItemKind,
    pub(super) item: String,
    pub(super) digest: String,
    /// `None` if the gateway has already stored the file.
    #[serde(skip)]
    pub(super) new_content: Option<Bytes>,
}

/// A planned change to one item.
pub(super) struct SiteFileChange {
    pub(super) action: ChangeAction,
    pub(super) kind: ItemKind,
    pub(super) label: ItemLabel,
    /// The fields that an update changes.
    pub(super) fields: Vec<String>,
    values: Vec<FieldChange>,
    note: Option<String>,
}

impl SiteFileChange {
    pub(super) fn new(action: ChangeAction, kind: ItemKind, name: &str) -> Self {
        Self { action, kind, label: ItemLabel::plain(name), fields: Vec::new(), values: Vec::new(), note: None }
    }

    /// For example, `create input 'plugs'`.
    fn describe(&self) -> String {
        format!("{} {} '{}'", OpenEnum::from(self.action), self.kind, self.label)
    }

    pub(super) fn add_note(&mut self, note: &str) {
        self.note = Some(self.note.take().map_or_else(|| note.to_owned(), |earlier| format!("{earlier}; {note}")));
    }

    /// Notes that the change deletes `count` things, unless that is 0. `what` is in the singular.
    pub(super) fn note_deletion(&mut self, count: u64, what: &str) {
        if count > 0 {
            self.add_note(&format!("deletes {}", pluralize(count, what)));
        }
    }
}

impl From<SiteFileChange> for ReportedChange {
    fn from(SiteFileChange { action, kind, label, fields, values, note }: SiteFileChange) -> Self {
        Self { action: action.into(), kind, name: label.to_string(), plain_name: label.name, fields, values, note }
    }
}

/// What a dry run may show of an item: as much as a read-only user sees.
fn visible_fields(kind: ItemKind, fields: &Fields) -> View {
    let mut fields = fields.clone();
    // Any setting of a plugin may be a secret.
    fields.retain(|name, _| {
        !["plugin", "decoder", "driver", "filters", "transforms", "metadata"].contains(&name.as_str())
    });
    let fields = Value::Object(fields);
    match kind {
        ItemKind::Input | ItemKind::Output | ItemKind::Bridge | ItemKind::Feature(_) => {
            View::connection(fields.clone(), fields)
        }
        _ => View::public(fields),
    }
}

/// Whether a check of rights has refused. A store that cannot be read is an error instead.
pub(super) fn is_refusal(checked: Result<(), ApiError>) -> Result<bool, ApiError> {
    match checked {
        Err(error) if error.is_temporary() => Err(error),
        checked => Ok(checked.is_err()),
    }
}

/// Sorts changes: first the new and updated items by kind, and then the deletions in reverse.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum ChangeOrder {
    Storing((ItemKind, ItemKind)),
    Deleting(Reverse<(ItemKind, ItemKind)>),
}

impl ChangeOrder {
    pub(super) fn of(action: ChangeAction, kind: ItemKind) -> Self {
        let order = kind.step_order();
        if action == ChangeAction::Delete { Self::Deleting(Reverse(order)) } else { Self::Storing(order) }
    }
}

pub(super) struct PlannedStep<'a> {
    pub(super) order: ChangeOrder,
    /// The descriptions of its changes. Never empty.
    pub(super) changes: Vec<String>,
    /// Does nothing until it is awaited.
    pub(super) work: BoxFuture<'a, Result<(), ApiError>>,
}

/// What pruning does with an item that holds history, plugin state, dead letters or messages.
#[derive(Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum DataPolicy {
    /// It deletes them.
    #[default]
    Delete,
    /// The item stays. A rule or an input is disabled.
    Keep,
    /// Like `Keep`, but an item may lose a processor with its state, because a failed revision has added that.
    KeepExceptProcessors,
}

/// A plan under construction.
pub(super) struct Planner<'a> {
    pub(super) app: &'a Gateway,
    pub(super) caller: &'a Caller,
    pub(super) tenant: &'a Tenant,
    pub(super) prune: bool,
    pub(super) occasion: Occasion,
    /// The only items that may be deleted: those that a revision drops, or those of the first plan of an interrupted file.
    pub(super) accepted_deletions: Option<ItemNames>,
    /// The items that belong to another revision, including those that may not be deleted yet.
    pub(super) dropped: ItemNames,
    /// See [`super::journal::ApplyOptions::trusts_rules`].
    pub(super) trusts_rules: bool,
    /// The new filters whose units are checked after the devices are planned, each with the path of its settings.
    pub(super) comparing_filters: Vec<(DocumentPath, ComparingFilter)>,
    pub(super) data: DataPolicy,
    /// The ids of the items with stored plugin state. Empty if `data` allows deleting it.
    pub(super) state_owners: Vec<u64>,
    /// The items that stay because a person has disabled them. A later revision would create them enabled.
    pub(super) stopped: ItemNames,
    /// The items that are disabled in place of a deletion.
    pub(super) disabled: ItemNames,
    pub(super) errors: FieldErrors,
    /// Whether an error is due to what others have uploaded, and not to the file itself.
    pub(super) is_blocked_by_upload: bool,
    pub(super) warnings: FieldErrors,
    pub(super) commands: PlannedCommands,
    pub(super) plugin_memory: MemoryPlan,
    pub(super) stateful_uses: StatefulUses,
    /// Each of them either has a step, or is a part of `control` or `table_step`.
    pub(super) changes: Vec<SiteFileChange>,
    pub(super) steps: Vec<PlannedStep<'a>>,
    pub(super) control: ControlPlan,
    pub(super) table_step: TableStep<'a>,
    pub(super) files: Vec<AttachedFile>,
    pub(super) unchanged: usize,
    pub(super) undescribed: Vec<UndescribedItem>,
    /// The ids of the existing inputs, subscriptions and outputs that the site file describes.
    pub(super) described_ids: BTreeSet<u64>,
    /// The ids of those that the plan updates or deletes. What they use now does not have to be kept.
    pub(super) changing_ids: BTreeSet<u64>,
    /// The items of features that the site file describes.
    pub(super) feature_items: BTreeMap<(ItemKind, String), Fields>,
    /// The plugins and the items of features that the site file refers to.
    pub(super) used: BTreeSet<(ItemKind, String)>,
    /// The destinations that the plan allows.
    pub(super) new_destinations: BTreeSet<Destination>,
    /// The devices that subscriptions create.
    pub(super) new_devices: BTreeSet<ExternalId>,
    /// The topics of the site file's subscriptions.
    pub(super) subscription_topics: BTreeSet<Arc<TopicKey>>,
    /// The topics of the site file's outputs.
    pub(super) output_topics: BTreeSet<Arc<TopicKey>>,
    /// The existing and planned subscriptions, including those of outputs.
    subscription_count: usize,
    /// The existing and planned topics with settings, including the queues of outputs.
    topic_count: usize,
}

impl<'a> Planner<'a> {
    pub(super) fn new(app: &'a Gateway, caller: &'a Caller, prune: bool, errors: FieldErrors) -> Self {
        Self {
            app,
            caller,
            tenant: &caller.principal.tenant,
            prune,
            occasion: Occasion::default(),
            accepted_deletions: None,
            dropped: ItemNames::new(),
            trusts_rules: false,
            comparing_filters: Vec::new(),
            data: DataPolicy::Delete,
            state_owners: Vec::new(),
            stopped: ItemNames::new(),
            disabled: ItemNames::new(),
            errors,
            is_blocked_by_upload: false,
            warnings: FieldErrors::default(),
            commands: PlannedCommands::default(),
            plugin_memory: MemoryPlan::default(),
            stateful_uses: StatefulUses::default(),
            changes: Vec::new(),
            steps: Vec::new(),
            control: ControlPlan::default(),
            table_step: TableStep::default(),
            files: Vec::new(),
            unchanged: 0,
            undescribed: Vec::new(),
            described_ids: BTreeSet::new(),
            changing_ids: BTreeSet::new(),
            new_destinations: BTreeSet::new(),
            new_devices: BTreeSet::new(),
            feature_items: BTreeMap::new(),
            used: BTreeSet::new(),
            subscription_topics: BTreeSet::new(),
            output_topics: BTreeSet::new(),
            subscription_count: app.subscription_index.count(&caller.principal.tenant),
            topic_count: app.topics.keys_with_settings(&caller.principal.tenant).len(),
        }
    }

    /// Returns the change from `current` to `desired`, or counts the item as unchanged. Both must be in the same
    /// canonical form, with their secrets.
    pub(super) fn compare(
        &mut self,
        kind: ItemKind,
        name: &str,
        current: Option<&Fields>,
        desired: &Fields,
    ) -> Option<SiteFileChange> {
        let Some(current) = current else { return Some(SiteFileChange::new(ChangeAction::Create, kind, name)) };
        let names: BTreeSet<_> = current.keys().chain(desired.keys()).collect();
        let fields: Vec<_> =
            names.into_iter().filter(|name| current.get(*name) != desired.get(*name)).cloned().collect();
        if fields.is_empty() {
            self.unchanged += 1;
            return None;
        }
        let values = visible_fields(kind, current).changes_to(&visible_fields(kind, desired));
        Some(SiteFileChange { fields, values, ..SiteFileChange::new(ChangeAction::Update, kind, name) })
    }

    /// Returns the deletion of an item that the site file does not describe, or records that the item stays. Items of a
    /// kind that the caller may not manage are ignored.
    pub(super) fn prune(&mut self, kind: ItemKind, name: &str, must_stay: bool) -> Option<SiteFileChange> {
        self.prune_labelled(kind, &ItemLabel::plain(name), must_stay)
    }

    fn prune_labelled(&mut self, kind: ItemKind, label: &ItemLabel, must_stay: bool) -> Option<SiteFileChange> {
        if !self.caller.principal.allows(self.app.features.outline(kind)?.role) {
            return None;
        }
        if self.prunes_labelled(kind, label) && !must_stay && !self.stopped.contains(&(kind, label.to_string())) {
            return Some(SiteFileChange {
                label: label.clone(),
                ..SiteFileChange::new(ChangeAction::Delete, kind, "")
            });
        }
        self.undescribed.push(UndescribedItem { kind, name: label.to_string() });
        None
    }

    /// Whether the plan deletes or disables this item, if the site file does not describe it.
    pub(super) fn prunes(&self, kind: ItemKind, name: &str) -> bool {
        self.prunes_labelled(kind, &ItemLabel::plain(name))
    }

    fn prunes_labelled(&self, kind: ItemKind, label: &ItemLabel) -> bool {
        self.prune && self.accepted_deletions.as_ref().is_none_or(|names| contains_item(names, kind, label))
    }

    /// Whether the plan may delete history, plugin state, dead letters and messages.
    pub(super) fn deletes_data(&self) -> bool {
        self.prune && self.data == DataPolicy::Delete
    }

    /// Whether the item with this id must stay for its plugin state, or for `count` messages and dead letters.
    pub(super) fn keeps_data_of(&self, id: u64, count: u64) -> bool {
        self.data != DataPolicy::Delete && (count > 0 || self.state_owners.contains(&id))
    }

    /// Returns the change that disables an item in place of its deletion.
    pub(super) fn disable(&mut self, kind: ItemKind, name: &str) -> SiteFileChange {
        self.disabled.insert((kind, name.to_owned()));
        SiteFileChange { fields: vec!["enabled".to_owned()], ..SiteFileChange::new(ChangeAction::Update, kind, name) }
    }

    /// Adds the error from checking where an item connects to, unless the plan allows that destination first.
    pub(super) fn add_connection_error(&mut self, path: &DocumentPath, error: InvalidInput) {
        let refused = error.allowable_destination.as_deref();
        if !refused.is_some_and(|destination| self.new_destinations.contains(destination)) {
            self.errors.add_invalid(path, error);
        }
    }

    pub(super) fn add_step(
        &mut self,
        change: SiteFileChange,
        work: impl Future<Output = Result<(), ApiError>> + Send + 'a,
    ) {
        let order = ChangeOrder::of(change.action, change.kind);
        self.steps.push(PlannedStep { order, changes: vec![change.describe()], work: Box::pin(work) });
        self.changes.push(change);
    }

    /// Lists a change, and returns the plan to which the caller adds it.
    pub(super) fn add_to_control(&mut self, change: SiteFileChange) -> &mut ControlPlan {
        self.control.changes.push(change.describe());
        self.changes.push(change);
        &mut self.control
    }

    /// Lists a change, and returns the step to which the caller adds it.
    pub(super) fn add_to_table_step(&mut self, change: SiteFileChange) -> &mut TableStep<'a> {
        self.table_step.changes.push(change.describe());
        self.changes.push(change);
        &mut self.table_step
    }

    /// Like [`Self::prune`], for the subscription or output with this id. Its plugins may read tables.
    pub(super) fn prune_route(
        &mut self,
        kind: ItemKind,
        label: &ItemLabel,
        id: u64,
        must_stay: bool,
    ) -> Option<SiteFileChange> {
        let change = self.prune_labelled(kind, label, must_stay);
        let route = self.app.routes.get(self.tenant, id);
        if change.is_some() || contains_item(&self.dropped, kind, label) {
            self.table_step.dropped_routes.extend(route);
        } else if self.prunes_labelled(kind, label) {
            self.table_step.staying_routes.extend(route);
        }
        change
    }

    /// Counts a new item, and adds an error if that exceeds the limit of the configuration setting `setting`.
    /// Deletions make no space, because they run last.
    pub(super) fn count_new(&mut self, path: &DocumentPath, count: &mut usize, limit: usize, setting: &str) {
        *count += 1;
        self.errors.check_limit(path, *count, limit, setting);
    }

    pub(super) fn count_new_subscription(&mut self, path: &DocumentPath) {
        self.subscription_count += 1;
        let limit = self.app.config.limits.subscriptions_per_tenant;
        self.errors.check_limit(path, self.subscription_count, limit, "limits.subscriptions_per_tenant");
    }

    pub(super) fn count_new_topic(&mut self, path: &DocumentPath) {
        self.topic_count += 1;
        self.errors.check_limit(
            path,
            self.topic_count,
            self.app.config.limits.topics_per_tenant,
            "limits.topics_per_tenant",
        );
    }

    /// Only `--prune` may delete the state of a processor.
    pub(super) fn orphaned_state(&self) -> OrphanedState {
        if self.prune && self.data != DataPolicy::Keep { OrphanedState::Discard } else { OrphanedState::Refuse }
    }

    pub(super) fn topic_key(&self, name: &str, non_persistent: bool) -> Arc<TopicKey> {
        Arc::new(TopicKey { tenant: self.tenant.clone(), name: name.into(), non_persistent })
    }
}
