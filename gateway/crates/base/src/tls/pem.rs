//! Reads certificates and keys from PEM text with `rustls-pki-types`, and explains what is wrong with other files.
//!
//! The library skips what it does not know, and its errors have no position and may quote a key. So it gets one section
//! at a time, and the errors here name the section's line.

use std::path::Path;

use anyhow::{Context as _, bail, ensure};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};

use crate::text::file_kind::{ExpectedFile, FileKind};
use crate::text::text_encoding::{decode, decode_expected, read_small_file};

const BEGIN: &str = "-----BEGIN ";
/// The first byte of every certificate: the tag of an ASN.1 sequence.
const DER_SEQUENCE_TAG: u8 = 0x30;

const PEM_FILE: ExpectedFile = ExpectedFile {
    name: "PEM",
    accepts: &[FileKind::Pem, FileKind::Empty, FileKind::Binary],
    advice: "choose the file that has a line -----BEGIN",
};

/// A certificate and the line on which it begins.
pub struct PemCertificate {
    pub(crate) line: usize,
    /// The decoded certificate.
    pub der: CertificateDer<'static>,
}

/// The text from one `-----BEGIN LABEL-----` to the next.
struct PemSection<'a> {
    line: usize,
    /// Empty if the marker is cut off.
    label: &'a str,
    /// With both markers on lines of their own, as the library needs them.
    text: String,
}

/// Reads all certificates in a file.
///
/// # Errors
/// If the file has no certificate, or has content that cannot be parsed.
pub(crate) fn read_certificates(file: &Path) -> anyhow::Result<Vec<PemCertificate>> {
    parse_certificates(&read_text(file)?, "the file")
}

/// Reads all certificates in a text. `subject` is what errors call the text.
pub fn parse_certificates(text: &str, subject: &str) -> anyhow::Result<Vec<PemCertificate>> {
    let mut certificates = Vec::new();
    for PemSection { line, label, text } in sections(text) {
        match label {
            "CERTIFICATE" => {
                let der = CertificateDer::from_pem_slice(text.as_bytes()).ok();
                let der = der.filter(|der| der.starts_with(&[DER_SEQUENCE_TAG]));
                let der = der.with_context(|| format!("line {line}: the certificate that begins here is damaged"))?;
                certificates.push(PemCertificate { line, der });
            }
            "TRUSTED CERTIFICATE" | "X509 CERTIFICATE" => bail!(
                "line {line}: a '{label}' cannot be read; 'openssl x509 -in FILE -out NEW' converts it to a plain \
                 certificate"
            ),
            "PKCS7" => bail!(
                "line {line}: a PKCS #7 bundle cannot be read; 'openssl pkcs7 -print_certs -in FILE -out NEW' converts it"
            ),
            "" => bail!("line {line}: '-----BEGIN …-----' is damaged"),
            _ => {}
        }
    }
    let end_count = text.matches("-----END CERTIFICATE-----").count();
    ensure!(end_count <= certificates.len(), "a certificate has a damaged BEGIN line");
    ensure!(!certificates.is_empty(), "{subject} contains no PEM certificate");
    Ok(certificates)
}

/// Reads the first private key in a file.
///
/// # Errors
/// If the file has no key, or the key is encrypted or cannot be parsed.
pub(crate) fn read_private_key(file: &Path) -> anyhow::Result<PrivateKeyDer<'static>> {
    parse_private_key(&read_text(file)?, "the file")
}

/// Reads the first private key in a text. `subject` is what errors call the text.
pub fn parse_private_key(text: &str, subject: &str) -> anyhow::Result<PrivateKeyDer<'static>> {
    if text.contains("ENCRYPTED") {
        bail!("the key is encrypted; 'openssl pkey -in FILE -out NEW' writes it without a password");
    }
    let key = sections(text).find(|section| section.label.ends_with("PRIVATE KEY"));
    let PemSection { line, text, .. } = key.with_context(|| format!("{subject} contains no PEM private key"))?;
    let key = PrivateKeyDer::from_pem_slice(text.as_bytes()).ok();
    key.with_context(|| format!("line {line}: the key that begins here is damaged or of an unknown type"))
}

