//! `[inputs.NAME]`.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Value, json};
use tidegate_api::inputs::handlers::check_quota;
use tidegate_api::inputs::serial_ports::PortClaims;
use tidegate_base::json::JsonFields;
use tidegate_base::message::Tenant;
use tidegate_base::secret::MASK;
use tidegate_client::target_secrets::redact;
use tidegate_core::error::ApiError;
use tidegate_core::gate;
use tidegate_feature::Gateway;
use tidegate_feature::site_file::field_errors::{DocumentPath, Fields, into_fields, to_text};
use tidegate_feature::site_file::{ItemKind, SiteFileItem};
use tidegate_input::command::InputLoss;
use tidegate_input::sources::{GeneratedSecret, SpecOrigin};
use tidegate_input::{Input, InputDefinition, InputSpec, inherit_naming, replace_secrets};
use tidegate_plugin::World;
use tidegate_server::http::request::json_limits;

use super::feature_sections::{check_use, feature_item};
use super::input_naming;
use super::plan::{Planner, SiteFileChange, is_refusal};
use super::planned_plugin::PlannedPluginRef;
use super::plugin_refs::{BUILT_IN_FIELD, PluginCatalog, PluginLabels};
use super::secrets::{SecretForm, SecretPath};

const KIND: ItemKind = ItemKind::Input;

pub(super) async fn plan(
    planner: &mut Planner<'_>,
    items: Vec<SiteFileItem>,
    catalog: &PluginCatalog,
) -> Result<(), ApiError> {
    let app = planner.app;
    let caller = planner.caller;
    let tenant = planner.tenant;
    let mut count = app.inputs.list(Some(tenant)).len();
    let mut ports = ports_of_other_inputs(planner, &items);
    for SiteFileItem { name, path, mut fields } in items {
        planner.errors.check_name(&path, InputSpec::check_name(&name));
        let existing = app.inputs.get(tenant, &name);
        let previous = existing.as_ref().map(|input| input.active().spec.clone());
        planner.described_ids.extend(existing.as_ref().map(|input| input.queue.id));
        if existing.is_none() {
            planner.count_new(&path, &mut count, app.config.limits.inputs_per_tenant, "limits.inputs_per_tenant");
        }
        let secrets = take_secrets(planner, &path, &mut fields);
        let (world, decoder) = take_plugin(&mut fields);
        let mut named = decoder.as_ref().and_then(|decoder| serde_json::from_str(&decoder.to_string()).ok());
        let stored = previous.as_ref().map(|previous| &previous.decoder);
        let mut decoder =
            decoder.and_then(|decoder| catalog.parse_ref(planner, path.join(world.name()), decoder, stored.as_slice()));
        for named in named.iter_mut().chain(decoder.as_mut().map(|decoder| &mut decoder.named)) {
            inherit_naming(named, stored);
        }
        let spec = parse(planner, &path, fields, previous.as_ref());
        let current_decoder = previous.as_ref().map(|previous| catalog.canonical(&previous.decoder));
        let mut command_topics = Vec::new();
        let mut settables = Vec::new();
        let mut reads_announcements = None;
        let mut secret_names: Vec<_> = previous.iter().flat_map(|previous| previous.secrets.keys().cloned()).collect();
        let is_other_world = previous.as_ref().is_some_and(|previous| previous.world() != world);
        if let Some(decoder) = &decoder
            && (is_other_world || Some(decoder.masked(&secret_names).canonical()) != current_decoder)
        {
            planner.commands.add_input(&name, spec.as_ref().is_some_and(|spec| spec.discovery.is_some()));
            let replaced = previous.as_ref().map(|previous| &previous.decoder);
            if let Some((_, instance)) = catalog.check_ref(planner, world, decoder, replaced).await? {
                command_topics = instance.command_topics().to_vec();
                settables = instance.default_settables().to_vec();
                secret_names = instance.secret_settings().to_vec();
                reads_announcements = Some(instance.reads_announcements());
            } else {
                // The driver's error is reported, and its secrets are unknown.
                secret_names.extend(secrets.keys().cloned());
            }
        } else if let Some(active) = existing.as_ref().map(|input| input.active()) {
            command_topics = active.decoder.command_topics().to_vec();
            settables = active.decoder.default_settables().to_vec();
        }
        let Some(mut spec) = spec else { continue };
        spec.decoder = named.unwrap_or(spec.decoder);
        if let Some(driver) = decoder.as_ref().filter(|_| world == World::Driver) {
            spec.decoder = driver.named.clone();
            // The driver would get the asterisks in place of the text.
            let settings: Value = serde_json::from_str(spec.decoder.settings.as_str()).unwrap_or_default();
            for name in secrets.keys().filter(|name| settings[name] == MASK && !secret_names.contains(name)) {
                let field = path.join("driver").join("settings").join(name);
                planner.errors.add(&field, "cannot take a secret, because the driver does not declare it as one");
            }
            spec.secrets = secrets;
            if let Err(error) = spec.separate_secrets(&secret_names, None) {
                planner.errors.add_invalid(&path, error);
            }
        }
        let decoder = decoder.map(|decoder| decoder.masked(&secret_names));
        if let Some(Err(error)) = previous.as_ref().map(|previous| spec.check_replaces(previous)) {
            planner.errors.add_invalid(&path, error);
        }
        if let Some(Err(error)) = reads_announcements.map(|reads| spec.check_discovery(reads)) {
            planner.errors.add_invalid(&path, error);
        }
        if let Err(error) = spec.check_command_topics(&command_topics) {
            planner.errors.add_invalid(&path, error);
            command_topics.clear();
        }
        let used_item = feature_item(app, spec.source.used_item());
        planner.used.extend(used_item.clone());
        spec.quota_bytes = check_quota(app, caller, spec.quota_bytes, previous.as_ref())?;
        let current =
            previous.as_ref().zip(current_decoder).map(|(previous, decoder)| comparable(app, previous, decoder));
        let desired = comparable(app, &spec, decoder.as_ref().map(PlannedPluginRef::canonical).unwrap_or_default());
        if let Err(error) = ports.claim(&name, &spec) {
            planner.errors.add_invalid(&path, error);
        }
        let Some(mut change) = planner.compare(KIND, &name, current.as_ref(), &desired) else { continue };
        if let Some(input) = &existing {
            input.check_rights(&caller.principal).await?;
        }
        let before = existing.as_ref().map(|input| input.active().powers(&name)).unwrap_or_default();
        gate::check_change(app, &caller.principal, &before, &spec.powers(&name, &command_topics))?;
        if let Some(item) = &used_item {
            check_use(planner, &path.join(spec.source.kind().name), item)?;
        }
        if let Err(error) = spec.source.check_allowed(app) {
            planner.add_connection_error(&path, error);
        }
        let Some(decoder) = decoder else { continue };
        if let Some(input) = &existing {
            planner.changing_ids.insert(input.queue.id);
            prepare_update(app, input, &mut spec, &mut change);
            let mut after = spec.clone();
            let versions = catalog.stored.get(&decoder.named.plugin).map_or(&[][..], Vec::as_slice);
            after.decoder = decoder.with_version_from(versions);
            planner.control.input_losses.extend(InputLoss::of_edit(input, &after, &settables));
        }
        planner.add_to_control(change).inputs.push((InputDefinition { name, spec, previous }, decoder));
    }
    Ok(())
}

