//! Reads the common name of a client certificate, which identifies the device.

use rustls::RootCertStore;
use rustls::pki_types::CertificateDer;
use x509_cert::der::asn1::ObjectIdentifier;
use x509_cert::der::{Decode as _, Reader as _, SliceReader, Tag, Tagged as _};
use x509_cert::name::RelativeDistinguishedName;

const COMMON_NAME: ObjectIdentifier = ObjectIdentifier::new_unwrap("2.5.4.3");

/// The common name (CN) in the subject of a certificate, or `None` unless there is exactly one.
#[must_use]
pub fn common_name(certificate: &CertificateDer<'_>) -> Option<String> {
    // The subject comes from the parser that verified the certificate, so the two cannot disagree. rustls exposes only
    // the subjects of trust anchors, but accepts any certificate as one.
    let mut store = RootCertStore::empty();
    store.add(certificate.clone().into_owned()).ok()?;
    common_name_in_subject(&store.roots.first()?.subject)
}

/// `subject` is the DER content of a distinguished name, without the outer sequence header.
fn common_name_in_subject(subject: &[u8]) -> Option<String> {
    let mut reader = SliceReader::new(subject).ok()?;
    let mut names = Vec::new();
    while !reader.is_finished() {
        let attributes = RelativeDistinguishedName::decode(&mut reader).ok()?;
        let common_names = attributes.iter().filter(|attribute| attribute.oid == COMMON_NAME);
        names.extend(common_names.map(|attribute| attribute.value.clone()));
    }
    let [name] = &names[..] else { return None };
    let is_text = matches!(name.tag(), Tag::Utf8String | Tag::PrintableString | Tag::Ia5String);
    String::from_utf8(name.value().to_vec()).ok().filter(|_| is_text)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use proptest::prelude::*;
    use rcgen::{CertificateParams, DistinguishedName, DnType, DnValue, KeyPair};

    use super::*;

    /// `CN=a` in DER.
    const CN_A: [u8; 12] = [0x31, 10, 0x30, 8, 0x06, 0x03, 0x55, 0x04, 0x03, 0x0C, 1, b'a'];

    fn common_name_of(attributes: &[(DnType, DnValue)]) -> Option<String> {
        let mut params = CertificateParams::default();
        params.distinguished_name = DistinguishedName::new();
        for (kind, value) in attributes {
            params.distinguished_name.push(kind.clone(), value.clone());
        }
        common_name(params.self_signed(&KeyPair::generate().unwrap()).unwrap().der())
    }

    #[test]
    fn common_name_is_found_among_other_attributes() {
        let text = |name: &str| DnValue::Utf8String(name.to_owned());
        let printable = DnValue::PrintableString("pump-17".try_into().unwrap());
        let long = "é".repeat(100);
        for (name, expected) in [(text("pump-17"), "pump-17"), (printable, "pump-17"), (text(&long), &*long)] {
            let organization = (DnType::OrganizationName, text("A plant"));
            assert_eq!(common_name_of(&[organization, (DnType::CommonName, name)]).as_deref(), Some(expected));
        }
        assert_eq!(common_name_of(&[(DnType::OrganizationName, text("pump-17"))]), None);
        assert_eq!(common_name_of(&[]), None);
    }

    #[test]
    fn two_common_names_identify_no_device() {
        assert_eq!(common_name_in_subject(&CN_A).as_deref(), Some("a"));
        assert_eq!(common_name_in_subject(&CN_A.repeat(2)), None);
    }

    proptest! {
        #[test]
        fn arbitrary_bytes_do_not_panic(bytes in prop::collection::vec(any::<u8>(), 0..50)) {
            let _ = common_name_in_subject(&bytes);
            let _ = common_name_in_subject(&[&CN_A[..9], &bytes].concat());
        }
    }
}
