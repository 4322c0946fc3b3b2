//! Inputs whose driver talks to equipment over one TCP connection or serial port.

mod address;
mod connection;
mod offline;
mod reader;
mod serial;
mod session;

use std::path::PathBuf;

use futures_util::future::BoxFuture;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use tidegate_base::json::InvalidInput;

use self::address::{ConnectAddress, address_policy};
use super::{GeneratedSecret, InputSource, ReaderContext, SourceKind, SourceRequest};

pub(super) static KIND: SourceKind = SourceKind::new::<ConnectSpec>("connect", "driver");

const MAX_ADDRESS_CHARS: usize = 1_024;

/// The equipment that the input's `driver` talks to: `tcp://HOST:PORT`, `opc.tcp://HOST[:PORT][/PATH]`, or a serial
/// port such as `serial:///dev/ttyUSB0?baud=9600&parity=even`. A serial port needs `baud`, and also takes `parity`
/// (`none`, `even` or `odd`), `dataBits`, `stopBits` and `rs485=true`; the default is 8N1. You need
/// `ROLE_TIDEGATE_OPERATOR`.
#[derive(Clone, Serialize, Deserialize, JsonSchema)]
struct ConnectSpec(#[schemars(length(max = MAX_ADDRESS_CHARS))] String);

impl InputSource for ConnectSpec {
    fn kind(&self) -> &'static SourceKind {
        &KIND
    }

    fn default_topic(&self) -> Option<&'static str> {
        Some("#")
    }

    fn check_topic(&self, filter: &str) -> Result<(), &'static str> {
        if filter == "#" { Ok(()) } else { Err("cannot be combined with a driver, which decodes all that it reads") }
    }

    fn resolve(&mut self, _request: &SourceRequest<'_>) -> Result<Option<GeneratedSecret>, InvalidInput> {
        let address = ConnectAddress::parse(&self.0).map_err(|reason| InvalidInput::new("", reason))?;
        // A host name is checked whenever it is resolved.
        if let ConnectAddress::Tcp { host, .. } = address
            && let Ok(ip) = host.parse()
            && let Err(error) = address_policy().check(ip)
        {
            let reason = format!("{error}, because it is link-local or reserved; give the equipment a private address");
            return Err(InvalidInput::new("", reason));
        }
        self.0 = self.0.trim().to_owned();
        Ok(None)
    }

    fn needs_operator(&self) -> bool {
        true
    }

    fn has_driver(&self) -> bool {
        true
    }

    fn reader(&self, context: ReaderContext) -> Option<BoxFuture<'static, ()>> {
        match ConnectAddress::parse(&self.0) {
            Ok(address) => Some(Box::pin(reader::run(address, context))),
            // A newer version of the gateway may have stored it.
            Err(reason) => {
                context.queue.set_connection_error(Some(format!("the address {reason}")));
                None
            }
        }
    }

    fn serial_port(&self) -> Option<PathBuf> {
        let Ok(ConnectAddress::Serial(port)) = ConnectAddress::parse(&self.0) else { return None };
        Some(port.path.canonicalize().unwrap_or(port.path))
    }

    fn summary(&self) -> String {
        self.0.clone()
    }

    fn peer_name(&self) -> &'static str {
        "equipment"
    }
}
