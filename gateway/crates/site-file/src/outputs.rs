//! `[outputs.NAME]`. An output is identified by its name and its topic.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use serde_json::{Value, json};
use tidegate_api::outputs::powers::{active_powers, powers};
use tidegate_api::outputs::queues::changes;
use tidegate_api::outputs::queues::changes::OutputDefinition;
use tidegate_api::outputs::queues::spec::{ALWAYS_PERSISTENT, NOT_FOR_SITE_LINK, NOT_WITH_SUBSCRIPTION};
use tidegate_base::message::Tenant;
use tidegate_core::error::ApiError;
use tidegate_core::gate;
use tidegate_core::subscriptions::subscription::check_extended_name;
use tidegate_engine::backlog::{ConsumerStatistics, ReplayReceiver, TopicKey};
use tidegate_engine::output::Output;
use tidegate_engine::output::target_options::OutputTarget;
use tidegate_feature::Gateway;
use tidegate_feature::site_file::field_errors::{DocumentPath, Fields, into_fields, to_text};
use tidegate_feature::site_file::{ItemKind, SiteFileItem};
use tidegate_server::http::request::json_limits;
use tokio::time::{sleep, timeout};

use super::feature_sections::{check_use, feature_item};
use super::output_queues;
use super::output_queues::PlannedQueue;
use super::plan::{Planner, SiteFileChange};
use super::plugin_refs::{PluginCatalog, PluginLabels};
use super::report::ItemLabel;
use super::secrets::{SecretForm, SecretPath};
use super::table_step::add_kept_tables;

