//! The part of the startup banner that says how other machines reach the listeners.

use std::net::{IpAddr, SocketAddr};

use tidegate_base::net::local_host;
use tidegate_ca::{LocalCa, Machine};

/// `listeners` has each listener's URL scheme and address.
pub(super) fn lines(listeners: &[(&str, SocketAddr)], local_ca: Option<&LocalCa>) -> Vec<String> {
    let addresses: Vec<_> = local_host::addresses().iter().map(IpAddr::to_string).collect();
    let Some(local_ca) = local_ca else { return describe(listeners, &addresses, &[]) };
    let machine = Machine::detect();
    let mut lines = describe(listeners, &addresses, &local_ca.reachable_hosts(&machine));
    let status = match local_ca.status(&machine) {
        Ok(summary) => format!("TLS: {summary}"),
        Err(problem) => format!("TLS NEEDS ATTENTION: {problem}"),
    };
    lines.push(status.replace("; ", ";\n  "));
    lines.push("Clients must trust the CA. To get its certificate, run here: tidegate ca > ca.pem".to_owned());
    lines
}

/// `tls_hosts` are the names and addresses in the certificate, if they are known.
fn describe(listeners: &[(&str, SocketAddr)], addresses: &[String], tls_hosts: &[String]) -> Vec<String> {
    let mut lines = Vec::new();
    let mut exposed = Vec::new();
    for &(scheme, addr) in listeners.iter().filter(|(_, addr)| !addr.ip().to_canonical().is_loopback()) {
        let name = match scheme {
            "http" | "https" => "the console and the API",
            "mqtt" | "mqtts" => "MQTT",
            _ => continue,
        };
        let is_tls = scheme.ends_with('s');
        let port = addr.port();
        let to_url = |host: &String| match host.parse() {
            Ok(ip) => format!("{scheme}://{}", SocketAddr::new(ip, port)),
            Err(_) => format!("{scheme}://{host}:{port}"),
        };
        let hosts = if is_tls { tls_hosts } else { addresses };
        let location = if !addr.ip().is_unspecified() {
            format!("{scheme}://{addr}")
        } else if hosts.is_empty() {
            format!("port {port} of this machine")
        } else {
            hosts.iter().map(to_url).collect::<Vec<_>>().join(" or ")
        };
        lines.push(format!("Other machines reach {name} at {location}"));
        if !is_tls {
            exposed.push(scheme.to_uppercase());
        }
    }
    if !exposed.is_empty() {
        let protocols = exposed.join(" and ");
        lines.push(format!(
            "NOT ENCRYPTED: others on this network can read the passwords and data sent over {protocols}."
        ));
    }
    lines
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;

    const ADDRESSES: &str = "192.168.1.7 172.17.0.1";

    fn banner(http: &str, mqtt: &str, addresses: &str) -> Vec<String> {
        let listeners = [("http", http.parse().unwrap()), ("mqtt", mqtt.parse().unwrap())];
        describe(&listeners, &addresses.split_whitespace().map(str::to_owned).collect::<Vec<_>>(), &[])
    }

    #[test]
    fn tls_listener_is_shown_only_with_the_hosts_of_its_certificate() {
        let hosts = ["pi.local", "fd00::7"].map(str::to_owned);
        let lines = describe(&[("mqtts", "[::]:8883".parse().unwrap())], &["10.0.0.9".to_owned()], &hosts);
        assert_eq!(lines, ["Other machines reach MQTT at mqtts://pi.local:8883 or mqtts://[fd00::7]:8883"]);
    }

    #[test]
    fn banner_has_reachable_addresses_and_names_what_is_unencrypted() {
        let expected = [
            "Other machines reach the console and the API at http://192.168.1.7:8080 or http://172.17.0.1:8080",
            "Other machines reach MQTT at mqtt://10.0.0.2:1883",
            "NOT ENCRYPTED: others on this network can read the passwords and data sent over HTTP and MQTT.",
        ];
        assert_eq!(banner("0.0.0.0:8080", "10.0.0.2:1883", ADDRESSES), expected);
        assert!(banner("127.0.0.1:8080", "[::1]:1883", ADDRESSES).is_empty());
        let without_network = banner("127.0.0.1:8080", "0.0.0.0:1883", "");
        assert_eq!(without_network[0], "Other machines reach MQTT at port 1883 of this machine");
        assert!(without_network[1].ends_with("over MQTT."));
    }
}