/// A section may begin within a line: after indentation, a byte order mark, or a file without a final line feed.
fn sections(text: &str) -> impl Iterator<Item = PemSection<'_>> {
    let mut parts = text.split(BEGIN);
    let mut next_line = 1 + parts.next().unwrap_or_default().matches('\n').count();
    parts.map(move |part| {
        let line = next_line;
        next_line += part.matches('\n').count();
        let (label, rest) = part.split_once("-----").unwrap_or_default();
        let text = format!("{BEGIN}{label}-----\n{}", rest.replace("-----END ", "\n-----END "));
        PemSection { line, label, text }
    })
}

/// Writes a certificate as PEM.
#[must_use]
pub fn encode_certificate(der: &[u8]) -> String {
    const BYTES_PER_LINE: usize = 48;
    let lines: Vec<_> = der.chunks(BYTES_PER_LINE).map(|line| STANDARD.encode(line)).collect();
    format!("{BEGIN}CERTIFICATE-----\n{}\n-----END CERTIFICATE-----\n", lines.join("\n"))
}

/// Reads a PEM file in any common encoding.
pub fn read_text(file: &Path) -> anyhow::Result<String> {
    let bytes = read_small_file(file)?;
    if let Some(description) = describe_binary(&bytes) {
        bail!(description);
    }
    // Certificates are also found inside a text of another kind.
    let kind_check = PEM_FILE.check(&bytes);
    // Comments between the certificates may be in any encoding.
    let text = decode(bytes).unwrap_or_else(|error| String::from_utf8_lossy(error.as_bytes()).into_owned());
    if !text.contains(BEGIN) {
        kind_check?;
    }
    Ok(text)
}

/// Names the kind of a binary certificate or key file, and the command that converts it to PEM.
fn describe_binary(bytes: &[u8]) -> Option<&'static str> {
    const INTEGER: u8 = 0x02;
    const OBJECT_ID: u8 = 0x06;
    const LONG_LENGTH: u8 = 0x80;
    const PKCS12_VERSION: u8 = 3;
    const PKCS7_ID_BYTES: u8 = 9;
    let [DER_SEQUENCE_TAG, length, rest @ ..] = bytes else { return None };
    Some(match rest.get(usize::from(length.saturating_sub(LONG_LENGTH))..)? {
        [INTEGER, 1, PKCS12_VERSION, ..] => {
            "the file is a PKCS #12 bundle, but PEM is needed; 'openssl pkcs12 -nodes -in FILE -out NEW' converts it"
        }
        [INTEGER, 1, ..] => {
            "the file is a binary key, but PEM is needed; 'openssl pkey -inform DER -in FILE -out NEW' converts it"
        }
        [OBJECT_ID, PKCS7_ID_BYTES, ..] => {
            "the file is a PKCS #7 bundle, but PEM is needed; 'openssl pkcs7 -print_certs -inform DER -in FILE -out NEW' \
             converts it"
        }
        [DER_SEQUENCE_TAG, inner_length, ..] if *inner_length > LONG_LENGTH && *length > LONG_LENGTH => {
            "the file contains no PEM certificate; 'openssl x509 -inform DER -in FILE -out NEW' converts a binary \
             certificate"
        }
        _ => return None,
    })
}

