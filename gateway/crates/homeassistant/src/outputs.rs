//! Gives each destination a task, and replaces it whenever the destination's output changes.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tidegate_base::process::supervisor::supervised;
use tidegate_core::App;
use tidegate_engine::output::{Output, OutputSettings};
use tokio::sync::{Mutex, Semaphore};
use tokio::time::timeout;
use tokio_util::task::AbortOnDropHandle;

use crate::announcer::{Announcer, Job};
use crate::gateway_ids::{GatewayIds, PendingWithdrawal};
use crate::kind::{HomeAssistantConfig, MAX_OUTPUTS, check_output_count};
use crate::record::{Destination, Record};
use tidegate_feature::Gateway;

/// How long to keep trying to withdraw a deleted output's topics. With more than [`MAX_OUTPUTS`] pending withdrawals,
/// [`SHORT_WITHDRAWAL_TIMEOUT`] applies instead.
const WITHDRAWAL_TIMEOUT: Duration = Duration::from_secs(7 * 86_400);
const SHORT_WITHDRAWAL_TIMEOUT: Duration = Duration::from_secs(5);

/// An output, with the settings that its task uses.
type ActiveOutput = (Arc<Output>, Arc<OutputSettings>);

struct DestinationState {
    /// A task holds the lock until it has closed its connection, so its successor starts only then.
    record: Arc<Mutex<Record>>,
    /// `None` while the destination is being withdrawn.
    settings: Option<Arc<OutputSettings>>,
    /// `None` while the output is paused, and before the start.
    task: Option<AbortOnDropHandle<()>>,
}

impl DestinationState {
    fn new(record: Record) -> Self {
        Self { record: Arc::new(Mutex::new(record)), settings: None, task: None }
    }
}

/// The outputs to Home Assistant of all tenants.
pub(crate) struct HomeAssistantOutputs {
    destinations: BTreeMap<Destination, DestinationState>,
    withdrawal_permits: Arc<Semaphore>,
}

impl HomeAssistantOutputs {
    /// Loads what has been announced. Call it before the inputs start, so that they recognise those topics.
    pub(crate) async fn load(app: &App) -> sqlx::Result<Self> {
        let sql = "SELECT v & 0xffffffff FROM meta WHERE k = 'gateway_seed'";
        let seed: Option<u32> = sqlx::query_scalar(sql).fetch_optional(&app.store).await?;
        let ids = Arc::new(GatewayIds::new(seed.unwrap_or_default()));
        app.outputs.services().provide(ids.clone());
        app.outputs.set_own_topics(move |tenant, topic| ids.is_own_topic(tenant, topic));
        let records = Record::load_all(app).await?.into_iter();
        let outputs = Self {
            destinations: records.map(|(destination, record)| (destination, DestinationState::new(record))).collect(),
            withdrawal_permits: Arc::new(Semaphore::new(MAX_OUTPUTS)),
        };
        outputs.register_ids(app);
        Ok(outputs)
    }

    /// Follows the outputs until the gateway stops. Call it after they have been resumed.
    pub(crate) fn start(mut self, gateway: Arc<Gateway>) {
        let stopping = gateway.core.stopping.clone();
        let follow = async move {
            loop {
                self.update(&gateway);
                gateway.core.outputs.changed().await;
            }
        };
        tokio::spawn(supervised("outputs to Home Assistant", stopping.run_until_cancelled_owned(follow)));
    }

    fn register_ids(&self, app: &App) {
        let ids = self.destinations.keys().map(|it| (it.tenant.as_str().into(), it.id.clone()));
        gateway_ids(app).set_in_use(ids.collect());
    }

    fn update(&mut self, gateway: &Arc<Gateway>) {
        let mut outputs = admitted_outputs(&gateway.core);
        self.destinations.retain(|_, state| !state.task.as_ref().is_some_and(AbortOnDropHandle::is_finished));
        for (destination, (_, settings)) in &outputs {
            let new_state = || DestinationState::new(Record::new(settings.target.clone()));
            self.destinations.entry(destination.clone()).or_insert_with(new_state);
        }
        self.register_ids(&gateway.core);
        for (destination, state) in &mut self.destinations {
            let output = outputs.remove(destination);
            let settings = output.as_ref().map(|(_, settings)| settings.clone());
            let is_unchanged = match (&state.settings, &settings) {
                (Some(previous), Some(current)) => Arc::ptr_eq(previous, current),
                (previous, current) => previous.is_none() && current.is_none() && state.task.is_some(),
            };
            if is_unchanged {
                continue;
            }
            let is_paused = settings.as_ref().is_some_and(|settings| settings.paused);
            let permits = self.withdrawal_permits.clone();
            let task = serve(gateway.clone(), destination.clone(), state.record.clone(), output, permits);
            state.settings = settings;
            state.task = (!is_paused).then(|| AbortOnDropHandle::new(tokio::spawn(supervised("Home Assistant", task))));
        }
    }
}

