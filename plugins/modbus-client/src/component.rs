//! Connects a [`Driver`] to the exports and imports of the `driver` world.

use std::any::Any;
use std::cell::RefCell;
use std::marker::PhantomData;

use readings::body::TypedMeasurement;

use crate::driver::Driver;
use crate::profile::Profile;
use crate::wit::exports::tidegate::plugin::decoding::{self, Decoded, DecodedObject, Interest, RawMessage};
use crate::wit::exports::tidegate::plugin::driving::{self, Event, Step, WaitingCommand};
use crate::wit::tidegate::plugin::{commands, control, discovery, notices, quality, values};

thread_local! {
    /// Holds a `Driver<P>`, because a static cannot be generic.
    static DRIVER: RefCell<Box<dyn Any>> = RefCell::new(Box::new(()));
}

/// The type that [`crate::export_driver`] exports.
pub struct Component<P>(PhantomData<P>);

impl<P: 'static> Component<P> {
    fn with_driver<T>(call: impl FnOnce(&mut Driver<P>) -> T) -> T {
        DRIVER.with_borrow_mut(|driver| call(driver.downcast_mut().expect("invariant: the host configures first")))
    }
}

impl<P: Profile + 'static> decoding::Guest for Component<P> {
    fn configure(settings: String) -> Result<Interest, String> {
        let driver = Driver::<P>::configure(&settings)?;
        // An expectation that is never confirmed stays visible.
        for (subject, text) in driver.warnings() {
            notices::expect(subject, text);
        }
        DRIVER.set(Box::new(driver));
        Ok(Interest { source_key: None })
    }

    fn decode(message: RawMessage, mut state: Vec<u8>) -> Result<Decoded, String> {
        let (device, output) = Self::with_driver(|driver| driver.decode(&message.payload, &mut state))?;
        values::report(&device, None, None, &output.discrete);
        if !output.unavailable.is_empty() {
            quality::report_unavailable(&device, None, None, &output.unavailable);
        }
        if let Some(settables) = &output.settables {
            control::add_traits(&output.traits);
            commands::declare(&device, None, Some(settables), "");
        }
        if !output.descriptions.is_empty() {
            quality::add_facts(&output.facts);
            discovery::describe(&device, &output.descriptions);
        }
        for (subject, text) in &output.notices {
            notices::report(subject, text);
        }
        let to_object = |measurement: TypedMeasurement| DecodedObject {
            api: "measurements".to_owned(),
            external_id: device.clone(),
            external_id_type: None,
            body: measurement.submit(),
        };
        Ok(Decoded { objects: output.measurements.into_iter().map(to_object).collect(), state })
    }
}

impl<P: Profile + 'static> driving::Guest for Component<P> {
    fn handle(event: Event, elapsed_ms: u64, commands: Vec<WaitingCommand>) -> Result<Step, String> {
        Self::with_driver(|driver| {
            let step = driver.handle(event, elapsed_ms, &commands);
            if let Some(id) = driver.take_unconfirmed() {
                control::report_unconfirmed(id);
            }
            Ok(step)
        })
    }
}