const KIND: ItemKind = ItemKind::Output;
/// How long a revision waits for the last messages of an output that it drops. After that, the output stays for now.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(30);
const DRAIN_CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// `topic_items` are the site file's `[topics]`, which an output can read without a subscription.
pub(super) async fn plan(
    planner: &mut Planner<'_>,
    items: Vec<SiteFileItem>,
    catalog: &PluginCatalog,
    topic_items: &[SiteFileItem],
) -> Result<(), ApiError> {
    let (app, tenant) = (planner.app, planner.tenant);
    let user = &planner.caller.principal;
    let existing: BTreeMap<_, _> = app
        .outputs
        .list(tenant)
        .into_iter()
        .map(|output| ((output.consumer.clone(), output.topic.clone()), output))
        .collect();
    let repeated: BTreeSet<_> =
        items.windows(2).filter(|pair| pair[0].name == pair[1].name).map(|pair| pair[0].name.clone()).collect();
    let described_topics: BTreeSet<_> = topic_items.iter().map(|item| planner.topic_key(&item.name, false)).collect();
    let mut added_by_kind = BTreeMap::<String, usize>::new();
    let mut new_consumers = NewConsumers::default();
    let (mut count, mut seen) = (existing.len(), BTreeSet::new());
    for SiteFileItem { name, path, mut fields } in items {
        planner.errors.check_name(&path, check_extended_name("", &name));
        let paused = planner.errors.take_flag(&path, &mut fields, "paused");
        let topic = take_topic(planner, &path, &name, &mut fields);
        let queue_fields = output_queues::take_fields(&mut fields);
        let current = topic.clone().and_then(|topic| existing.get(&(name.as_str().into(), topic))).cloned();
        let target = planner.errors.parse(&path, fields, |fields| match &current {
            Some(output) => {
                output.settings().target.parse_update(app.outputs.kinds(), &to_text(fields), &json_limits(&app.config))
            }
            None => OutputTarget::parse(app.outputs.kinds(), &to_text(fields), &json_limits(&app.config)),
        });
        let Some(topic) = topic else { continue };
        let owns_queue = topic.owning_output().is_some();
        if !seen.insert((name.clone(), topic.clone())) {
            let identity = if owns_queue { "name" } else { "name and subscription" };
            planner.errors.add(&path, format!("has the same {identity} as an earlier output"));
        }
        let is_known = planner.subscription_topics.contains(&topic) || described_topics.contains(&topic);
        let mut queue = None;
        if owns_queue {
            queue =
                PlannedQueue::parse(planner, catalog, &path, queue_fields, &topic, target.as_ref(), current.as_deref())
                    .await?;
        } else if let Some(reason) = target.as_ref().and_then(OutputTarget::selection_refusal) {
            planner.errors.add(&path.join("subscription"), reason);
        } else if target.as_ref().is_some_and(OutputTarget::is_site_link) {
            planner.errors.add(&path.join("subscription"), NOT_FOR_SITE_LINK);
        } else if !(is_known || current.is_some() || app.routes.has_route_to(&topic)) {
            let kind = if topic.non_persistent { "non-persistent" } else { "persistent" };
            let message = format!("there is no {kind} subscription '{0}'; add [subscriptions.{0}]", topic.name);
            planner.errors.add(&path.join("subscription"), message);
        }
        planner.output_topics.insert(topic.clone());
        planner.described_ids.extend(current.as_ref().map(|output| output.id));
        let Some(target) = target else { continue };
        planner.used.extend(feature_item(planner.app, target.used_item()));

        let current_fields = current.as_ref().map(|output| {
            let mut fields = canonical(&output.settings().target, output.settings().paused);
            fields.extend(output_queues::active_fields(app, output, |named| catalog.canonical(named)));
            add_kept_tables(app, tenant, output.id, &mut fields);
            fields
        });
        let mut desired = canonical(&target, paused);
        desired.extend(queue.iter().flat_map(|queue| queue.canonical(app, &topic)));
        let Some(mut change) = planner.compare(KIND, &name, current_fields.as_ref(), &desired) else { continue };
        if repeated.contains(&name) {
            change.label = label_with_topic(&name, &topic);
        }
        let before = current.as_ref().map(|output| active_powers(app, output)).unwrap_or_default();
        let after = powers(app, tenant, &name, &target, queue.as_ref().map(|queue| &queue.spec));
        gate::check_change(app, user, &before, &after)?;
        let only_pauses = paused && current.is_some() && change.fields == ["paused"];
        if !only_pauses {
            check_target(planner, &path, &target)?;
        }
        if let Some(queue) = &mut queue {
            queue.check(planner, &path, &topic, current.as_deref(), &mut change).await?;
        }
        if let Some(output) = &current {
            planner.changing_ids.insert(output.id);
            if let Some(queue) = queue.as_ref().filter(|_| planner.table_step.includes_update(&change.fields)) {
                queue.add_to_table_step(planner, output);
            }
        } else {
            planner.count_new(&path, &mut count, app.config.limits.push_consumers, "limits.push_consumers");
            if consumer_statistics(app, &topic, &name).is_none() {
                new_consumers.count(planner, &path, &topic);
            }
            check_takeover(planner, &path, &topic, &name, &mut change);
            let added = added_by_kind.entry(target.kind_title().to_owned()).or_default();
            *added += 1;
            if let Err(reason) = app.outputs.check_capacity(tenant, &target, *added) {
                planner.errors.add(&path, reason);
            }
        }
        let orphaned_state = planner.orphaned_state();
        planner.add_step(change, async move {
            let mut definition = OutputDefinition { target, paused, own_queue: None };
            if let Some(queue) = queue {
                definition.own_queue = Some(queue.resolve(app, tenant).await?);
            }
            match current {
                Some(output) => changes::update(app, user, &output, definition, orphaned_state).await,
                None => changes::create(app, user, topic, &name, definition).await.map(drop),
            }
        });
    }
    Ok(())
}

/// The consumers that new outputs add to their topics.
#[derive(Default)]
struct NewConsumers {
    /// The number of consumers, including the existing ones.
    by_topic: BTreeMap<Arc<TopicKey>, usize>,
    new_topic_count: usize,
}

