//! `[inputs.NAME]`.

use serde_json::{Value, json};

use super::document::{ItemKind, SiteItem};
use super::field_errors::{Fields, SitePath, to_text};
use super::plan::{Planner, SiteChange};
use super::plugin_refs::{PlannedPluginRef, PluginCatalog, PluginLabels};
use super::secrets::SecretPath;
use super::streams::SiteStreams;
use crate::admin::AdminState;
use crate::admin::inputs::handlers::check_quota;
use crate::base::json::JsonFields;
use crate::base::message::Tenant;
use crate::core::error::ApiError;
use crate::http::request::json_limits;
use crate::input::sources::spec::InputSource;
use crate::input::{DEFAULT_MAX_DEVICES, Input, InputSpec};
use crate::plugin::World;

const KIND: ItemKind = ItemKind::Input;

pub(super) async fn plan(
    planner: &mut Planner<'_>,
    items: Vec<SiteItem>,
    catalog: &PluginCatalog,
    streams: &SiteStreams,
) -> Result<(), ApiError> {
    let (app, caller, tenant) = (planner.app, planner.caller, planner.tenant);
    let mut count = app.inputs.list(Some(tenant)).len();
    for SiteItem { name, path, mut fields } in items {
        planner.errors.check_name(&path, InputSpec::check_name(&name));
        let existing = app.inputs.get(tenant, &name);
        let previous = existing.as_ref().map(|input| input.active().spec.clone());
        planner.described_ids.extend(existing.as_ref().map(|input| input.queue.id));
        if existing.is_none() {
            planner.count_new(&path, &mut count, app.config.limits.inputs_per_tenant, "limits.inputs_per_tenant");
        }
        // The decoder is parsed on its own, so that it is checked even if another field is invalid.
        let decoder = fields.get_mut("decoder").map(|decoder| std::mem::replace(decoder, json!({"plugin": "json"})));
        let decoder = decoder.and_then(|decoder| catalog.parse_ref(planner, path.join("decoder"), decoder));
        let spec = parse(planner, &path, fields, previous.as_ref());
        let current_decoder = previous.as_ref().map(|previous| catalog.canonical(&previous.decoder));
        if let Some(decoder) = decoder.as_ref().filter(|decoder| Some(decoder.canonical()) != current_decoder) {
            catalog.check_ref(planner, World::Decoder, decoder).await?;
        }
        let Some(mut spec) = spec else { continue };
        if let InputSource::Stream(stream) = &spec.source {
            planner.used.insert((ItemKind::Stream, stream.clone()));
        }
        spec.quota_bytes = check_quota(app, caller, spec.quota_bytes, previous.as_ref())?;
        let current = previous.as_ref().zip(current_decoder).map(|(previous, decoder)| render(app, previous, decoder));
        let desired = render(app, &spec, decoder.as_ref().map(PlannedPluginRef::canonical).unwrap_or_default());
        let Some(mut change) = planner.compare(KIND, &name, current.as_ref(), &desired) else { continue };
        match &spec.source {
            InputSource::Stream(stream) => streams.check_use(planner, &path.join("stream"), stream)?,
            InputSource::Broker(broker) => {
                broker
                    .check_allowed(&app.push_manager)
                    .unwrap_or_else(|error| planner.errors.add_invalid(&path, error));
            }
            InputSource::Topic | InputSource::Webhook(_) => {}
        }
        let Some(decoder) = decoder else { continue };
        if let Some(input) = &existing {
            planner.changing_ids.insert(input.queue.id);
            prepare_update(app, input, &mut spec, &mut change);
        }
        planner.add_step(change, async move {
            spec.decoder = decoder.resolve(app, tenant).await?;
            app.inputs.put(&caller.principal, &name, spec, previous.as_ref()).await?;
            Ok(())
        });
    }
    Ok(())
}

