//! A feature that keeps pumps in memory.

use std::collections::BTreeMap;
use std::future::ready;
use std::sync::Arc;

use axum::extract::State;
use axum::response::Response;
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use serde_json::{Value, json};
use tidegate_base::message::Tenant;
use tidegate_base::problems::{Component, Condition, FeatureComponent};
use tidegate_core::error::ApiError;
use tidegate_feature::routes::{RouteGroup, Routes};
use tidegate_feature::site_file::field_errors::{Fields, into_fields};
use tidegate_feature::site_file::{
    ItemKind, PlannedItem, Section, SectionOutline, SectionPlan, SectionShape, SiteFileItem, StoredItem,
};
use tidegate_feature::status::{StatusSection, Viewer};
use tidegate_feature::{Declarations, Feature, Gateway, GatewayExtractor, Startup};
use tidegate_server::access::Role;
use tidegate_server::http::json_response::ok;
use tidegate_server::http::methods::get;
use tidegate_server::http::route_access::Access;
use tidegate_server::http::routes::route;

tidegate_base::declare_metrics! {
    section "pumps" {
        PUMPS: Gauge = "tidegate_pumps", labels: [], unit: "pumps", help: "The pumps.";
    }
}

static COMPONENTS: [&FeatureComponent; 1] =
    [&FeatureComponent { name: "pumps", noun_phrase: "A pump", sentences: &[], remedy: "Open the valve." }];

/// Whether each pump runs dry.
#[derive(Default)]
struct Pumps(Mutex<BTreeMap<String, bool>>);

pub(super) struct PumpsFeature;

impl Feature for PumpsFeature {
    fn declarations(&self) -> Declarations {
        Declarations {
            sections: &[&PumpSection],
            components: &COMPONENTS,
            metrics: vec![METRICS],
            ..Declarations::default()
        }
    }

    fn routes(&self) -> Routes {
        vec![RouteGroup::new([route("/pumps", get(Access::AnyUser, list))])].into()
    }

    fn start<'a>(&self, startup: &'a mut Startup<'_>) -> BoxFuture<'a, anyhow::Result<()>> {
        startup.states.insert(Arc::new(Pumps::default()));
        Box::pin(ready(Ok(())))
    }

    fn problems(&self, app: &Gateway, _viewer: Viewer<'_>) -> Vec<StatusSection> {
        let pumps = app.state::<Pumps>().0.lock();
        let dry = pumps.iter().filter(|(_, is_dry)| **is_dry);
        let problems: Vec<_> = dry.map(|(name, _)| (Condition::Failing, format!("{name} runs dry"))).collect();
        vec![StatusSection::new(Component::Feature(COMPONENTS[0]), (String::new(), problems))]
    }

    fn observe_metrics(&self, app: &Gateway) {
        PUMPS.set(app.state::<Pumps>().0.lock().len() as f64);
    }
}

async fn list(State(app): GatewayExtractor) -> Result<Response, ApiError> {
    Ok(ok(&Vec::from_iter(app.state::<Pumps>().0.lock().keys())))
}

struct PumpSection;

impl Section for PumpSection {
    fn outline(&self) -> SectionOutline {
        SectionOutline::new(ItemKind::of_feature("pump"), &["pumps"], Role::TidegateInputAdmin, SectionShape::Named)
    }

    fn item_schema(&self, _api: &Value) -> Value {
        json!({"type": "object", "properties": {"dry": {"type": "boolean"}}})
    }

    fn stored_items<'a>(
        &self,
        app: &'a Gateway,
        _tenant: &'a Tenant,
    ) -> BoxFuture<'a, Result<Vec<StoredItem>, ApiError>> {
        let pumps = app.state::<Pumps>().0.lock().clone();
        let to_item = |(name, is_dry)| StoredItem { name, fields: render(is_dry), ..StoredItem::default() };
        Box::pin(ready(Ok(pumps.into_iter().map(to_item).collect())))
    }

    fn plan<'p, 'a: 'p>(
        &self,
        plan: &'p mut SectionPlan<'a>,
        SiteFileItem { name, path, mut fields }: SiteFileItem,
    ) -> BoxFuture<'p, Result<Option<PlannedItem<'a>>, ApiError>> {
        let pumps = plan.app.state::<Pumps>();
        let is_dry = plan.errors.take_flag(&path, &mut fields, "dry");
        let current = pumps.0.lock().get(&name).copied().map(render);
        let store = Box::new(move |_| -> BoxFuture<'a, _> {
            pumps.0.lock().insert(name, is_dry);
            Box::pin(ready(Ok(())))
        });
        Box::pin(ready(Ok(Some(PlannedItem { current, desired: render(is_dry), store }))))
    }

    fn delete<'a>(&self, app: &'a Gateway, _tenant: &'a Tenant, name: String) -> BoxFuture<'a, Result<(), ApiError>> {
        Box::pin(async move {
            app.state::<Pumps>().0.lock().remove(&name);
            Ok(())
        })
    }
}

fn render(is_dry: bool) -> Fields {
    into_fields(json!({"dry": is_dry}))
}
