//! The fields of `[outputs.NAME]` that describe the output's own queue.

use serde_json::{Value, json};
use tidegate_api::outputs::queues::changes::OwnQueue;
use tidegate_api::outputs::queues::limits::queue_settings;
use tidegate_api::outputs::queues::spec::OutputQueueSpec;
use tidegate_base::message::Tenant;
use tidegate_core::error::ApiError;
use tidegate_core::subscriptions::filter_units::only_device;
use tidegate_core::subscriptions::subscription_changes::PreparedUpdate;
use tidegate_engine::backlog::{TopicKey, TopicSettings};
use tidegate_engine::output::Output;
use tidegate_engine::output::target_options::OutputTarget;
use tidegate_engine::subscription_extension::PluginRef;
use tidegate_feature::Gateway;
use tidegate_feature::site_file::field_errors::{DocumentPath, Fields, into_fields, to_text};

use super::filter_units;
use super::plan::{Planner, SiteFileChange};
use super::planned_plugin::PlannedPluginRef;
use super::plugin_refs::{PluginCatalog, PluginLabels};
use super::subscriptions::{
    PluginLists, add_plugin_lists, check_built_in_plugins, check_plugins, check_update, resolve_plugins,
    take_plugin_lists,
};
use super::topics::postpone_lower_limits;

/// A queue whose plugins may not be stored yet.
pub(super) struct PlannedQueue {
    pub(super) spec: OutputQueueSpec,
    settings: TopicSettings,
    plugins: PluginLists,
}

/// Removes the fields of the queue from those of an output.
pub(super) fn take_fields(fields: &mut Fields) -> Fields {
    OutputQueueSpec::field_names().into_iter().filter_map(|name| fields.remove_entry(name)).collect()
}

impl PlannedQueue {
    /// Returns `None` if the fields are invalid, or the target is.
    pub(super) async fn parse(
        planner: &mut Planner<'_>,
        catalog: &PluginCatalog,
        path: &DocumentPath,
        mut fields: Fields,
        queue: &TopicKey,
        target: Option<&OutputTarget>,
        current: Option<&Output>,
    ) -> Result<Option<Self>, ApiError> {
        let active = current.and_then(|output| planner.app.routes.get(planner.tenant, output.id));
        let (mut plugins, is_complete) = take_plugin_lists(planner, catalog, path, &mut fields, active.as_deref());
        let existing_choice = current.and_then(|output| OutputQueueSpec::of(planner.app, output)?.include_states);
        let spec = planner.errors.parse(path, fields, |fields| {
            let mut spec = OutputQueueSpec::parse(&to_text(fields))?;
            spec.include_states = spec.include_states.or(existing_choice);
            target.map_or(Ok(spec.clone()), |target| spec.for_target(target))
        });
        check_plugins(planner, catalog, &mut plugins, active.as_deref(), None).await?;
        let Some(spec) = spec.filter(|_| is_complete && target.is_some()) else { return Ok(None) };
        if let Some(target) = target.filter(|target| !target.takes_messages())
            && plugins.iter().any(|list| !list.is_empty())
        {
            planner.errors.add(path, format!("an output to {} cannot have filters or transforms", target.kind_title()));
        }
        let settings = queue_settings(planner.app, planner.caller, queue, &spec)?;
        Ok(Some(Self { spec, settings, plugins }))
    }

    /// The form in which the queue is compared with [`active_fields`].
    pub(super) fn canonical(&self, app: &Gateway, queue: &TopicKey) -> Fields {
        let mut fields = render_with_limits(app, queue, self.spec.clone(), self.settings);
        add_plugin_lists(&mut fields, self.plugins.each_ref().map(Vec::as_slice), PlannedPluginRef::canonical);
        fields
    }

