//! Shared access signature (SAS) tokens, the expiring passwords of Azure IoT Hub.

use std::time::Duration;

use aws_lc_rs::hmac;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use percent_encoding::utf8_percent_encode;

use crate::http::uri::URL_ESCAPES;

/// How long before its expiry a token is replaced. This covers the messages in flight, and a clock that is behind.
const RENEWAL_MARGIN: Duration = Duration::from_secs(300);

/// Creates the tokens of one device.
#[derive(Clone, PartialEq, Eq, Hash)]
pub struct SasSigner {
    /// The decoded device key.
    pub(crate) key: Vec<u8>,
    pub(crate) lifetime: Duration,
}

impl SasSigner {
    /// Creates a token for `device` at the hub `host`. `now` is the time since the Unix epoch.
    pub(crate) fn token(&self, host: &str, device: &str, now: Duration) -> String {
        let resource = utf8_percent_encode(&format!("{host}/devices/{device}"), URL_ESCAPES).to_string();
        let expiry = (now + self.lifetime).as_millis().div_ceil(1000);
        let key = hmac::Key::new(hmac::HMAC_SHA256, &self.key);
        let signature = STANDARD.encode(hmac::sign(&key, format!("{resource}\n{expiry}").as_bytes()));
        format!("SharedAccessSignature sr={resource}&sig={}&se={expiry}", utf8_percent_encode(&signature, URL_ESCAPES))
    }

    /// How long a connection is used before it is replaced by one with a new token.
    pub fn renewal_interval(&self) -> Duration {
        self.lifetime - RENEWAL_MARGIN.min(self.lifetime / 2)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    // The expected token was computed with Python's hmac and urllib modules.
    #[test]
    fn token_matches_an_independent_computation() {
        let signer = SasSigner { key: b"device key".to_vec(), lifetime: Duration::from_secs(3600) };
        assert_eq!(
            signer.token("hub.example", "box:1", Duration::from_millis(1_699_999_999_001)),
            "SharedAccessSignature sr=hub.example%2Fdevices%2Fbox%3A1&\
             sig=zz%2FwiQ%2F7rGtJWTF0sHjFlS1R2BPBVvUY6gM2ByXsQbo%3D&se=1700003600"
        );
        assert_eq!(signer.renewal_interval().as_secs(), 3300);
        assert_eq!(SasSigner { lifetime: Duration::from_secs(60), ..signer }.renewal_interval().as_secs(), 30);
    }
}
