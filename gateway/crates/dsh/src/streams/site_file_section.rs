//! `[streams.NAME]` in the site file.

use std::collections::BTreeSet;
use std::future::ready;
use std::sync::Arc;

use futures_util::future::BoxFuture;
use serde_json::{Value, json};
use tidegate_base::message::Tenant;
use tidegate_core::error::ApiError;
use tidegate_feature::Gateway;
use tidegate_feature::site_file::field_errors::{Fields, into_fields, to_text};
use tidegate_feature::site_file::{
    ItemKind, PlannedItem, Section, SectionOutline, SectionPlan, SectionShape, SiteFileItem, StoredItem,
};
use tidegate_server::access::Role;
use tidegate_server::http::caller::Caller;
use tidegate_server::http::request::json_limits;

use super::StreamSettings;
use super::handlers::{check_name, check_update, remove_if_exists, store};
use crate::DshState;
use crate::settings::DshConfig;

pub(crate) struct StreamSection;

impl Section for StreamSection {
    fn outline(&self) -> SectionOutline {
        SectionOutline::new(
            ItemKind::of_feature("stream"),
            &["streams"],
            Role::TidegateStreamAdmin,
            SectionShape::Named,
        )
    }

    fn item_schema(&self, api: &Value) -> Value {
        api["StreamSettings"].clone()
    }

    /// A stream that is open to all tenants gets the list of the present ones.
    fn stored_items<'a>(
        &self,
        app: &'a Gateway,
        tenant: &'a Tenant,
    ) -> BoxFuture<'a, Result<Vec<StoredItem>, ApiError>> {
        let all_tenants: BTreeSet<_> = app.auth.tenants().iter().map(ToString::to_string).collect();
        let mut items = Vec::new();
        for stream in app.state::<DshState>().streams.list() {
            let settings = stream.settings();
            let tenants = settings.tenants.as_deref().unwrap_or(&all_tenants);
            let mut fields = render(&settings);
            fields.insert("tenants".to_owned(), json!(tenants));
            items.push(StoredItem {
                name: stream.name.to_string(),
                fields,
                is_shared: tenants.iter().any(|listed| listed != tenant.as_str()),
                data: Some("its records and latest values".to_owned()),
                ..StoredItem::default()
            });
        }
        Box::pin(ready(Ok(items)))
    }

    fn plan<'p, 'a: 'p>(
        &self,
        plan: &'p mut SectionPlan<'a>,
        item: SiteFileItem,
    ) -> BoxFuture<'p, Result<Option<PlannedItem<'a>>, ApiError>> {
        Box::pin(ready(Ok(Some(plan_stream(plan, item)))))
    }

    fn delete<'a>(&self, app: &'a Gateway, _tenant: &'a Tenant, name: String) -> BoxFuture<'a, Result<(), ApiError>> {
        Box::pin(async move { Ok(remove_if_exists(app.state::<DshState>(), &name).await?) })
    }

    fn refuse_use(
        &self,
        app: &Gateway,
        caller: &Caller,
        name: &str,
        planned: Option<&Fields>,
    ) -> Result<Option<String>, ApiError> {
        let tenant = &caller.require(Role::TidegateStreamData)?.tenant;
        let current = || Some(render(&app.state::<DshState>().streams.get(name)?.settings()));
        let Some(fields) = planned.cloned().or_else(current) else {
            return Ok(Some(format!("there is no stream '{name}'; add [streams.{name}]")));
        };
        let tenants = fields.get("tenants").and_then(Value::as_array);
        let is_closed = tenants.is_some_and(|tenants| tenants.iter().all(|listed| listed != tenant.as_str()));
        Ok(is_closed.then(|| format!("the stream '{name}' does not have '{tenant}' in its 'tenants'")))
    }
}

/// An invalid stream has the default settings, so that the items that use it get no error of their own.
fn plan_stream<'a>(plan: &mut SectionPlan<'a>, SiteFileItem { name, path, fields }: SiteFileItem) -> PlannedItem<'a> {
    let app = plan.app.state::<DshState>();
    plan.errors.check_name(&path, check_name(&name));
    let parse =
        |fields: &Fields| StreamSettings::default().merge_json(to_text(fields).as_bytes(), &json_limits(&app.config));
    let mut settings = plan.errors.parse(&path, fields, parse).unwrap_or_default();
    settings.tenants.get_or_insert_with(|| Arc::new(BTreeSet::from([plan.caller.principal.tenant.to_string()])));
    let current = app.streams.get(&name).map(|stream| stream.settings());
    match &current {
        None => {
            plan.errors.check_limit(&path, plan.item_count, app.config.section::<DshConfig>().streams, "dsh.streams");
        }
        Some(current) if plan.keeps_data && keeps_less(&settings, current) => {
            plan.warnings.add(&path, "is applied only with --prune, because it keeps fewer records");
            settings = current.clone();
        }
        Some(current) => {
            if let Err(error) = check_update(current, &settings) {
                plan.errors.add_invalid(&path, error);
            }
        }
    }
    PlannedItem {
        current: current.as_ref().map(render),
        desired: render(&settings),
        store: Box::new(move |_| {
            Box::pin(async move {
                store(app, &name, |_| Ok(settings)).await?;
                Ok(())
            })
        }),
    }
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