/// The text of a file with keys, certificates or a password. Lines end in `\n`.
pub fn decode_with_lf(bytes: Vec<u8>) -> std::io::Result<String> {
    if let Some(description) = describe_binary(&bytes).filter(|_| str::from_utf8(&bytes).is_err()) {
        return Err(std::io::Error::new(std::io::ErrorKind::InvalidData, description));
    }
    let text = decode_expected(bytes, &ExpectedFile::TEXT)?;
    Ok(text.replace("\r\n", "\n"))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use std::fs;

    use rcgen::generate_simple_self_signed;

    use super::*;

    fn certificate() -> String {
        generate_simple_self_signed(["localhost".to_owned()]).unwrap().cert.pem().replace("\r\n", "\n")
    }

    fn read_all(bytes: &[u8]) -> anyhow::Result<Vec<usize>> {
        let file = tempfile::NamedTempFile::new().unwrap();
        fs::write(file.path(), bytes).unwrap();
        Ok(read_certificates(file.path())?.iter().map(|certificate| certificate.line).collect())
    }

    #[test]
    fn concatenated_files_are_read_completely() {
        let (first, second) = (certificate(), certificate());
        let lines = first.trim_end().lines().count();
        let indented = |text: &str| text.lines().map(|line| format!("    {line}\n")).collect::<String>();
        for (text, expected) in [
            (format!("{first}{second}"), [1, lines + 1]),
            (format!("{}{second}", first.trim_end()), [1, lines]),
            (format!("\u{feff}{first}\u{feff}{second}"), [1, lines + 1]),
            (format!("{}\u{feff}{second}", first.trim_end()), [1, lines]),
            (format!("{first}\nBag Attributes\n{second}").replace('\n', "\r\n"), [1, lines + 3]),
            (indented(&format!("{first}{second}")), [1, lines + 1]),
        ] {
            assert_eq!(read_all(text.as_bytes()).unwrap(), expected, "{text}");
        }
        let utf16: Vec<u8> = format!("\u{feff}{first}").encode_utf16().flat_map(u16::to_le_bytes).collect();
        assert_eq!(read_all(&utf16).unwrap(), [1]);
        assert_eq!(
            read_all(&[b"# M\xfcller\n", first.as_bytes()].concat()).unwrap(),
            [2],
            "a comment in another encoding"
        );
    }

    #[test]
    fn damaged_content_is_rejected_with_its_line() {
        let (first, second) = (certificate(), certificate());
        let next_line = first.lines().count() + 1;
        let truncate = |text: &str| text[..text.len() / 2].to_owned();
        for (text, reason) in [
            (
                format!("{first}{}", truncate(&second)),
                format!("line {next_line}: the certificate that begins here is damaged"),
            ),
            (
                format!("{}\n{second}", truncate(&first)),
                "line 1: the certificate that begins here is damaged".to_owned(),
            ),
            (format!("{first}{}", &second[1..]), "a certificate has a damaged BEGIN line".to_owned()),
            (
                format!("{first}{}", second.replacen("MII", "M I?", 1)),
                format!("line {next_line}: the certificate that begins"),
            ),
            (
                format!("{first}{}", second.replace("CERT", "TRUSTED CERT")),
                format!("line {next_line}: a 'TRUSTED CERTIFICATE'"),
            ),
            (format!("{first}-----BEGIN \u{1}\n"), format!("line {next_line}: '-----BEGIN …-----' is damaged")),
        ] {
            let error = format!("{:#}", read_all(text.as_bytes()).unwrap_err());
            assert!(error.starts_with(&reason), "{error}");
            assert!(error.len() < 150 && !error.contains('['), "the error must not quote the file: {error}");
        }
    }

    #[test]
    fn files_load_as_windows_saves_them() {
        let key = rcgen::KeyPair::generate().unwrap();
        let text = format!("{}{}", certificate(), key.serialize_pem()).replace('\n', "\r\n");
        let marked = format!("\u{feff}{text}");
        let little = marked.encode_utf16().flat_map(u16::to_le_bytes).collect();
        let big = marked.encode_utf16().flat_map(u16::to_be_bytes).collect();
        let file = tempfile::NamedTempFile::new().unwrap();
        for bytes in [text.into_bytes(), marked.into_bytes(), little, big] {
            fs::write(file.path(), bytes).unwrap();
            assert_eq!(read_certificates(file.path()).unwrap().len(), 1);
            assert_eq!(read_private_key(file.path()).unwrap().secret_der(), key.serialize_der());
        }
    }

    #[test]
    fn binary_files_are_named_with_the_command_that_converts_them() {
        let generated = generate_simple_self_signed(["localhost".to_owned()]).unwrap();
        let cases: [(&[u8], &str); 3] = [
            (generated.cert.der(), "'openssl x509 -inform DER"),
            (&generated.signing_key.serialize_der(), "'openssl pkey -inform DER"),
            (b"\x30\x82\x04\x00\x02\x01\x03\x30", "'openssl pkcs12"),
        ];
        for (bytes, command) in cases {
            let error = read_all(bytes).unwrap_err().to_string();
            assert!(error.contains(command), "{error}");
        }
    }
}
