//! The part of the startup banner that says how other machines reach the plain listeners.
//!
//! The machine's addresses come from `/proc`, because `getifaddrs` needs a netlink socket, which the service's sandbox
//! forbids.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};

/// Returns nothing if both listeners are off or on loopback.
pub(super) fn lines(http: Option<SocketAddr>, mqtt: Option<SocketAddr>) -> Vec<String> {
    describe(http, mqtt, || local_addresses(&std::fs::read_to_string("/proc/self/net/fib_trie").unwrap_or_default()))
}

fn describe(http: Option<SocketAddr>, mqtt: Option<SocketAddr>, local: impl Fn() -> Vec<IpAddr>) -> Vec<String> {
    let mut lines = Vec::new();
    let mut exposed = Vec::new();
    for (listener, scheme, name) in [(http, "http", "the console and the API"), (mqtt, "mqtt", "MQTT")] {
        let Some(addr) = listener.filter(|addr| !addr.ip().to_canonical().is_loopback()) else { continue };
        let ips = if addr.ip().is_unspecified() { local() } else { vec![addr.ip()] };
        let urls: Vec<_> = ips.iter().map(|ip| format!("{scheme}://{}", SocketAddr::new(*ip, addr.port()))).collect();
        let location =
            if urls.is_empty() { format!("port {} of this machine", addr.port()) } else { urls.join(" or ") };
        lines.push(format!("Other machines reach {name} at {location}"));
        exposed.push(scheme.to_uppercase());
    }
    if !exposed.is_empty() {
        let protocols = exposed.join(" and ");
        lines.push(format!(
            "NOT ENCRYPTED: others on this network can read the passwords and data sent over {protocols}."
        ));
    }
    lines
}

/// The machine's IPv4 addresses in Linux's routing table, without loopback.
fn local_addresses(routing_table: &str) -> Vec<IpAddr> {
    let mut addresses = BTreeSet::new();
    let mut current = None;
    for line in routing_table.lines().map(str::trim) {
        if let Some(address) = line.strip_prefix("|-- ") {
            current = address.parse::<Ipv4Addr>().ok();
        } else if line == "/32 host LOCAL" {
            addresses.extend(current.filter(|address| !address.is_loopback()));
        }
    }
    // A home network (192.168) comes before the networks of containers (172).
    addresses.into_iter().rev().map(IpAddr::from).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const ROUTING_TABLE: &str = "Main:
        +-- 0.0.0.0/0 3 0 5
           |-- 127.0.0.1
              /32 host LOCAL
           |-- 172.17.0.1
              /32 host LOCAL
           |-- 192.168.1.7
              /32 host LOCAL
           |-- 192.168.1.255
              /32 link BROADCAST
        Local:
           |-- 192.168.1.7
              /32 host LOCAL";

    fn banner(http: &str, mqtt: &str, routing_table: &str) -> Vec<String> {
        describe(http.parse().ok(), mqtt.parse().ok(), || local_addresses(routing_table))
    }

    #[test]
    fn banner_has_reachable_addresses_and_names_what_is_unencrypted() {
        let expected = [
            "Other machines reach the console and the API at http://192.168.1.7:8080 or http://172.17.0.1:8080",
            "Other machines reach MQTT at mqtt://10.0.0.2:1883",
            "NOT ENCRYPTED: others on this network can read the passwords and data sent over HTTP and MQTT.",
        ];
        assert_eq!(banner("0.0.0.0:8080", "10.0.0.2:1883", ROUTING_TABLE), expected);
        assert!(banner("127.0.0.1:8080", "off", ROUTING_TABLE).is_empty());
        let without_network = banner("127.0.0.1:8080", "0.0.0.0:1883", "");
        assert_eq!(without_network[0], "Other machines reach MQTT at port 1883 of this machine");
        assert!(without_network[1].ends_with("over MQTT."));
    }
}