/// The withdrawals of all tenants that are in progress, oldest first.
pub(crate) fn pending_withdrawals(app: &App) -> Vec<Arc<PendingWithdrawal>> {
    gateway_ids(app).withdrawals()
}

fn gateway_ids(app: &App) -> Arc<GatewayIds> {
    app.outputs.services().get()
}

/// The oldest outputs within the limits, one for each destination. The others get an error.
fn admitted_outputs(app: &App) -> BTreeMap<Destination, ActiveOutput> {
    let mut admitted = BTreeMap::<Destination, ActiveOutput>::new();
    for output in app.outputs.all() {
        let settings = output.settings();
        let Some(config) = settings.target.destination_as::<HomeAssistantConfig>() else { continue };
        let tenant = &output.topic.tenant;
        let id = config.gateway_id(&gateway_ids(app), tenant);
        let destination =
            Destination { tenant: tenant.to_string(), broker: settings.target.endpoint().to_string(), id };
        if let Err(problem) = check_admission(&admitted, &destination) {
            output.status.record_failure(&problem, app.clock.now_ms());
        } else {
            admitted.insert(destination, (output, settings));
        }
    }
    admitted
}

fn check_admission<T>(admitted: &BTreeMap<Destination, T>, destination: &Destination) -> Result<(), String> {
    if admitted.contains_key(destination) {
        return Err("another output has the same topics at this broker; give this one its own gatewayId".to_owned());
    }
    let of_tenant = admitted.keys().filter(|other| other.tenant == destination.tenant).count();
    // An earlier version has stored outputs beyond the limits.
    check_output_count(of_tenant + 1, admitted.len() + 1)
}

async fn serve(
    gateway: Arc<Gateway>,
    destination: Destination,
    record: Arc<Mutex<Record>>,
    output: Option<ActiveOutput>,
    withdrawal_permits: Arc<Semaphore>,
) {
    let (gateway, destination) = (&*gateway, &destination);
    let mut record = record.lock().await;
    if let Some((output, settings)) = &output {
        record.target = settings.target.clone();
        return Announcer { gateway, destination, record: &mut record, job: Job::Announce(output) }.run().await;
    }
    // The topics of a removed tenant's own broker are gone with it.
    let has_broker =
        gateway.core.auth.has_tenant(&destination.tenant.as_str().into()) || record.target.endpoint().port != 0;
    if has_broker && !record.topics.is_empty() {
        let permit = withdrawal_permits.try_acquire();
        let limit = if permit.is_ok() { WITHDRAWAL_TIMEOUT } else { SHORT_WITHDRAWAL_TIMEOUT };
        let ids = gateway_ids(&gateway.core);
        let withdrawal = ids.start_withdrawal(destination.tenant.as_str().into(), destination.broker.clone());
        let mut announcer = Announcer { gateway, destination, record: &mut record, job: Job::Withdraw(&withdrawal) };
        if timeout(limit, announcer.run()).await.is_err() {
            tracing::warn!(broker = destination.broker, "gave up withdrawing the devices of a deleted output");
        }
    }
    record.delete(&gateway.core, destination).await;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn outputs_are_limited_for_each_tenant_and_in_sum() {
        let mut admitted = BTreeMap::new();
        let counts = ["a", "b", "c", "d", "e"].map(|tenant| {
            for id in 0..5 {
                let destination = Destination { tenant: tenant.into(), broker: String::new(), id: id.to_string() };
                if check_admission(&admitted, &destination).is_ok() {
                    admitted.insert(destination, ());
                }
            }
            admitted.len()
        });
        assert_eq!(counts, [4, 8, 12, 16, 16]);
    }
}