impl NewConsumers {
    fn count(&mut self, planner: &mut Planner<'_>, path: &DocumentPath, topic: &Arc<TopicKey>) {
        let app = planner.app;
        let limits = &app.config.limits;
        let statistics = app.topics.topic_statistics(topic);
        if statistics.is_none() && !self.by_topic.contains_key(topic) {
            let mut topic_count = app.topics.count(&topic.tenant) + self.new_topic_count;
            planner.count_new(path, &mut topic_count, limits.topics_per_tenant, "limits.topics_per_tenant");
            self.new_topic_count += 1;
        }
        let count = self.by_topic.entry(topic.clone()).or_insert(statistics.map_or(0, |known| known.consumers.len()));
        planner.count_new(path, count, limits.consumers_per_topic, "limits.consumers_per_topic");
    }
}

/// Removes the fields `subscription` and `nonPersistent`. Without them, the topic is the output's own queue.
fn take_topic(
    planner: &mut Planner<'_>,
    path: &DocumentPath,
    output: &str,
    fields: &mut Fields,
) -> Option<Arc<TopicKey>> {
    let non_persistent = planner.errors.take_flag(path, fields, "nonPersistent");
    if !fields.contains_key("subscription") {
        if non_persistent {
            planner.errors.add(&path.join("nonPersistent"), ALWAYS_PERSISTENT);
        }
        return Some(Arc::new(TopicKey::for_output(planner.tenant, output)));
    }
    for name in output_queues::take_fields(fields).keys() {
        planner.errors.add(&path.join(name), NOT_WITH_SUBSCRIPTION);
    }
    let name = planner.errors.take_string(path, fields, "subscription")?;
    check_extended_name("subscription", &name).map_err(|error| planner.errors.add_invalid(path, error)).ok()?;
    Some(planner.topic_key(&name, non_persistent))
}

fn check_target(planner: &mut Planner<'_>, path: &DocumentPath, target: &OutputTarget) -> Result<(), ApiError> {
    // The item may not exist yet.
    if let Some(item) = feature_item(planner.app, target.used_item()) {
        return check_use(planner, &path.join("uri"), &item);
    }
    if let Err(mut error) = planner.app.outputs.check_target(planner.tenant, target) {
        error.field = error.field.strip_prefix("push").unwrap_or(&error.field).to_owned();
        planner.add_connection_error(path, error);
    }
    Ok(())
}

/// A new output continues an existing consumer of its name, unless a client is connected to that.
fn check_takeover(
    planner: &mut Planner<'_>,
    path: &DocumentPath,
    topic: &TopicKey,
    name: &str,
    change: &mut SiteFileChange,
) {
    match consumer_statistics(planner.app, topic, name) {
        Some(consumer) if consumer.clients > 0 => {
            planner.errors.add(path, "a client is connected to the consumer of this name; choose another name");
        }
        Some(_) => change.add_note("takes over the consumer of this name, with its waiting messages"),
        None => {}
    }
}

pub(super) fn prune(planner: &mut Planner<'_>) {
    let app = planner.app;
    let user = &planner.caller.principal;
    for output in sorted(app, planner.tenant) {
        if planner.described_ids.contains(&output.id) {
            continue;
        }
        let waiting = waiting_messages(app, &output);
        let held = app.topics.held_statistics(&output.topic, output.id).messages;
        let dead_letters = output.dead_letters.totals().count;
        // A working output usually has a few messages in flight, which it delivers before it is deleted.
        let is_stalled = output.settings().paused || output.status.failures().last_error.is_some();
        let must_stay = planner.keeps_data_of(output.id, held + dead_letters + if is_stalled { waiting } else { 0 })
            || gate::check_use(app, user, &active_powers(app, &output)).is_err();
        // The site file may have an output of the same name for another topic.
        let label = label_with_topic(&output.consumer, &output.topic);
        let Some(mut change) = planner.prune_route(KIND, &label, output.id, must_stay) else { continue };
        change.note_deletion(waiting, "waiting message");
        change.note_deletion(held, "held message");
        change.note_deletion(dead_letters, "dead letter");
        planner.changing_ids.insert(output.id);
        let deletes_data = planner.deletes_data();
        planner.add_step(change, async move {
            if deletes_data || timeout(DRAIN_TIMEOUT, drain(app, &output)).await.is_ok() {
                changes::delete(app, user, &output.topic, &output.consumer).await?;
            }
            Ok(())
        });
    }
}

