//! Connects the driver to the exports and imports of the `driver` world.
#![allow(unsafe_code, reason = "generated exports")]

use std::cell::RefCell;
use std::rc::Rc;

use readings::body::TypedMeasurement;

use crate::driver::Driver;
use crate::host::Host;
use crate::values::message::decode;
use crate::wit::exports::tidegate::plugin::decoding::{self, Decoded, DecodedObject, Interest, RawMessage};
use crate::wit::exports::tidegate::plugin::driving;
use crate::wit::tidegate::plugin::{commands, connection, control, cryptography, notices, quality, secrets, values};
use crate::wit::{self, Certificate, Event, HashAlgorithm, SignatureScheme, Step, WaitingCommand};

thread_local! {
    static DRIVER: RefCell<Option<Driver>> = const { RefCell::new(None) };
}

struct Component;

wit::export!(Component with_types_in wit);

impl decoding::Guest for Component {
    fn configure(settings: String) -> Result<Interest, String> {
        secrets::declare("password");
        let driver = Driver::configure(&settings, Rc::new(Gateway))?;
        for (subject, text) in driver.warnings() {
            // An expectation that is never confirmed stays visible.
            notices::expect(subject, &text);
        }
        DRIVER.set(Some(driver));
        Ok(Interest { source_key: None })
    }

    fn decode(message: RawMessage, mut state: Vec<u8>) -> Result<Decoded, String> {
        let decoded = decode(&message.payload, &mut state)?;
        // A subscription delivers each change at once, whichever clock has given it its SourceTimestamp.
        quality::mark_live();
        let device = &decoded.device;
        for (time, values) in &decoded.discrete {
            values::report(device, None, *time, values);
        }
        for (time, names) in &decoded.unavailable {
            quality::report_unavailable(device, None, Some(*time), names);
        }
        if let Some(settables) = &decoded.settables {
            control::add_traits(&decoded.traits);
            commands::declare(device, None, Some(settables), "");
        }
        let to_object = |measurement: TypedMeasurement| DecodedObject {
            api: "measurements".to_owned(),
            external_id: device.clone(),
            external_id_type: None,
            body: measurement.submit(),
        };
        Ok(Decoded { objects: decoded.measurements.into_iter().map(to_object).collect(), state })
    }
}

impl driving::Guest for Component {
    fn handle(event: Event, elapsed_ms: u64, commands: Vec<WaitingCommand>) -> Result<Step, String> {
        DRIVER.with_borrow_mut(|driver| {
            let driver = driver.as_mut().expect("invariant: the host configures first");
            Ok(driver.handle(event, elapsed_ms, &commands))
        })
    }
}

struct Gateway;

impl Host for Gateway {
    fn address(&self) -> String {
        connection::address()
    }

    fn now(&self) -> i64 {
        connection::now()
    }

    fn reconnect(&self) {
        connection::reconnect();
    }

    fn delay_next(&self, seconds: u32) {
        connection::delay_next(seconds);
    }

    fn remember(&self, text: &str) {
        connection::remember(text);
    }

    fn recall(&self) -> String {
        connection::recall()
    }

    fn password(&self) -> Result<Option<String>, String> {
        secrets::reveal("password")
    }

    fn report_unconfirmed(&self, id: u64) {
        control::report_unconfirmed(id);
    }

    fn random_bytes(&self, count: u32) -> Vec<u8> {
        cryptography::random_bytes(count)
    }

    fn hash(&self, algorithm: HashAlgorithm, data: &[u8]) -> Vec<u8> {
        cryptography::hash(algorithm, data)
    }

    fn hmac_sha256(&self, key: &[u8], data: &[u8]) -> Vec<u8> {
        cryptography::hmac_sha256(key, data)
    }

    fn verify_hmac_sha256(&self, key: &[u8], data: &[u8], tag: &[u8]) -> bool {
        cryptography::verify_hmac_sha256(key, data, tag)
    }

    fn encrypt_aes_cbc(&self, key: &[u8], iv: &[u8], data: &[u8]) -> Result<Vec<u8>, String> {
        cryptography::encrypt_aes_cbc(key, iv, data)
    }

    fn decrypt_aes_cbc(&self, key: &[u8], iv: &[u8], data: &[u8]) -> Result<Vec<u8>, String> {
        cryptography::decrypt_aes_cbc(key, iv, data)
    }

    fn own_certificate(&self) -> Result<Certificate, String> {
        cryptography::own_certificate()
    }

    fn sign(&self, scheme: SignatureScheme, data: &[u8]) -> Result<Vec<u8>, String> {
        cryptography::sign(scheme, data)
    }

    fn decrypt(&self, algorithm: HashAlgorithm, block: &[u8]) -> Result<Vec<u8>, String> {
        cryptography::decrypt(algorithm, block)
    }

    fn check_peer(&self, chain: &[u8], trusted: &[String]) -> Result<Certificate, String> {
        cryptography::check_peer(chain, trusted)
    }

    fn verify(&self, peer: &[u8], scheme: SignatureScheme, data: &[u8], signature: &[u8]) -> bool {
        cryptography::verify(peer, scheme, data, signature)
    }

    fn encrypt(&self, peer: &[u8], algorithm: HashAlgorithm, block: &[u8]) -> Result<Vec<u8>, String> {
        cryptography::encrypt(peer, algorithm, block)
    }
}
