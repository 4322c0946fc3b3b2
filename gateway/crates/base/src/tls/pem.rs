//! Reads certificates and keys from PEM text. It tolerates hand-assembled files: concatenated without a line feed,
//! with byte order marks inside, or indented. Nothing is skipped silently: unreadable content is an error that names
//! its line.

use std::path::Path;

use anyhow::{Context as _, bail};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};

use crate::text::file_kind::{ExpectedFile, FileKind};
use crate::text::text_encoding::{BYTE_ORDER_MARK, decode, decode_expected, read_small_file};

/// Maximum length of the label in `-----BEGIN LABEL-----`. All known labels are shorter.
const MAX_LABEL_BYTES: usize = 40;
const BEGIN: &str = "-----BEGIN ";
const PKCS7_COMMAND: &str = "'openssl pkcs7 -print_certs -in FILE -out NEW'";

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

/// The text between `-----BEGIN LABEL-----` and `-----END LABEL-----`.
struct PemSection<'a> {
    line: usize,
    label: &'a str,
    body: &'a str,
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
    for PemSection { line, label, body } in parse_sections(text)? {
        match label {
            "CERTIFICATE" | "X509 CERTIFICATE" => {
                let der = CertificateDer::from_pem_slice(normalize_section("CERTIFICATE", body).as_bytes());
                let der = der.ok().filter(|der| der.starts_with(&[DER_SEQUENCE_TAG]));
                let der = der.with_context(|| format!("line {line}: the certificate that begins here is damaged"))?;
                certificates.push(PemCertificate { line, der });
            }
            "TRUSTED CERTIFICATE" => {
                bail!(
                    "line {line}: a '{label}' cannot be read; 'openssl x509 -in FILE -out NEW' converts it to a plain \
                     certificate"
                )
            }
            "PKCS7" => bail!("line {line}: a PKCS #7 bundle cannot be read; {PKCS7_COMMAND} converts it"),
            _ => {}
        }
    }
    if certificates.is_empty() {
        let hint = if text.as_bytes().first() == Some(&DER_SEQUENCE_TAG) && text.contains('\0') {
            "; 'openssl x509 -inform DER -in FILE -out NEW' converts a binary certificate"
        } else {
            ""
        };
        bail!("{subject} contains no PEM certificate{hint}");
    }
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
    let key = parse_sections(text)?.into_iter().find(|section| section.label.ends_with("PRIVATE KEY"));
    let PemSection { line, label, body } = key.with_context(|| format!("{subject} contains no PEM private key"))?;
    // Discard the library's error, because it may quote parts of the key.
    let key = PrivateKeyDer::from_pem_slice(normalize_section(label, body).as_bytes()).ok();
    key.with_context(|| format!("line {line}: the '{label}' that begins here is damaged or of an unknown type"))
}

/// Writes a certificate as PEM.
#[must_use]
pub fn encode_certificate(der: &[u8]) -> String {
    const BYTES_PER_LINE: usize = 48;
    let lines: Vec<_> = der.chunks(BYTES_PER_LINE).map(|line| STANDARD.encode(line)).collect();
    normalize_section("CERTIFICATE", &lines.join("\n"))
}

/// The first byte of every certificate: the tag of an ASN.1 sequence.
const DER_SEQUENCE_TAG: u8 = 0x30;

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
    // Concatenated files can have a byte order mark in the middle.
    Ok(if text.contains(BYTE_ORDER_MARK) { text.replace(BYTE_ORDER_MARK, "") } else { text })
}

/// Names the kind of a binary certificate or key file, and the command that converts it to PEM.
#[must_use]
pub fn describe_binary(bytes: &[u8]) -> Option<&'static str> {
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

/// Splits a text into its sections, which may begin anywhere in a line.
fn parse_sections(text: &str) -> anyhow::Result<Vec<PemSection<'_>>> {
    let mut sections = Vec::new();
    let mut rest = text;
    let mut line = 1;
    while let Some(offset) = rest.find(BEGIN) {
        reject_stray_markers(&rest[..offset], line)?;
        line += count_line_feeds(&rest[..offset]);
        let after_begin = &rest[offset + BEGIN.len()..];
        let is_valid_label = |label: &str| {
            label.len() <= MAX_LABEL_BYTES && label.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b' ')
        };
        let label_and_rest = after_begin.split_once("-----").filter(|(label, _)| is_valid_label(label));
        let (label, after) = label_and_rest.with_context(|| format!("line {line}: '-----BEGIN …-----' is damaged"))?;
        let body = after.split_once(&format!("-----END {label}-----")).filter(|(body, _)| !body.contains(BEGIN));
        let (body, after) =
            body.with_context(|| format!("line {line}: the '{label}' that begins here has no END line"))?;
        sections.push(PemSection { line, label, body });
        line += count_line_feeds(&rest[offset..rest.len() - after.len()]);
        rest = after;
    }
    reject_stray_markers(rest, line)?;
    Ok(sections)
}

/// Rejects text between sections that contains the remains of a certificate with a damaged first or last line.
fn reject_stray_markers(between: &str, line: usize) -> anyhow::Result<()> {
    let stray = ["BEGIN CERTIFICATE", "END CERTIFICATE"].into_iter().find_map(|marker| between.find(marker));
    match stray {
        Some(offset) => {
            bail!("line {}: a certificate has a damaged BEGIN line", line + count_line_feeds(&between[..offset]))
        }
        None => Ok(()),
    }
}

fn count_line_feeds(text: &str) -> usize {
    text.bytes().filter(|byte| *byte == b'\n').count()
}

/// Rebuilds a section in the form that the library accepts, without indentation.
fn normalize_section(label: &str, body: &str) -> String {
    let lines: Vec<_> = body.lines().map(str::trim).collect();
    format!("{BEGIN}{label}-----\n{}\n-----END {label}-----\n", lines.join("\n"))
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
                format!("line {next_line}: the 'CERTIFICATE' that begins here has no END line"),
            ),
            (
                format!("{}\n{second}", truncate(&first)),
                "line 1: the 'CERTIFICATE' that begins here has no END line".to_owned(),
            ),
            (format!("{first}{}", &second[1..]), format!("line {next_line}: a certificate has a damaged BEGIN line")),
            (
                format!("{first}{}", second.replacen("MII", "M I?", 1)),
                format!("line {next_line}: the certificate that begins"),
            ),
            (
                format!("{first}{}", second.replace("CERT", "TRUSTED CERT")),
                format!("line {next_line}: a 'TRUSTED CERTIFICATE'"),
            ),
            (format!("{first}-----BEGIN \u{1}\n"), format!("line {next_line}: '-----BEGIN …-----' is damaged")),
            ("0\0\u{1}".to_owned(), "the file contains no PEM certificate; 'openssl x509 -inform DER".to_owned()),
        ] {
            let error = format!("{:#}", read_all(text.as_bytes()).unwrap_err());
            assert!(error.starts_with(&reason), "{error}");
            assert!(error.len() < 150 && !error.contains('['), "the error must not quote the file: {error}");
        }
    }
}
