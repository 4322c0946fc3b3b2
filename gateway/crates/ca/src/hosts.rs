//! Chooses the hosts of a new CA, and compares those of an existing one with the machine. A *host* is a DNS name or an
//! IP address, in canonical form.

use std::collections::BTreeSet;
use std::net::IpAddr;

use anyhow::{bail, ensure};
use rustls::pki_types::ServerName;
use tidegate_base::config::Config;
use tidegate_base::net::local_host;

/// Applies to configured hosts, and again to detected addresses. Small devices have little memory for a handshake.
const MAX_HOSTS: usize = 16;
const LOOPBACK_HOSTS: [&str; 3] = ["localhost", "127.0.0.1", "::1"];

/// What the operating system says about the machine.
pub struct Machine {
    pub(crate) name: String,
    pub(crate) addresses: Vec<IpAddr>,
}

impl Machine {
    /// Reads the present name and addresses.
    #[must_use]
    pub fn detect() -> Self {
        Self { name: local_host::name(), addresses: local_host::addresses() }
    }

    /// The name for multicast DNS, the full host name, and its first label.
    fn names(&self) -> Vec<String> {
        let label = self.name.split('.').next().unwrap_or_default();
        [&format!("{label}.local"), self.name.as_str(), label].into_iter().filter_map(canonical_host).collect()
    }
}

/// The settings that decide the CA's hosts.
#[derive(Debug)]
pub struct HostSettings {
    /// From `network.tls_names`.
    configured: Vec<String>,
    /// The addresses of the TLS listeners that are not on loopback.
    exposed: Vec<IpAddr>,
}

impl HostSettings {
    /// Fails if one CA cannot have all of `network.tls_names`.
    pub fn new(config: &Config) -> anyhow::Result<Self> {
        let names = config.network.tls_names.as_deref().unwrap_or_default();
        let configured: Vec<_> = names.split(',').filter_map(canonical_host).collect();
        ensure!(configured.len() <= MAX_HOSTS, "network.tls_names has more than {MAX_HOSTS} entries");
        for domain in configured.iter().map(String::as_str).chain(LOOPBACK_HOSTS) {
            if let Some(name) = configured.iter().find(|name| is_below(name, domain)) {
                bail!("network.tls_names: {name} is below {domain}, whose subdomains the CA excludes; remove it");
            }
        }
        let listeners = [Some(config.http.https_addr), config.mqtt.mqtts_addr];
        let addresses = listeners.into_iter().filter_map(|listener| Some(listener?.socket_addr()?.ip().to_canonical()));
        Ok(Self { configured, exposed: addresses.filter(|address| !address.is_loopback()).collect() })
    }

    /// Fails while the machine waits for its address, which could not be added later.
    pub(crate) fn hosts_for_new_ca(&self, machine: &Machine) -> anyhow::Result<Vec<String>> {
        let needs_address = !self.exposed.is_empty() && self.configured.is_empty();
        if needs_address && self.addresses(machine).is_empty() {
            bail!("this machine has no IPv4 address; connect it to its network, or set network.tls_names");
        }
        let mut hosts = self.network_hosts(machine);
        hosts.extend(LOOPBACK_HOSTS.map(str::to_owned));
        Ok(hosts)
    }

    /// Says how a CA with these hosts serves the machine. The error is something that needs a person.
    pub(crate) fn describe(&self, hosts: &[String], machine: &Machine) -> Result<String, String> {
        let mut text = format!("the certificate is for {}", hosts.join(", "));
        for name in BTreeSet::from_iter(machine.names()) {
            if let Some(other) = hosts.iter().find(|host| are_nested(host, &name)) {
                text += &format!(" (without {name}, which one CA cannot have together with {other})");
            }
        }
        if let Some(name) = self.configured.iter().find(|name| !hosts.contains(name)) {
            return Err(format!("{text}, but not for {name} of network.tls_names"));
        }
        let (covered, uncovered): (Vec<_>, Vec<_>) =
            self.network_hosts(machine).into_iter().partition(|host| hosts.contains(host));
        if self.exposed.is_empty() || uncovered.is_empty() {
            return Ok(text);
        }
        text += &format!(", but not for this machine's new {}", uncovered.join(", "));
        match covered.first() {
            Some(host) if host.parse::<IpAddr>().is_ok() => Ok(format!("{text}, so clients must connect to {host}")),
            Some(host) => Ok(format!("{text}, so clients must connect by name, to {host}")),
            None => Err(text),
        }
    }

    /// The hosts at which other machines may reach this one now.
    pub(crate) fn network_hosts(&self, machine: &Machine) -> Vec<String> {
        let mut hosts: Vec<String> = Vec::new();
        for host in [self.configured.clone(), machine.names(), self.addresses(machine)].concat() {
            // The CA excludes everything below each name, so it cannot have both `box` and `box.fritz.box`.
            let conflicts = |other: &str| host == other || are_nested(&host, other);
            if !hosts.iter().map(String::as_str).chain(LOOPBACK_HOSTS).any(conflicts) {
                hosts.push(host);
            }
        }
        hosts
    }

    fn addresses(&self, machine: &Machine) -> Vec<String> {
        // A machine takes a link-local address when DHCP does not answer.
        let is_lasting = |address: &&IpAddr| !matches!(address, IpAddr::V4(address) if address.is_link_local());
        let detected = machine.addresses.iter().filter(is_lasting).take(MAX_HOSTS);
        let bound = self.exposed.iter().filter(|address| !address.is_unspecified());
        bound.chain(detected).map(IpAddr::to_string).collect()
    }
}

fn canonical_host(text: &str) -> Option<String> {
    let host = ServerName::try_from(text.trim()).ok()?;
    Some(host.to_str().trim_end_matches('.').to_ascii_lowercase())
}

fn are_nested(first: &str, second: &str) -> bool {
    is_below(first, second) || is_below(second, first)
}

fn is_below(name: &str, domain: &str) -> bool {
    name.strip_suffix(domain).is_some_and(|rest| rest.ends_with('.'))
}