pub(super) fn export(
    app: &Gateway,
    tenant: &Tenant,
    labels: &PluginLabels,
    secrets: SecretForm,
) -> Vec<(String, Fields)> {
    let outputs = sorted(app, tenant);
    let mut items = Vec::new();
    for output in &outputs {
        let name = &output.consumer;
        let topic = &output.topic;
        let settings = output.settings();
        // Topic names have no spaces.
        let qualifier =
            if topic.non_persistent { format!("{} non-persistent", topic.name) } else { topic.name.to_string() };
        let complete = canonical(&settings.target, false);
        let mut fields = into_fields(settings.target.to_redacted_json());
        for default in fields_with_defaults(app, &complete) {
            fields.remove(&default);
        }
        let mut rendered = Value::from(fields);
        SecretPath::new(&["output", &**name], &qualifier).replace_redacted(&mut rendered, &complete.into(), secrets);
        if topic.owning_output().is_none() {
            rendered["subscription"] = json!(topic.name);
        }
        for (name, value) in output_queues::export(app, output, labels) {
            rendered[name] = value;
        }
        for (flag, _) in [("nonPersistent", topic.non_persistent), ("paused", settings.paused)]
            .into_iter()
            .filter(|(_, is_set)| *is_set)
        {
            rendered[flag] = true.into();
        }
        items.push((name.to_string(), into_fields(rendered)));
    }
    items
}

/// The fields of a target that can be omitted without changing it. Their defaults depend on the other fields.
fn fields_with_defaults(app: &Gateway, complete: &Fields) -> Vec<String> {
    let (mut remaining, mut omitted) = (complete.clone(), Vec::new());
    for (name, value) in complete {
        remaining.remove(name);
        let parsed = OutputTarget::parse(app.outputs.kinds(), &to_text(&remaining), &json_limits(&app.config));
        if parsed.is_ok_and(|target| canonical(&target, false) == *complete) {
            omitted.push(name.clone());
        } else {
            remaining.insert(name.clone(), value.clone());
        }
    }
    omitted
}

fn sorted(app: &Gateway, tenant: &Tenant) -> Vec<Arc<Output>> {
    let mut outputs = app.outputs.list(tenant);
    outputs.sort_by(|a, b| (&a.consumer, &a.topic).cmp(&(&b.consumer, &b.topic)));
    outputs
}

/// All fields of a target with its secrets, and `paused` if it is set.
fn canonical(target: &OutputTarget, paused: bool) -> Fields {
    let mut fields: Fields = serde_json::from_str(&target.to_stored_json()).expect("invariant: a target is an object");
    if paused {
        fields.insert("paused".to_owned(), true.into());
    }
    fields
}

/// For example, `uplink (cloud)`.
fn label_with_topic(name: &str, topic: &TopicKey) -> ItemLabel {
    let mut label = ItemLabel::plain(name);
    if topic.owning_output().is_none() {
        label.details.push(topic.name.to_string());
        label.details.extend(topic.non_persistent.then(|| "non-persistent".to_owned()));
    }
    label
}

fn waiting_messages(app: &Gateway, output: &Output) -> u64 {
    consumer_statistics(app, &output.topic, &output.consumer).map_or(0, |stats| stats.waiting_messages())
}

/// Waits until the output has delivered the messages that it has now, including those that come from history.
async fn drain(app: &Gateway, output: &Output) {
    let Some(receiver) = ReplayReceiver::find(&app.topics, &output.topic, &output.consumer) else { return };
    let newest_id = app.topics.get(&output.topic).map_or(0, |queue| queue.newest_id());
    while receiver.next_waiting_id().is_some_and(|id| id <= newest_id) || receiver.catching_up().is_some() {
        sleep(DRAIN_CHECK_INTERVAL).await;
    }
}

fn consumer_statistics(app: &Gateway, topic: &TopicKey, name: &str) -> Option<ConsumerStatistics> {
    app.topics.topic_statistics(topic)?.consumers.into_iter().find(|consumer| *consumer.name == *name)
}
