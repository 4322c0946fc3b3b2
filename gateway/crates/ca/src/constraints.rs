//! The name constraints (RFC 5280, 4.2.1.10) that limit the CA to the gateway's own hosts.

use std::net::IpAddr;

use rcgen::CustomExtension;
use x509_cert::der::asn1::{Ia5String, OctetString};
use x509_cert::der::{self, Encode as _};
use x509_cert::ext::pkix::NameConstraints;
use x509_cert::ext::pkix::constraints::name::GeneralSubtree;
use x509_cert::ext::pkix::name::GeneralName;

const NAME_CONSTRAINTS_OID: &[u64] = &[2, 5, 29, 30];

/// `hosts` must have both a name and an address, because a kind that is absent would be unconstrained.
///
/// Unlike rcgen's own, this extension is not critical. Mbed TLS, which many devices use, would refuse to load the CA.
/// Clients that know the extension enforce it either way.
pub(crate) fn encode(hosts: &[String]) -> der::Result<CustomExtension> {
    let subtree = |base| GeneralSubtree { base, minimum: 0, maximum: None };
    let mut permitted = Vec::new();
    let mut excluded = Vec::new();
    for host in hosts {
        if let Ok(address) = host.parse() {
            permitted.push(subtree(GeneralName::IpAddress(OctetString::new(with_full_mask(address))?)));
        } else {
            permitted.push(subtree(GeneralName::DnsName(Ia5String::new(host)?)));
            // A permitted name includes its subdomains, so a host called `energy` would own that top-level domain.
            excluded.push(subtree(GeneralName::DnsName(Ia5String::new(&format!(".{host}"))?)));
        }
    }
    let constraints = NameConstraints { permitted_subtrees: Some(permitted), excluded_subtrees: Some(excluded) };
    Ok(CustomExtension::from_oid_content(NAME_CONSTRAINTS_OID, constraints.to_der()?))
}

/// Returns the hosts that were given to [`encode`].
pub(crate) fn decode(constraints: NameConstraints) -> Option<Vec<String>> {
    let to_host = |subtree: GeneralSubtree| match subtree.base {
        GeneralName::DnsName(name) => Some(name.to_string()),
        GeneralName::IpAddress(bytes) => without_mask(bytes.as_bytes()).map(|address| address.to_string()),
        _ => None,
    };
    constraints.permitted_subtrees?.into_iter().map(to_host).collect()
}

fn with_full_mask(address: IpAddr) -> Vec<u8> {
    match address {
        IpAddr::V4(address) => [address.octets(), [u8::MAX; 4]].concat(),
        IpAddr::V6(address) => [address.octets(), [u8::MAX; 16]].concat(),
    }
}

fn without_mask(bytes: &[u8]) -> Option<IpAddr> {
    let address = &bytes[..bytes.len() / 2];
    let ipv4 = <[u8; 4]>::try_from(address).map(IpAddr::from);
    ipv4.or_else(|_| <[u8; 16]>::try_from(address).map(IpAddr::from)).ok()
}
