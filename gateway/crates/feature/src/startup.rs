//! What a feature gets when it starts.

use std::any::type_name;
use std::path::Path;
use std::sync::Arc;

use hyper::http::Extensions;
use tidegate_base::tls::CertificateFiles;
use tidegate_ca::LocalCa;
use tidegate_core::App;
use tidegate_input::InputContext;
use tidegate_server::access::{KeyError, KeyKind, SigningKey};
use tokio_util::sync::CancellationToken;

/// The gateway at the time when its features start.
pub struct Startup<'a> {
    /// Devices, their data and subscriptions.
    pub app: Arc<App>,
    /// What the inputs will get. A feature can add sources and routes for commands to it.
    pub inputs: InputContext,
    /// The states of the features that have started.
    pub states: FeatureStates,
    /// Where clients connect.
    pub listeners: &'a BoundListeners,
    /// Cancelled when the listeners stop.
    pub closing: CancellationToken,
    /// The file with this gateway's values for the variables of a site file.
    pub variables_file: Option<&'a Path>,
    /// Opens a key of the data directory, or creates it.
    pub open_key: &'a (dyn Fn(KeyKind) -> Result<SigningKey, KeyError> + Sync),
}

/// The listeners of the gateway.
pub struct BoundListeners {
    /// Lists them as in `http 127.0.0.1:8080`, for the status.
    pub summary: String,
    /// `None` if HTTPS is off.
    pub https_port: Option<u16>,
    /// `None` if MQTT over TLS is off.
    pub mqtts_port: Option<u16>,
    /// `None` without `network.tls`, or with the user's own certificate.
    pub local_ca: Option<Arc<LocalCa>>,
    /// The user's own certificate, and the CAs of client certificates.
    pub certificate_files: CertificateFiles,
}

/// The states of all features. Each is found by its type.
#[derive(Default)]
pub struct FeatureStates(Extensions);

impl FeatureStates {
    /// Adds a state.
    pub fn insert<T: ?Sized + Send + Sync + 'static>(&mut self, state: Arc<T>) {
        let replaced = self.0.insert(state);
        assert!(replaced.is_none(), "two features have the state {}", type_name::<T>());
    }

    /// Returns a state that its feature has added.
    ///
    /// # Panics
    /// If that feature is not in the list.
    pub fn get<T: ?Sized + Send + Sync + 'static>(&self) -> &Arc<T> {
        self.find().unwrap_or_else(|| panic!("no feature has the state {}", type_name::<T>()))
    }

    pub(crate) fn find<T: ?Sized + Send + Sync + 'static>(&self) -> Option<&Arc<T>> {
        self.0.get()
    }
}
