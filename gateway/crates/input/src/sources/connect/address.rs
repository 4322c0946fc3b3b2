//! Parses the field `connect`: a TCP address, or a serial port with its line settings.
//!
//! The port and the baud rate depend on the protocol. So they have no defaults, unless the scheme names the protocol.

use std::collections::BTreeSet;
use std::net::Ipv6Addr;
use std::ops::RangeInclusive;
use std::path::PathBuf;

use percent_encoding::percent_decode_str;
use serial2_tokio::{CharSize, Parity, StopBits};
use tidegate_base::net::outgoing_connections::{AddressPolicy, Networks};
use tidegate_base::text::{join_with_or, suggestion};
use url::Host;

const TCP_EXAMPLE: &str = "tcp://192.168.1.20:502";
const OPC_EXAMPLE: &str = "opc.tcp://192.168.1.40:4840";
const OPC_PORT: u16 = 4840;
const SERIAL_EXAMPLE: &str = "serial:///dev/ttyUSB0?baud=9600";
const LINE_SETTINGS: [&str; 5] = ["baud", "parity", "dataBits", "stopBits", "rs485"];
/// From the slowest rate of POSIX to the fastest of USB adapters.
const BAUD_RATES: RangeInclusive<u32> = 50..=12_000_000;

/// What a driver's input connects to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum ConnectAddress {
    /// `host` is a name or an IP address, without brackets.
    Tcp {
        host: String,
        port: u16,
    },
    Serial(SerialAddress),
}

/// A serial port and its line settings.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct SerialAddress {
    pub(crate) path: PathBuf,
    pub(crate) baud: u32,
    pub(crate) data_bits: CharSize,
    pub(crate) parity: Parity,
    pub(crate) stop_bits: StopBits,
    /// Whether the kernel switches an RS-485 transceiver between sending and receiving.
    pub(crate) rs485: bool,
}

/// Only an operator can write an address, so private networks need no further permission.
pub(crate) fn address_policy() -> AddressPolicy {
    AddressPolicy::PrivateOr(Box::new(AddressPolicy::Public(Networks::default())))
}

impl ConnectAddress {
    /// The error is about the field `connect`, and does not name it.
    pub(crate) fn parse(text: &str) -> Result<Self, String> {
        let text = text.trim();
        let (scheme, rest) = text.split_once("://").unwrap_or(("", text));
        match scheme.to_ascii_lowercase().as_str() {
            "tcp" => parse_tcp(rest),
            "opc.tcp" => parse_opc_tcp(rest),
            "serial" => parse_serial(rest).map(Self::Serial),
            "http" | "https" => Err("cannot be an HTTP URL; use the field 'poll' with a decoder".to_owned()),
            "mqtt" | "mqtts" => Err("cannot be an MQTT URL; use the field 'broker' with a decoder".to_owned()),
            _ => Err(format!(
                "must begin with tcp://, opc.tcp:// or serial://, such as {TCP_EXAMPLE} or {SERIAL_EXAMPLE}"
            )),
        }
    }
}

fn parse_tcp(text: &str) -> Result<ConnectAddress, String> {
    let text = text.strip_suffix('/').unwrap_or(text);
    if text.contains(['/', '?', '#', '@']) {
        return Err(format!("takes only a host and a port, such as {TCP_EXAMPLE}; the driver has its own settings"));
    }
    let Some((host, port)) = text.rsplit_once(':').filter(|_| !text.ends_with(']')) else {
        return Err(format!("needs a port, such as {TCP_EXAMPLE} for Modbus"));
    };
    let host = parse_host(host)?;
    match port.parse() {
        Ok(port @ 1..) => Ok(ConnectAddress::Tcp { host, port }),
        _ => Err("needs a port from 1 to 65535".to_owned()),
    }
}

/// The path is only for the driver.
fn parse_opc_tcp(text: &str) -> Result<ConnectAddress, String> {
    let host_and_port = text.split_once('/').map_or(text, |(before, _)| before);
    if host_and_port.contains(['?', '#', '@']) || text.contains(char::is_control) {
        return Err(format!(
            "takes only a host, a port and a path, such as {OPC_EXAMPLE}; a login is a driver setting"
        ));
    }
    if host_and_port.contains(':') && !host_and_port.ends_with(']') {
        return parse_tcp(host_and_port);
    }
    Ok(ConnectAddress::Tcp { host: parse_host(host_and_port)?, port: OPC_PORT })
}

