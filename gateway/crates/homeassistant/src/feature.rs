//! The output to Home Assistant as a feature of the gateway.

use std::sync::Arc;

use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use tidegate_base::problems::Component;
use tidegate_client::failure::without_response_body;
use tidegate_engine::output::kinds::OutputKind;
use tidegate_feature::status::{StatusProblems, StatusSection, Viewer, tenant_suffix};
use tidegate_feature::{Declarations, Feature, Gateway, Startup};
use tidegate_server::access::Principal;

use crate::gateway_ids::PendingWithdrawal;
use crate::kind::HomeAssistantConfig;
use crate::outputs::{HomeAssistantOutputs, pending_withdrawals};

/// Provides the outputs with the format `homeassistant`.
pub struct HomeAssistantFeature;

impl Feature for HomeAssistantFeature {
    fn declarations(&self) -> Declarations {
        Declarations { output_kinds: vec![OutputKind::of::<HomeAssistantConfig>()], ..Declarations::default() }
    }

    fn start<'a>(&self, startup: &'a mut Startup<'_>) -> BoxFuture<'a, anyhow::Result<()>> {
        Box::pin(async move {
            let outputs = HomeAssistantOutputs::load(&startup.app).await?;
            startup.states.insert(Arc::new(LoadedOutputs(Mutex::new(Some(outputs)))));
            Ok(())
        })
    }

    fn spawn_jobs(&self, app: &Arc<Gateway>) {
        if let Some(outputs) = app.state::<LoadedOutputs>().0.lock().take() {
            outputs.start(app.clone());
        }
    }

    fn problems(&self, app: &Gateway, viewer: Viewer<'_>) -> Vec<StatusSection> {
        let mut withdrawals = pending_withdrawals(app);
        withdrawals.retain(|withdrawal| viewer.tenant_filter.is_none_or(|tenant| withdrawal.tenant == *tenant));
        vec![StatusSection::new(Component::Endpoints, check_withdrawals(&withdrawals, viewer.principal))]
    }
}

/// The outputs, until their job takes them over.
struct LoadedOutputs(Mutex<Option<HomeAssistantOutputs>>);

/// Lists the withdrawals that wait for their broker. They are no problem, because that broker may be gone for good.
fn check_withdrawals(withdrawals: &[Arc<PendingWithdrawal>], viewer: &Principal) -> (String, StatusProblems) {
    let mut waiting = Vec::new();
    for withdrawal in withdrawals {
        if let Some(error) = withdrawal.status.failures().last_error {
            let of_tenant = tenant_suffix(&withdrawal.tenant, viewer);
            waiting.push(format!("{}{of_tenant} ({})", withdrawal.broker, without_response_body(&error)));
        }
    }
    if waiting.is_empty() {
        return Default::default();
    }
    let brokers = waiting.join(", ");
    (format!("still withdrawing devices from Home Assistant, for up to a week, at {brokers}"), Vec::new())
}