    /// Checks a change of the output, and notes its effects.
    pub(super) async fn check(
        &mut self,
        planner: &mut Planner<'_>,
        path: &DocumentPath,
        queue: &TopicKey,
        current: Option<&Output>,
        change: &mut SiteFileChange,
    ) -> Result<(), ApiError> {
        let (subscription, _) = self.spec.to_subscription(0, queue);
        let [filters, transforms] = &self.plugins;
        check_built_in_plugins(planner, path, &subscription, transforms).await?;
        let device = only_device(planner.app, planner.tenant, &subscription);
        filter_units::note(planner, current.map(|output| output.id), device.as_deref(), filters);
        match current.and_then(|output| planner.app.routes.get(planner.tenant, output.id)) {
            Some(active) => check_update(planner, path, &active, &self.plugins, None, change),
            None => planner.count_new_subscription(path),
        }
        if current.is_none() {
            planner.count_new_topic(path);
        }
        postpone_lower_limits(planner.app, queue, &mut self.settings, change);
        Ok(())
    }

    /// Lets the subscription of an existing output change with the tables. The output's own step changes the rest.
    pub(super) fn add_to_table_step(&self, planner: &mut Planner<'_>, output: &Output) {
        let app = planner.app;
        let tenant = planner.tenant;
        if app.routes.get(tenant, output.id).is_none() {
            return;
        }
        let (subscription, mut extension) = self.spec.to_subscription(output.id, &output.topic);
        let plugins = self.plugins.clone();
        let orphaned_state = planner.orphaned_state();
        let step = &mut planner.table_step;
        step.changes.push(format!("update the plugins of output '{}'", output.consumer));
        step.resends_states |= self.spec.includes_states();
        step.updates.push(Box::pin(async move {
            [extension.filters, extension.transforms] = resolve_plugins(app, tenant, plugins).await?;
            Ok(PreparedUpdate::load(app, tenant, subscription, extension, orphaned_state).await?)
        }));
    }

    /// Fills in the plugins, which an earlier step may have uploaded.
    pub(super) async fn resolve(self, app: &Gateway, tenant: &Tenant) -> Result<OwnQueue, ApiError> {
        let [filters, transforms] = resolve_plugins(app, tenant, self.plugins).await?;
        Ok(OwnQueue { spec: OutputQueueSpec { filters, transforms, ..self.spec }, settings: self.settings })
    }
}

/// The fields of an output's own queue. Empty if it has none.
pub(super) fn active_fields(app: &Gateway, output: &Output, render_plugin: impl Fn(&PluginRef) -> Value) -> Fields {
    let Some(spec) = OutputQueueSpec::of(app, output) else { return Fields::new() };
    let mut fields = render(spec.clone());
    add_plugin_lists(&mut fields, [&spec.filters, &spec.transforms], render_plugin);
    fields
}

/// Omits the limits that equal their defaults, and `includeStates` if it is off by default too.
pub(super) fn export(app: &Gateway, output: &Output, labels: &PluginLabels) -> Fields {
    let defaults = render_with_limits(app, &output.topic, OutputQueueSpec::default(), TopicSettings::default());
    let mut fields = active_fields(app, output, |named| labels.render(named));
    fields.retain(|name, value| defaults.get(name) != Some(value));
    if OutputQueueSpec::of(app, output)
        .is_some_and(|spec| !spec.includes_states() && !spec.includes_states_by_default())
    {
        fields.remove("includeStates");
    }
    fields
}

fn render_with_limits(app: &Gateway, queue: &TopicKey, spec: OutputQueueSpec, settings: TopicSettings) -> Fields {
    let policy = app.topics.resolve_settings(queue, settings);
    render(OutputQueueSpec { quota_bytes: policy.quota_bytes, ttl_seconds: policy.ttl_seconds, ..spec })
}

/// The fields that are set, except for the plugins.
fn render(spec: OutputQueueSpec) -> Fields {
    into_fields(json!(OutputQueueSpec { filters: Vec::new(), transforms: Vec::new(), ..spec }))
}