fn parse_host(text: &str) -> Result<String, String> {
    match Host::parse(text) {
        Ok(Host::Domain(name)) => Ok(name),
        Ok(Host::Ipv6(address)) => Ok(address.to_string()),
        Ok(Host::Ipv4(address)) if address.to_string() == text => Ok(text.to_owned()),
        // Displays show 192.168.001.020, which resolvers read as octal. That would reach other equipment.
        _ if text.starts_with(|char: char| char.is_ascii_digit()) && !text.contains(':') => {
            Err("needs an IPv4 address of four numbers from 0 to 255, without leading zeros".to_owned())
        }
        _ if text.parse::<Ipv6Addr>().is_ok() => Err(format!("needs brackets around an IPv6 address: [{text}]")),
        _ => Err(format!("needs a host name or an IP address, such as {TCP_EXAMPLE}")),
    }
}

fn parse_serial(text: &str) -> Result<SerialAddress, String> {
    let (path, query) = text.split_once('?').unwrap_or((text, ""));
    let path = percent_decode_str(path).decode_utf8_lossy();
    if !path.starts_with('/') || path.ends_with('/') || path.contains(char::is_control) {
        return Err(format!("needs the port's full path, which makes three slashes, such as {SERIAL_EXAMPLE}"));
    }
    let mut address = SerialAddress {
        path: PathBuf::from(&*path),
        baud: 0,
        data_bits: CharSize::Bits8,
        parity: Parity::None,
        stop_bits: StopBits::One,
        rs485: false,
    };
    let mut given = BTreeSet::new();
    for (name, value) in form_urlencoded::parse(query.as_bytes()) {
        let name = find_line_setting(name.trim())?;
        if !given.insert(name) {
            return Err(format!("has '{name}' twice"));
        }
        if value.contains('=') {
            return Err("needs & between the settings, such as ?baud=9600&parity=even".to_owned());
        }
        address.set(name, &value.trim().to_ascii_lowercase())?;
    }
    if !given.contains("baud") {
        return Err(format!("needs the equipment's baud rate, such as {SERIAL_EXAMPLE}"));
    }
    Ok(address)
}

fn find_line_setting(name: &str) -> Result<&'static str, String> {
    LINE_SETTINGS.into_iter().find(|known| known.eq_ignore_ascii_case(name)).ok_or_else(|| {
        let known = join_with_or(LINE_SETTINGS.into_iter());
        format!("has the setting '{name}', but a serial port takes {known}{}", suggestion(name, LINE_SETTINGS))
    })
}

