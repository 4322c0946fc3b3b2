//! The trait of a feature.

mod list;

use std::future::ready;
use std::sync::Arc;

use futures_util::future::BoxFuture;
use tidegate_base::config::{Config, SettingsSection};
use tidegate_base::message::Tenant;
use tidegate_base::problems::FeatureComponent;
use tidegate_base::telemetry::MetricGroup;
use tidegate_engine::output::kinds::OutputKind;
use tidegate_engine::writer::BackgroundJobError;
use tidegate_server::access::accounts::RemovedTenant;

pub use self::list::Features;
use crate::routes::Routes;
use crate::site_file::Section;
use crate::status::{StatusSection, Viewer};
use crate::{Gateway, Startup};

/// A part of the gateway that lives in its own crate.
///
/// The implementation is a unit struct. It creates its state in [`Feature::start`], and finds it again with
/// [`Gateway::state`]. Every method is optional. They are listed in the order in which a gateway first calls them.
pub trait Feature: Sync {
    /// What commands and the manual need to know without a running gateway.
    fn declarations(&self) -> Declarations {
        Declarations::default()
    }

    /// Checks what the allowed values of single settings cannot express. The gateway has not changed anything yet.
    fn check_settings(&self, _config: &Config) -> Vec<anyhow::Error> {
        Vec::new()
    }

    /// The ways in which clients reach the feature.
    fn routes(&self) -> Routes {
        Routes::default()
    }

    /// Loads the feature's state. Inputs, rules and outputs have not started, so no message flows yet.
    fn start<'a>(&self, _startup: &'a mut Startup<'_>) -> BoxFuture<'a, anyhow::Result<()>> {
        Box::pin(ready(Ok(())))
    }

    /// Finishes what needs the inputs, commands or rules. The outputs resume afterwards.
    fn connect(&self, _app: &Arc<Gateway>) {}

    /// Spawns the background jobs. The site file has been applied, and the listeners serve afterwards.
    fn spawn_jobs(&self, _app: &Arc<Gateway>) {}

    /// The feature's lines of the status. Their problems also become alarms, and reach a central gateway. This runs on
    /// a blocking thread, and must work while the store is failing.
    fn problems(&self, _app: &Gateway, _viewer: Viewer<'_>) -> Vec<StatusSection> {
        Vec::new()
    }

    /// Sets the metrics that are read at each scrape.
    fn observe_metrics(&self, _app: &Gateway) {}

    /// Stops serving a tenant whose removal has been committed.
    fn remove_tenant(&self, _app: &Gateway, _tenant: &Tenant) {}

    /// Deletes the stored data of a removed tenant. A background job repeats this until the removal is finished.
    fn clean_up_tenant<'a>(
        &self,
        _app: &'a Gateway,
        _tenant: &'a RemovedTenant,
    ) -> BoxFuture<'a, Result<(), BackgroundJobError>> {
        Box::pin(ready(Ok(())))
    }

    /// Stores what is only in memory. The gateway is shutting down, and has answered its last request.
    fn flush<'a>(&self, _app: &'a Gateway) -> BoxFuture<'a, ()> {
        Box::pin(ready(()))
    }
}

/// The names that a feature adds to the gateway.
#[derive(Default)]
pub struct Declarations {
    /// Its sections of the configuration.
    pub settings: &'static [SettingsSection],
    /// Its sections of the site file.
    pub sections: &'static [&'static dyn Section],
    /// Its parts of the status.
    pub components: &'static [&'static FeatureComponent],
    /// Its metrics.
    pub metrics: Vec<MetricGroup>,
    /// Its kinds of output.
    pub output_kinds: Vec<OutputKind>,
}
