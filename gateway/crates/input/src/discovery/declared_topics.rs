//! The command topics of inputs without discovery, which announcements must not take.

use std::collections::HashMap;
use std::sync::{Arc, Weak};

use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use tidegate_base::message::Tenant;
use tidegate_store::StoreError;
use tokio_util::sync::CancellationToken;

/// A filter for the topics on which an input sends commands.
pub(crate) struct DeclaredTopic {
    /// The name of the input.
    pub(crate) input: Arc<str>,
    pub(crate) filter: String,
}

/// An input whose decoder may declare command topics.
pub(crate) trait TopicDeclarer: Send + Sync {
    /// Resolves once the decoder is no longer a placeholder, which declares nothing.
    fn wait_for_decoder(&self) -> BoxFuture<'_, Result<(), StoreError>>;

    /// The filters at the gateway's own broker.
    fn declared_topics(&self) -> Vec<DeclaredTopic>;
}

type TenantInput = (Tenant, Weak<dyn TopicDeclarer>);

/// All inputs without discovery.
#[derive(Default)]
pub(crate) struct TopicDeclarers {
    by_id: Mutex<HashMap<u64, TenantInput>>,
    /// Cancelled once all stored inputs are added.
    pub(crate) started: CancellationToken,
}

impl TopicDeclarers {
    pub(crate) fn add(&self, id: u64, tenant: &Tenant, input: Weak<impl TopicDeclarer + 'static>) {
        self.by_id.lock().insert(id, (tenant.clone(), input));
    }

    pub(crate) fn remove(&self, id: u64) {
        self.by_id.lock().remove(&id);
    }

    fn of_tenant(&self, tenant: &Tenant) -> Vec<Arc<dyn TopicDeclarer>> {
        let inputs = self.by_id.lock();
        inputs.values().filter(|(owner, _)| owner == tenant).filter_map(|(_, input)| input.upgrade()).collect()
    }

    /// Resolves once [`TopicDeclarers::topics`] is complete.
    pub(super) async fn wait_for_decoders(&self, tenant: &Tenant) -> Result<(), StoreError> {
        self.started.cancelled().await;
        for input in self.of_tenant(tenant) {
            input.wait_for_decoder().await?;
        }
        Ok(())
    }

    /// Sorted by input.
    pub(super) fn topics(&self, tenant: &Tenant) -> Vec<DeclaredTopic> {
        let mut topics: Vec<_> = self.of_tenant(tenant).iter().flat_map(|input| input.declared_topics()).collect();
        topics.sort_by(|left, right| left.input.cmp(&right.input));
        topics
    }
}
