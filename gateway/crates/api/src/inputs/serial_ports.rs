//! The serial ports of the box, and which input uses each.
//!
//! [`PortClaims`] only reports a mistake early. The lock on an open port is what keeps two drivers apart, because names
//! can change when an adapter is plugged in, and a site that swaps two ports assigns one twice for a moment.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use axum::extract::State;
use axum::response::Response;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use tidegate_base::json::InvalidInput;
use tidegate_core::error::ApiError;
use tidegate_feature::{GatewayExtractor, GatewayRoute};
use tidegate_input::{Input, InputSpec};
use tidegate_server::access::Role;
use tidegate_server::http::caller::Caller;
use tidegate_server::http::json_response::ok;
use tidegate_server::http::openapi::{Operation, schema};
use tidegate_server::http::route_access::Access;
use tidegate_server::http::routes::HttpRoute;

use super::{ROLE, TAG};

/// The path of the list of serial ports.
pub const SERIAL_PORTS_PATH: &str = "/tidegate/v1/serial-ports";
/// The directories of udev's links, best first. Identical adapters without a serial number share one id.
const LINK_DIRECTORIES: [&str; 2] = ["dev/serial/by-id", "dev/serial/by-path"];

/// The serial ports that the gateway can see.
#[derive(Serialize, Deserialize, JsonSchema)]
pub struct SerialPorts {
    /// Sorted by device.
    pub ports: Vec<SerialPort>,
}

/// A serial port of the gateway's machine.
#[derive(Serialize, Deserialize, JsonSchema)]
#[schemars(inline)]
pub struct SerialPort {
    /// The port's most stable name.
    pub path: String,
    /// The device that it leads to at present.
    pub device: String,
    /// The input that uses the port, if any.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub input: Option<String>,
}

/// The name of the input that uses each serial port.
pub struct PortClaims(BTreeMap<PathBuf, String>);

impl PortClaims {
    /// The ports that these inputs use.
    pub fn of(inputs: impl IntoIterator<Item = Arc<Input>>) -> Self {
        let claim = |input: Arc<Input>| Some((input.active().spec.source.serial_port()?, input.queue.name.to_string()));
        Self(inputs.into_iter().filter(|input| input.active().spec.enabled).filter_map(claim).collect())
    }

    /// Assigns the port of `spec` to the input `name`, unless another input uses it.
    pub fn claim(&mut self, name: &str, spec: &InputSpec) -> Result<(), InvalidInput> {
        let Some(port) = spec.source.serial_port().filter(|_| spec.enabled) else { return Ok(()) };
        let holder = self.0.entry(port).or_insert_with(|| name.to_owned());
        if holder == name {
            return Ok(());
        }
        let reason =
            format!("the input '{holder}' already uses this serial port; list all units of a bus in one input");
        Err(InvalidInput::new(spec.source.kind().name, reason))
    }
}

pub(crate) fn routes() -> Vec<GatewayRoute> {
    vec![
        HttpRoute::new(SERIAL_PORTS_PATH)
            .get(Access::AllRoles(&[ROLE, Role::TidegateOperator]), list, describe_list)
            .stateless(),
    ]
}

fn describe_list() -> Operation {
    Operation::new(TAG, "List the serial ports of the gateway's machine")
        .description("No port is opened. Ports that a service sandbox or a container hides are missing.")
        .response(200, "The ports.", schema::<SerialPorts>())
}

async fn list(State(app): GatewayExtractor, caller: Caller) -> Result<Response, ApiError> {
    let claims = PortClaims::of(app.inputs.list(Some(&caller.principal.tenant)));
    let ports = find_ports(Path::new("/")).into_iter().map(|(device, path)| SerialPort {
        path: path.to_string_lossy().into_owned(),
        device: device.to_string_lossy().into_owned(),
        input: claims.0.get(&device).cloned(),
    });
    Ok(ok(&SerialPorts { ports: ports.collect() }))
}

/// Maps each serial device to its most stable name. `/dev` and `/sys` are in memory, so this waits for no disk.
fn find_ports(root: &Path) -> BTreeMap<PathBuf, PathBuf> {
    let links = LINK_DIRECTORIES.iter().flat_map(|directory| list_directory(&root.join(directory)));
    let terminals = list_directory(&root.join("sys/class/tty")).into_iter().filter(|terminal| has_hardware(terminal));
    let devices = terminals.filter_map(|terminal| Some(root.join("dev").join(terminal.file_name()?)));
    let mut ports = BTreeMap::new();
    for path in links.chain(devices) {
        if let Ok(device) = path.canonicalize() {
            ports.entry(device).or_insert(path);
        }
    }
    ports
}

/// Virtual consoles have no device, and the ports that the kernel only reserves have the type 0.
fn has_hardware(terminal: &Path) -> bool {
    let is_reserved = fs::read_to_string(terminal.join("type")).is_ok_and(|text| text.trim() == "0");
    terminal.join("device").exists() && !is_reserved
}

fn list_directory(directory: &Path) -> Vec<PathBuf> {
    let mut paths: Vec<_> = fs::read_dir(directory).into_iter().flatten().flatten().map(|entry| entry.path()).collect();
    paths.sort();
    paths
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use std::os::unix::fs::symlink;

    use super::*;

    #[test]
    fn each_real_port_is_listed_once_under_its_most_stable_name() {
        let directory = tempfile::tempdir().unwrap();
        let root = directory.path().canonicalize().unwrap();
        for directory in LINK_DIRECTORIES {
            fs::create_dir_all(root.join(directory)).unwrap();
        }
        for name in ["tty1", "ttyAMA0", "ttyS1", "ttyUSB0", "ttyUSB1"] {
            fs::create_dir_all(root.join(format!("sys/class/tty/{name}/device"))).unwrap();
            fs::write(root.join("dev").join(name), "").unwrap();
        }
        fs::remove_dir(root.join("sys/class/tty/tty1/device")).unwrap();
        fs::write(root.join("sys/class/tty/ttyS1/type"), "0\n").unwrap();
        for (link, number) in [("by-id/adapter", 0), ("by-path/usb-1", 0), ("by-path/usb-2", 1), ("by-id/gone", 2)] {
            symlink(format!("../../ttyUSB{number}"), root.join("dev/serial").join(link)).unwrap();
        }

        let paths: Vec<_> = find_ports(&root).into_values().collect();
        let expected = ["dev/ttyAMA0", "dev/serial/by-id/adapter", "dev/serial/by-path/usb-2"];
        assert_eq!(paths, expected.map(|path| root.join(path)));
    }
}
