//! Measurements, events and alarms from devices. They make up most of the traffic, so they bypass the REST router. The
//! result is the same as that of a REST request.

use std::future::ready;
use std::sync::Arc;

use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use tidegate_base::json::{InvalidInput, JsonFields};
use tidegate_core::App;
use tidegate_core::alarms::alarm::NewAlarm;
use tidegate_core::alarms::{alarm, raising};
use tidegate_core::device_data::ingestible::Ingestible as _;
use tidegate_core::device_data::object::NewObject;
use tidegate_core::device_data::submission;
use tidegate_core::error::ApiError;
use tidegate_core::events::event::Event;
use tidegate_core::measurements::measurement::Measurement;
use tidegate_core::processing_mode::ProcessingOptions;
use tidegate_server::http::caller::Caller;

/// Parsed objects of one API that have not been ingested yet.
pub(super) enum ObjectBatch {
    Measurements(Vec<NewObject>),
    Events(Vec<NewObject>),
    Alarms(Vec<NewAlarm>),
}

impl ObjectBatch {
    /// Returns an empty batch for the API with this collection name.
    pub(super) fn for_collection(collection: &str) -> Option<Self> {
        match collection {
            "measurements" => Some(Self::Measurements(Vec::new())),
            "events" => Some(Self::Events(Vec::new())),
            "alarms" => Some(Self::Alarms(Vec::new())),
            _ => None,
        }
    }

    /// Parses an object as the REST API does, and adds it.
    pub(super) fn parse_and_push(&mut self, object: &JsonFields<'_>) -> Result<(), InvalidInput> {
        match self {
            Self::Measurements(objects) => objects.push(Measurement::parse(object)?),
            Self::Events(objects) => objects.push(Event::parse(object)?),
            Self::Alarms(objects) => objects.push(alarm::parse(object)?),
        }
        Ok(())
    }

    /// Ingests the objects independently, so one failure does not affect the others. Their order is fixed when this
    /// function returns, and the returned future resolves once they are stored. Alarms can affect each other, so they
    /// are stored one by one before it returns.
    pub(super) async fn queue_each(
        self,
        app: &Arc<App>,
        caller: &Caller,
        mode: ProcessingOptions,
    ) -> BoxFuture<'static, Vec<Result<(), ApiError>>> {
        match self {
            Self::Measurements(objects) => {
                submission::queue_each::<Measurement>(app, caller, mode, objects).await.boxed()
            }
            Self::Events(objects) => submission::queue_each::<Event>(app, caller, mode, objects).await.boxed(),
            Self::Alarms(objects) => {
                let mut outcomes = Vec::with_capacity(objects.len());
                for (index, single_alarm) in objects.chunks(1).enumerate() {
                    outcomes
                        .push(raising::raise_all(app, caller, mode.for_object(index), single_alarm).await.map(drop));
                }
                ready(outcomes).boxed()
            }
        }
    }

    /// Ingests all objects atomically.
    pub(super) async fn ingest(
        &self,
        app: &Arc<App>,
        caller: &Caller,
        mode: ProcessingOptions,
    ) -> Result<(), ApiError> {
        match self {
            Self::Measurements(objects) => submission::ingest::<Measurement>(app, caller, mode, objects).await,
            Self::Events(objects) => submission::ingest::<Event>(app, caller, mode, objects).await,
            Self::Alarms(objects) => raising::raise_all(app, caller, mode, objects).await.map(drop),
        }
    }
}
