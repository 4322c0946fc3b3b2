//! Measurements, events and alarms that devices send: most of what comes, so they are made without a request to the REST API in
//! between. What becomes of them is the same.

use std::future::ready;
use std::sync::Arc;

use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;

use crate::base::json::{Invalid, Members};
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

/// Objects of one API that are read and not made yet.
pub(super) enum NewObjects {
    Measurements(Vec<NewObject>),
    Events(Vec<NewObject>),
    Alarms(Vec<NewAlarm>),
}

impl NewObjects {
    /// None yet, of the API whose collections have this member.
    pub(super) fn of(collection: &str) -> Option<Self> {
        match collection {
            "measurements" => Some(Self::Measurements(Vec::new())),
            "events" => Some(Self::Events(Vec::new())),
            "alarms" => Some(Self::Alarms(Vec::new())),
            _ => None,
        }
    }

    /// Reads one more, as the REST API does.
    pub(super) fn read(&mut self, object: &Members<'_>) -> Result<(), Invalid> {
        match self {
            Self::Measurements(new) => new.push(Measurement::read(object)?),
            Self::Events(new) => new.push(Event::read(object)?),
            Self::Alarms(new) => new.push(alarm::parse(object)?),
        }
        Ok(())
    }

    /// Makes each by itself: what is wrong with one leaves the others alone. They have their places in the order when this returns; what it
    /// returns ends once they are stored. Alarms can change each other, so they are stored one after another before it returns.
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

    /// Makes them, all or none.
    pub(super) async fn make(&self, app: &Arc<App>, caller: &Caller, mode: Processing) -> Result<(), ApiError> {
        let made = match self {
            Self::Measurements(new) => making::make::<Measurement>(app, caller, mode, new).await,
            Self::Events(new) => making::make::<Event>(app, caller, mode, new).await,
            Self::Alarms(new) => alarms::make(app, caller, mode, new).await,
        };
        made.map(drop)
    }
}