/// The serial ports of the inputs that the site file neither describes nor prunes.
fn ports_of_other_inputs(planner: &Planner<'_>, items: &[SiteFileItem]) -> PortClaims {
    let described: BTreeSet<_> = items.iter().map(|item| item.name.as_str()).collect();
    let inputs = planner.app.inputs.list(Some(planner.tenant));
    PortClaims::of(
        inputs
            .into_iter()
            .filter(|input| !planner.prunes(KIND, &input.queue.name) && !described.contains(&*input.queue.name)),
    )
}

/// Returns the driver or decoder, and leaves a valid stand-in. It is parsed on its own, so that it is checked even if
/// another field is invalid.
fn take_plugin(fields: &mut Fields) -> (World, Option<Value>) {
    let has_driver = fields.contains_key("driver") || fields.contains_key("connect");
    let world = if has_driver { World::Driver } else { World::Decoder };
    let written = fields.get_mut(world.name()).map(|plugin| std::mem::replace(plugin, json!({"plugin": "json"})));
    (world, written.or_else(|| input_naming::default_decoder(fields)))
}

/// Removes `driver.secrets`. It stands apart from the settings, because those can be JSON text without references.
fn take_secrets(planner: &mut Planner<'_>, path: &DocumentPath, fields: &mut Fields) -> BTreeMap<String, String> {
    let Some(secrets) = fields.get_mut("driver").and_then(|driver| driver.as_object_mut()?.remove("secrets")) else {
        return BTreeMap::new();
    };
    serde_json::from_value(secrets).unwrap_or_else(|_| {
        planner.errors.add(&path.join("driver").join("secrets"), "must be a table of texts or references");
        BTreeMap::new()
    })
}

