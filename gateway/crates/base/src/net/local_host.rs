//! The name and the addresses of this machine, read in ways that the service's sandbox allows. It hides `/proc/sys`,
//! and forbids the netlink socket that `getifaddrs` needs.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr};

/// The host name, which need not be valid in DNS.
#[must_use]
pub fn name() -> String {
    nix::sys::utsname::uname().map(|system| system.nodename().to_string_lossy().into_owned()).unwrap_or_default()
}

/// The IPv4 addresses in Linux's routing table, without loopback.
#[must_use]
pub fn addresses() -> Vec<IpAddr> {
    parse_addresses(&std::fs::read_to_string("/proc/self/net/fib_trie").unwrap_or_default())
}

fn parse_addresses(routing_table: &str) -> Vec<IpAddr> {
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

    #[test]
    fn each_network_address_is_listed_once() {
        assert_eq!(parse_addresses(ROUTING_TABLE), [[192, 168, 1, 7], [172, 17, 0, 1]].map(IpAddr::from));
    }
}