fn parse(
    planner: &mut Planner<'_>,
    path: &SitePath,
    mut fields: Fields,
    previous: Option<&InputSpec>,
) -> Option<InputSpec> {
    // In a request, an omitted password stays as it is. A site describes the whole input.
    if let Some(Value::Object(broker)) = fields.get_mut("broker") {
        broker.entry("password").or_insert_with(|| "".into());
    }
    let limits = json_limits(&planner.app.config);
    let has_topic = fields.contains_key("topic");
    let parse = |fields: &Fields| {
        // Once an invalid topic has been removed, a valid one lets the parser reach the remaining fields.
        let mut fields = fields.clone();
        if has_topic {
            fields.entry("topic").or_insert_with(|| "#".into());
        }
        InputSpec::parse(&JsonFields::from_validated(&to_text(&fields), &limits)?, previous)
    };
    let (spec, generated_secret) = planner.errors.parse(path, fields, parse)?;
    if generated_secret.is_some() {
        let message = r#"needs a secret, such as secret = { env = "WEBHOOK_SECRET" }"#;
        planner.errors.add(&path.join("webhook"), message);
    }
    Some(spec)
}

/// Keeps a quota that the waiting messages need, and notes the side effects of the update.
fn prepare_update(app: &AdminState, input: &Input, spec: &mut InputSpec, change: &mut SiteChange) {
    let (previous, bytes) = (&input.active().spec, input.queue.statistics().bytes);
    if spec.quota_bytes.unwrap_or(app.config.backlog.quota_bytes) < input.quota_bytes().min(bytes) {
        spec.quota_bytes = previous.quota_bytes;
        change.add_note("keeps quotaBytes for now, because waiting messages would be dropped; apply again later");
    }
    if previous.canary.is_some() {
        change.add_note("ends its canary");
    }
}

pub(super) fn prune(planner: &mut Planner<'_>) {
    let (app, tenant) = (planner.app, planner.tenant);
    for input in app.inputs.list(Some(tenant)) {
        if planner.described_ids.contains(&input.queue.id) {
            continue;
        }
        let Some(mut change) = planner.prune(KIND, &input.queue.name, false) else { continue };
        let statistics = input.queue.statistics();
        change.note_deletion(statistics.waiting_messages as u64, "waiting message");
        change.note_deletion(statistics.held_messages as u64, "held message");
        planner.changing_ids.insert(input.queue.id);
        planner.add_step(change, async move { app.inputs.delete(tenant, &input.queue.name).await.map(drop) });
    }
}

pub(super) fn export(app: &AdminState, tenant: &Tenant, labels: &PluginLabels) -> Vec<(String, Fields)> {
    let mut items = Vec::new();
    for input in app.inputs.list(Some(tenant)) {
        let (name, spec) = (&input.queue.name, &input.active().spec);
        let mut fields = render(app, spec, labels.render(&spec.decoder));
        for (source, field) in [("webhook", "secret"), ("broker", "password")] {
            if let Some(secret) = fields.get_mut(source).and_then(|source| source.get_mut(field)) {
                *secret = SecretPath::new(&["input", &**name, source, field], "").reference();
            }
        }
        items.push((name.to_string(), fields));
    }
    items
}

/// The fields that differ from their defaults. They include the broker's password, and the hash of a webhook's secret.
fn render(app: &AdminState, spec: &InputSpec, decoder: Value) -> Fields {
    let (source, has_default_topic) = match &spec.source {
        InputSource::Topic => (("topic", None), false),
        InputSource::Webhook(webhook) => {
            (("webhook", Some(json!({"secret": webhook.secret_sha256}))), spec.topic == "#")
        }
        InputSource::Broker(broker) => (("broker", Some(broker.to_json_with_password())), false),
        InputSource::Stream(stream) => (("stream", Some(json!(stream))), spec.topic == "#"),
    };
    let fields = [
        source,
        ("topic", (!has_default_topic).then(|| json!(spec.topic))),
        ("decoder", Some(decoder)),
        // An omitted `onFault` means different things for a new input and for an existing one.
        ("onFault", Some(json!(spec.on_fault))),
        ("sourceKey", spec.source_key.as_deref().map(Value::from)),
        ("createDevices", (!spec.create_devices).then_some(Value::Bool(false))),
        ("maxDevices", (spec.max_devices != DEFAULT_MAX_DEVICES).then(|| json!(spec.max_devices))),
        ("quotaBytes", spec.quota_bytes.filter(|bytes| *bytes != app.config.backlog.quota_bytes).map(Value::from)),
        ("onFull", spec.rejects_when_full.then(|| json!("reject"))),
    ];
    fields.into_iter().filter_map(|(name, value)| Some((name.to_owned(), value?))).collect()
}