fn parse(
    planner: &mut Planner<'_>,
    path: &DocumentPath,
    fields: Fields,
    previous: Option<&InputSpec>,
) -> Option<InputSpec> {
    let limits = json_limits(&planner.app.config);
    let has_topic = fields.contains_key("topic");
    let parse = |fields: &Fields| {
        // Once an invalid topic has been removed, a valid one lets the parser reach the remaining fields.
        let mut fields = fields.clone();
        if has_topic {
            fields.entry("topic").or_insert_with(|| "#".into());
        }
        InputSpec::parse(&JsonFields::from_validated(&to_text(&fields), &limits)?, previous, SpecOrigin::Site)
    };
    let (spec, generated_secret) = planner.errors.parse(path, fields, parse)?;
    // Applying a site file shows no secrets, so nobody would learn a generated one.
    if let Some(GeneratedSecret { field, .. }) = generated_secret {
        let kind = spec.source.kind().name;
        let variable = format!("{kind}_{field}").to_ascii_uppercase();
        planner.errors.add(&path.join(kind), format!(r#"needs a secret, such as {field} = {{ env = "{variable}" }}"#));
    }
    Some(spec)
}

/// Keeps a quota that the waiting messages need, and notes the side effects of the update.
fn prepare_update(app: &Gateway, input: &Input, spec: &mut InputSpec, change: &mut SiteFileChange) {
    let (previous, bytes) = (&input.active().spec, input.queue.statistics().bytes);
    if spec.quota_bytes.unwrap_or(app.config.backlog.quota_bytes) < input.quota_bytes().min(bytes) {
        spec.quota_bytes = previous.quota_bytes;
        change.add_note("keeps quotaBytes for now, because waiting messages would be dropped; apply again later");
    }
    if previous.canary.is_some() {
        change.add_note("ends its canary");
    }
}

pub(super) async fn prune(planner: &mut Planner<'_>) -> Result<(), ApiError> {
    let (app, tenant) = (planner.app, planner.tenant);
    let user = &planner.caller.principal;
    for input in app.inputs.list(Some(tenant)) {
        if planner.described_ids.contains(&input.queue.id) {
            continue;
        }
        let statistics = input.queue.statistics();
        let has_data =
            planner.keeps_data_of(input.queue.id, (statistics.waiting_messages + statistics.held_messages) as u64);
        let must_stay = has_data || (planner.prune && is_refusal(input.check_rights(user).await)?);
        let Some(mut change) = planner.prune(KIND, &input.queue.name, must_stay) else {
            let spec = input.active().spec.clone();
            if has_data && spec.enabled && planner.prunes(KIND, &input.queue.name) {
                let change = planner.disable(KIND, &input.queue.name);
                let previous = Some(spec.clone());
                let name = input.queue.name.to_string();
                let mut spec = spec;
                spec.enabled = false;
                let control = planner.add_to_control(change);
                control.input_losses.extend(InputLoss::of_edit(&input, &spec, &[]));
                control.disabled_inputs.push(InputDefinition { name, spec, previous });
            }
            continue;
        };
        change.note_deletion(statistics.waiting_messages as u64, "waiting message");
        change.note_deletion(statistics.held_messages as u64, "held message");
        planner.changing_ids.insert(input.queue.id);
        let name = input.queue.name.to_string();
        let active = input.active();
        if active.sends_commands() || active.spec.discovery.is_some() {
            change.add_note("rules and users can no longer set values through it");
        }
        let control = planner.add_to_control(change);
        control.input_losses.extend(InputLoss::of_deletion(&input));
        control.deleted_inputs.push(name);
    }
    Ok(())
}

pub(super) fn export(
    app: &Gateway,
    tenant: &Tenant,
    labels: &PluginLabels,
    secrets: SecretForm,
) -> Vec<(String, Fields)> {
    let schema = tidegate_input::schema();
    let mut items = Vec::new();
    for input in app.inputs.list(Some(tenant)) {
        let (name, spec) = (&input.queue.name, &input.active().spec);
        let plugin =
            if spec.source.has_driver() { labels.render_driver(&spec.decoder) } else { labels.render(&spec.decoder) };
        let is_default = plugin.get(BUILT_IN_FIELD).is_none()
            && spec.default_decoder().is_some_and(|default| labels.render(&default) == plugin);
        let mut fields = render(app, spec, plugin);
        if is_default {
            fields.remove("decoder");
        }
        let mut fields = Value::Object(fields);
        if secrets == SecretForm::Reference {
            replace_secrets(&mut fields, &schema, &["input", &**name], |path| SecretPath::new(path, "").reference());
            // What remains are the secrets inside other fields, such as a URL.
            let kind = spec.source.kind().name;
            if let Some(source) = fields.get_mut(kind) {
                let complete = source.take();
                *source = redact(&complete, &Value::Null);
                SecretPath::new(&["input", name, kind], "").replace_redacted(source, &complete, secrets);
            }
        }
        for (setting, secret) in &spec.secrets {
            fields["driver"]["secrets"][setting] = match secrets {
                SecretForm::Reference => SecretPath::new(&["input", name, "driver", setting], "").reference(),
                SecretForm::Plain => secret.as_str().into(),
            };
        }
        items.push((name.to_string(), into_fields(fields)));
    }
    items
}

fn comparable(app: &Gateway, spec: &InputSpec, plugin: Value) -> Fields {
    render(app, spec, Value::Array(vec![plugin, json!(spec.secrets)]))
}

/// The plugin, and the fields that differ from their defaults, including the secrets of the source.
fn render(app: &Gateway, spec: &InputSpec, decoder: Value) -> Fields {
    let mut fields = into_fields(spec.to_site());
    fields.insert(spec.world().name().to_owned(), decoder);
    if spec.quota_bytes == Some(app.config.backlog.quota_bytes) {
        fields.remove("quotaBytes");
    }
    fields
}
