//! The site's end of the link: the transport of an output with the format `tidegate`.

mod addresses;
mod client;
mod commands;
mod current_values;
mod data;
mod profiles;
mod state;

use std::sync::{Arc, Weak};

use futures_util::future::BoxFuture;
use tidegate_client::failure::ClientFailure;
use tidegate_engine::output::formats::TransportFactory;
use tidegate_engine::output::formats::tidegate::LinkSpec;
use tidegate_engine::output::transport::{BatchTransport, OutgoingMessage};
use tidegate_input::Inputs;
use tidegate_input::command::Commands;
use tokio::time::timeout;

use self::state::SiteLink;
use super::wire::LinkRequest;
use crate::sites::Sites;

/// Creates the transports of links. Its references are weak, because the application owns it.
pub struct SiteLinks {
    sites: Weak<Sites>,
    inputs: Weak<Inputs>,
    commands: Weak<Commands>,
}

impl SiteLinks {
    /// `sites` provides the application and its report.
    pub fn new(sites: &Arc<Sites>, inputs: &Arc<Inputs>, commands: &Arc<Commands>) -> Arc<Self> {
        Arc::new(Self {
            sites: Arc::downgrade(sites),
            inputs: Arc::downgrade(inputs),
            commands: Arc::downgrade(commands),
        })
    }
}

impl TransportFactory<LinkSpec> for SiteLinks {
    fn create(&self, spec: LinkSpec) -> Arc<dyn BatchTransport> {
        let parts = self.sites.upgrade().zip(self.inputs.upgrade()).zip(self.commands.upgrade());
        let ((sites, inputs), commands) = parts.expect("invariant: whatever starts an output holds these");
        Arc::new(SiteLink::new(sites, inputs, commands, spec))
    }
}

impl BatchTransport for SiteLink {
    fn select_batch(&self, waiting: &[OutgoingMessage]) -> Vec<usize> {
        data::select_batch(waiting)
    }

    fn send(&self, batch: Vec<OutgoingMessage>) -> BoxFuture<'_, Result<(), ClientFailure>> {
        Box::pin(self.send_data(batch))
    }

    fn accepts(&self, message: &OutgoingMessage) -> bool {
        data::accepts(message)
    }

    fn run(&self) -> BoxFuture<'_, ()> {
        Box::pin(async {
            tokio::join!(self.relay_commands(), self.describe_devices(), self.send_reports());
        })
    }

    fn background_error(&self) -> Option<String> {
        self.poll_error.lock().clone().or_else(|| self.device_error.lock().clone())
    }
}

impl SiteLink {
    /// Sends the site's report when it has changed, at most once in each heartbeat.
    async fn send_reports(&self) {
        let mut epochs = self.epoch.subscribe();
        let mut sent = None;
        loop {
            let epoch = *epochs.borrow_and_update();
            if let Some(epoch) = epoch
                && let Some(report) = self.sites.own_report(&self.tenant, self.output).await
            {
                let current = Some((epoch, report.clone()));
                let heartbeat_seconds = self.options.heartbeat_seconds;
                let request = LinkRequest::Report { heartbeat_seconds, report: Box::new(report) };
                // The poll shows why the link fails.
                if sent != current && self.client.send(&request).await.is_ok() {
                    sent = current;
                }
            }
            let _ = timeout(self.heartbeat(), epochs.changed()).await;
        }
    }
}