impl SerialAddress {
    /// `name` is one of [`LINE_SETTINGS`].
    fn set(&mut self, name: &str, value: &str) -> Result<(), String> {
        let invalid = |expected: &str| format!("has {name}={value}, but it must be {expected}");
        let number: u32 = value.parse().unwrap_or_default();
        match name {
            "baud" if BAUD_RATES.contains(&number) => self.baud = number,
            "baud" => return Err(invalid(&format!("from {} to {}", BAUD_RATES.start(), BAUD_RATES.end()))),
            "parity" => self.parity = value.parse().map_err(|_| invalid("none, even or odd"))?,
            "dataBits" => self.data_bits = number.try_into().map_err(|_| invalid("from 5 to 8"))?,
            "stopBits" => self.stop_bits = number.try_into().map_err(|_| invalid("1 or 2"))?,
            _ => self.rs485 = value.parse().map_err(|_| invalid("true or false"))?,
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;

    #[test]
    fn an_opc_address_has_a_default_port_and_any_path() {
        for (text, host, port) in
            [("opc.tcp://plc", "plc", 4840), ("OPC.TCP://plc:1/a:2", "plc", 1), ("opc.tcp://[::1]/a", "::1", 4840)]
        {
            assert_eq!(ConnectAddress::parse(text), Ok(ConnectAddress::Tcp { host: host.to_owned(), port }));
        }
        assert!(ConnectAddress::parse("opc.tcp://me:secret@plc").is_err_and(|reason| reason.contains("a login")));
    }

    #[test]
    fn tcp_addresses_have_a_host_and_a_port() {
        for (text, host, port) in [
            (TCP_EXAMPLE, "192.168.1.20", 502),
            (" TCP://3em.Local:65535/\r\n", "3em.local", 65_535),
            ("tcp://[fd00::1]:1", "fd00::1", 1),
            ("tcp://zähler.local:502", "xn--zhler-gra.local", 502),
        ] {
            assert_eq!(ConnectAddress::parse(text), Ok(ConnectAddress::Tcp { host: host.to_owned(), port }));
        }
    }

    #[test]
    fn serial_ports_default_to_8n1() {
        let plain = SerialAddress {
            path: "/dev/ttyUSB0".into(),
            baud: 9600,
            data_bits: CharSize::Bits8,
            parity: Parity::None,
            stop_bits: StopBits::One,
            rs485: false,
        };
        assert_eq!(ConnectAddress::parse(SERIAL_EXAMPLE), Ok(ConnectAddress::Serial(plain)));

        let text = "serial:///dev/usb-0:1.2#a%3F?Parity=EVEN&baud=300&databits=7&stopBits=2&rs485=true&";
        let complete = SerialAddress {
            path: "/dev/usb-0:1.2#a?".into(),
            baud: 300,
            data_bits: CharSize::Bits7,
            parity: Parity::Even,
            stop_bits: StopBits::Two,
            rs485: true,
        };
        assert_eq!(ConnectAddress::parse(text), Ok(ConnectAddress::Serial(complete)));
    }

    #[test]
    fn errors_say_what_to_write() {
        for (text, advice) in [
            ("", "must begin with tcp://, opc.tcp:// or serial://"),
            ("/dev/ttyUSB0", SERIAL_EXAMPLE),
            ("udp://meter:502", TCP_EXAMPLE),
            ("http://meter/status", "'poll'"),
            ("mqtt://meter", "'broker'"),
            ("tcp://meter", "needs a port, such as"),
            ("tcp://[::1]", "needs a port, such as"),
            ("tcp://meter:0", "from 1 to 65535"),
            ("tcp://meter:65536", "from 1 to 65535"),
            ("tcp://meter:502?unit=1", "only a host and a port"),
            ("tcp://:502", "needs a host name"),
            ("tcp://my meter:502", "needs a host name"),
            ("tcp://192.168.001.020:502", "without leading zeros"),
            ("tcp://192.168.1:502", "four numbers"),
            ("tcp://192.168.1.256:502", "from 0 to 255"),
            ("tcp://fd00::1:502", "[fd00::1]"),
            ("serial://dev/ttyUSB0?baud=9600", "three slashes"),
            ("serial:///dev/tty%00?baud=9600", "full path"),
            ("serial:///dev/ttyUSB0", "baud rate"),
            ("serial:///dev/ttyUSB0?baud=9,600", "from 50 to 12000000"),
            ("serial:///dev/ttyUSB0?baud=300&BAUD=600", "'baud' twice"),
            ("serial:///dev/ttyUSB0?baud=300,parity=odd", "& between"),
            ("serial:///dev/ttyUSB0?stop_bits=2", "did you mean 'stopBits'?"),
            ("serial:///dev/ttyUSB0?parity=E", "none, even or odd"),
            ("serial:///dev/ttyUSB0?dataBits=9", "from 5 to 8"),
            ("serial:///dev/ttyUSB0?stopBits=1.5", "1 or 2"),
            ("serial:///dev/ttyUSB0?rs485", "true or false"),
        ] {
            let error = ConnectAddress::parse(text).unwrap_err();
            assert!(error.contains(advice), "{text}: {error}");
        }
    }

    #[test]
    fn private_addresses_are_allowed_and_link_local_ones_are_not() {
        for (address, is_allowed) in [("127.0.0.1", true), ("10.0.0.1", true), ("169.254.0.1", false), ("::", false)] {
            assert_eq!(address_policy().check(address.parse().unwrap()).is_ok(), is_allowed, "{address}");
        }
    }
}
