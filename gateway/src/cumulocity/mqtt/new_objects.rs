//! Measurements, events and alarms from devices. They are most of the traffic, so they bypass the REST router. The
//! result is the same.

use std::future::ready;
use std::sync::Arc;

use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;

use crate::base::json::{InvalidInput, JsonFields};
use crate::cumulocity::App;
use crate::cumulocity::alarms::alarm::{self, NewAlarm};
use crate::cumulocity::alarms::requests as alarms;
use crate::cumulocity::device_data::making::{self, Made as _};
use crate::cumulocity::device_data::object::NewObject;
use crate::cumulocity::error::ApiError;
use crate::cumulocity::events::event::Event;
use crate::cumulocity::measurements::measurement::Measurement;
use crate::cumulocity::processing_mode::Processing;
use crate::http::caller::Caller;

/// Parsed objects of one API that have not been ingested yet.
pub(super) enum NewObjects {
    Measurements(Vec<NewObject>),
    Events(Vec<NewObject>),
    Alarms(Vec<NewAlarm>),
}

impl NewObjects {
    /// Returns an empty batch for the API with this collection name.
    pub(super) fn of(collection: &str) -> Option<Self> {
        match collection {
            "measurements" => Some(Self::Measurements(Vec::new())),
            "events" => Some(Self::Events(Vec::new())),
            "alarms" => Some(Self::Alarms(Vec::new())),
            _ => None,
        }
    }

    /// Parses an object as the REST API does, and adds it.
    pub(super) fn read(&mut self, object: &JsonFields<'_>) -> Result<(), InvalidInput> {
        match self {
            Self::Measurements(new) => new.push(Measurement::read(object)?),
            Self::Events(new) => new.push(Event::read(object)?),
            Self::Alarms(new) => new.push(alarm::parse(object)?),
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
        mode: Processing,
    ) -> BoxFuture<'static, Vec<Result<(), ApiError>>> {
        match self {
            Self::Measurements(new) => making::queue_each::<Measurement>(app, caller, mode, new).await.boxed(),
            Self::Events(new) => making::queue_each::<Event>(app, caller, mode, new).await.boxed(),
            Self::Alarms(new) => {
                let mut outcomes = Vec::with_capacity(new.len());
                for (index, one) in new.chunks(1).enumerate() {
                    outcomes.push(alarms::make(app, caller, mode.for_object(index), one).await.map(drop));
                }
                ready(outcomes).boxed()
            }
        }
    }

    /// Ingests all objects atomically.
    pub(super) async fn make(&self, app: &Arc<App>, caller: &Caller, mode: Processing) -> Result<(), ApiError> {
        let made = match self {
            Self::Measurements(new) => making::make::<Measurement>(app, caller, mode, new).await,
            Self::Events(new) => making::make::<Event>(app, caller, mode, new).await,
            Self::Alarms(new) => alarms::make(app, caller, mode, new).await,
        };
        made.map(drop)
    }
}
