//! `[streams.NAME]`.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde_json::json;
use tidegate_core::error::ApiError;
use tidegate_dsh::streams::StreamSettings;
use tidegate_dsh::streams::handlers::{check_name, check_update, remove_if_exists, store};
use tidegate_server::access::Role;
use tidegate_server::http::request::json_limits;

use super::document::{ItemKind, SiteFileItem};
use super::field_errors::{DocumentPath, Fields, into_fields, to_text};
use super::plan::Planner;
use crate::AdminState;
use crate::api::tenants::tenant_table;

const KIND: ItemKind = ItemKind::Stream;

/// The streams of a site file. An invalid one has the default settings.
pub(super) struct SiteFileStreams(BTreeMap<String, StreamSettings>);

impl SiteFileStreams {
    /// Checks that an input or output may use a stream, as it will be once the site file is applied.
    pub(super) fn check_use(&self, planner: &mut Planner<'_>, path: &DocumentPath, name: &str) -> Result<(), ApiError> {
        planner.caller.require(Role::TidegateStreamData)?;
        let settings = self.0.get(name).cloned().or_else(|| Some(planner.app.dsh.streams.get(name)?.settings()));
        let tenant = planner.tenant;
        match settings.map(|settings| settings.tenants) {
            None => planner.errors.add(path, format!("there is no stream '{name}'; add [streams.{name}]")),
            Some(Some(tenants)) if !tenants.contains(tenant.as_str()) => {
                planner.errors.add(path, format!("the stream '{name}' does not have '{tenant}' in its 'tenants'"));
            }
            Some(_) => {}
        }
        Ok(())
    }
}

pub(super) fn plan(planner: &mut Planner<'_>, items: Vec<SiteFileItem>) -> SiteFileStreams {
    let app = planner.app;
    let own_tenant = Arc::new(BTreeSet::from([planner.tenant.to_string()]));
    let (mut streams, mut count) = (BTreeMap::new(), app.dsh.streams.list().len());
    for SiteFileItem { name, path, fields } in items {
        planner.errors.check_name(&path, check_name(&name));
        let parse = |fields: &Fields| {
            StreamSettings::default().merge_json(to_text(fields).as_bytes(), &json_limits(&app.config))
        };
        let mut settings = planner.errors.parse(&path, fields, parse).unwrap_or_default();
        settings.tenants.get_or_insert_with(|| own_tenant.clone());
        let current = app.dsh.streams.get(&name).map(|stream| stream.settings());
        if let Some(current) = current
            .as_ref()
            .filter(|current| planner.prune && !planner.deletes_data() && keeps_less(&settings, current))
        {
            planner.warnings.add(&path, "is applied only with --prune, because it keeps fewer records");
            settings = current.clone();
        }
        streams.insert(name.clone(), settings.clone());
        match current.as_ref().map(|current| check_update(current, &settings)) {
            None => planner.count_new(&path, &mut count, app.config.dsh.streams, "dsh.streams"),
            Some(Err(error)) => planner.errors.add_invalid(&path, error),
            Some(Ok(())) => {}
        }
        let Some(change) = planner.compare(KIND, &name, current.as_ref().map(render).as_ref(), &render(&settings))
        else {
            continue;
        };
        planner.add_step(change, async move {
            store(&app.dsh, &name, |_| Ok(settings)).await?;
            Ok(())
        });
    }
    SiteFileStreams(streams)
}

/// Streams are shared, so one stays if it lists another tenant, or if any input or output uses it.
pub(super) fn prune(planner: &mut Planner<'_>, described: &SiteFileStreams) {
    let (app, tenant) = (planner.app, planner.tenant);
    let mut used = BTreeSet::new();
    for input in app.inputs.list(None).iter().filter(|input| !planner.changing_ids.contains(&input.queue.id)) {
        used.extend(input.active().spec.source.stream_name().map(str::to_owned));
    }
    for output in app.outputs.list(tenant).iter().filter(|output| !planner.changing_ids.contains(&output.id)) {
        used.extend(output.settings().target.stream_name().map(str::to_owned));
    }
    let has_other_tenants = app.auth.has_several_tenants();
    for stream in app.dsh.streams.list().into_iter().filter(|stream| !described.0.contains_key(&*stream.name)) {
        let name = stream.name.to_string();
        let is_shared = match stream.settings().tenants {
            Some(tenants) => tenants.iter().any(|listed| listed != tenant.as_str()),
            None => has_other_tenants,
        };
        let must_stay = is_shared
            || !planner.deletes_data()
            || used.contains(&name)
            || planner.used.contains(&(KIND, name.clone()));
        let Some(mut change) = planner.prune(KIND, &name, must_stay) else { continue };
        change.add_note("deletes its records and latest values");
        planner.add_step(change, async move { Ok(remove_if_exists(&app.dsh, &name).await?) });
    }
}

/// A stream that is open to all tenants gets the list of the present ones.
pub(super) async fn export(app: &AdminState) -> Result<Vec<(String, Fields)>, ApiError> {
    let tenants = tenant_table(app).list(0, u64::MAX).await?;
    let tenants: Vec<_> = tenants.iter().map(|tenant| tenant.name.as_str()).collect();
    let mut items = Vec::new();
    for stream in app.dsh.streams.list() {
        let mut fields = render(&stream.settings());
        fields.entry("tenants").or_insert_with(|| json!(tenants));
        items.push((stream.name.to_string(), fields));
    }
    Ok(items)
}

fn keeps_less(new: &StreamSettings, current: &StreamSettings) -> bool {
    let [new, current] = [new, current].map(|settings| settings.to_json()["retention"].take());
    current.as_object().into_iter().flatten().any(|(name, limit)| new[name].as_u64() < limit.as_u64())
}

fn render(settings: &StreamSettings) -> Fields {
    let (mut fields, defaults) = (into_fields(settings.to_json()), StreamSettings::default().to_json());
    fields.retain(|name, value| defaults.get(name) != Some(value));
    fields
}
