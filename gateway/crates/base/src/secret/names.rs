//! Decides from a name whether its value is a secret.
//!
//! The rules depend on where the name stands. A parameter or header `key` is nearly always a secret, but a plugin's
//! setting `key` usually names a field.

use super::MASK;

/// A name with one of these words is that of a secret, wherever it stands.
const SECRET_WORDS: [&str; 12] = [
    "password",
    "passwd",
    "passphrase",
    "secret",
    "token",
    "credential",
    "apikey",
    "appkey",
    "appskey",
    "nwkskey",
    "accesskey",
    "privatekey",
];
/// What may follow such a word without a separator, as in `tokens` or `secretkey`.
const WORD_ENDINGS: [&str; 14] =
    ["", "s", "b", "base", "code", "data", "hash", "hex", "id", "key", "keys", "string", "text", "value"];
/// Words that also begin harmless names, such as `authorizationLevel`, and so count only at the end.
const SECRET_LAST_WORDS: [&str; 4] = ["authorization", "cookie", "pwd", "psk"];
/// Words that count in parameters and headers.
const REQUEST_WORDS: [&str; 8] = ["auth", "authkey", "key", "pass", "passkey", "pw", "sig", "signature"];
/// In a message of unknown format, a secret may follow one of these. `eyj` starts a JSON Web Token.
const MESSAGE_MARKERS: [&str; 11] =
    ["bearer", "pass", "pwd", "psk", "secret", "token", "key", "auth", "cred", "://", "eyj"];
/// A run of at least this length that mixes letters and digits is treated as a key.
const MIN_KEY_CHARS: usize = 16;
/// A field's name has one number of at most this many digits.
const MAX_NAME_DIGITS: usize = 3;
/// A field's name has a run of at least this many lower-case letters.
const MIN_NAME_LETTERS: usize = 5;

/// Whether a field of any JSON document holds a secret, ignoring case and punctuation.
///
/// Only the end of a word counts, so `dbpassword` is a secret, and `secretariat` is not.
pub fn is_secret_name(name: &str) -> bool {
    // The words are joined, because a separator can split one, as in `api_key`.
    let mut letters = String::new();
    words(name).iter().any(|word| {
        letters.push_str(word);
        let mut stems = WORD_ENDINGS.iter().filter_map(|ending| letters.strip_suffix(*ending));
        stems.any(|stem| SECRET_WORDS.iter().any(|secret| stem.ends_with(*secret)))
    })
}

/// Whether the text of a plugin's setting, or of a field in a message's body, is a secret.
pub fn is_secret_setting(name: &str, value: &str) -> bool {
    let last_word = words(name).pop().unwrap_or_default();
    is_secret_name(name)
        || SECRET_LAST_WORDS.contains(&last_word.as_str())
        || (matches!(last_word.as_str(), "key" | "keys") && may_be_key(value))
}

/// Whether the value of a URL's parameter or of a header is a secret.
pub fn is_secret_parameter(name: &str, value: &str) -> bool {
    is_secret_setting(name, value)
        // InfluxDB calls its password `p`.
        || name == "p"
        || words(name).iter().any(|word| REQUEST_WORDS.contains(&word.as_str()))
        // Azure Functions have their key there, and other services a country.
        || (name == "code" && may_be_key(value))
}

/// The offset from which a device's message may hold a secret. Its format is unknown, so this errs on the safe side.
pub(crate) fn possible_secret_start(text: &str) -> Option<usize> {
    let lowercase = text.to_ascii_lowercase();
    let marker_ends = MESSAGE_MARKERS.iter().filter_map(|marker| Some(lowercase.find(marker)? + marker.len()));
    marker_ends.chain(find_key(text)).min()
}

/// A mask counts too, so that it is recognized when a client sends it back.
fn may_be_key(value: &str) -> bool {
    value == MASK || key_candidates(value).any(|word| !is_field_name(word))
}

/// The offset of the first word that looks like a random key.
fn find_key(text: &str) -> Option<usize> {
    text.find(key_candidates(text).next()?)
}

fn key_candidates(text: &str) -> impl Iterator<Item = &str> {
    let is_key = |word: &&str| {
        word.len() >= MIN_KEY_CHARS && word.contains(|c: char| c.is_ascii_digit()) && word.contains(char::is_alphabetic)
    };
    text.split(|c: char| !c.is_ascii_alphanumeric()).filter(is_key)
}

/// Whether a word reads like `co2Concentration` or `temperatureSensor01`, which a random key rarely does.
fn is_field_name(word: &str) -> bool {
    let number = word.trim_matches(char::is_alphabetic);
    let mut lowercase_runs = word.split(|c: char| !c.is_ascii_lowercase());
    number.len() <= MAX_NAME_DIGITS && lowercase_runs.any(|run| run.len() >= MIN_NAME_LETTERS)
}

/// Splits `X-Api-Key`, `apiKey` or `APIKey` into words in lower case.
fn words(name: &str) -> Vec<String> {
    let mut spaced = String::new();
    let mut previous = ' ';
    let mut chars = name.chars().peekable();
    while let Some(char) = chars.next() {
        let ends_acronym = previous.is_uppercase() && chars.peek().is_some_and(|next| next.is_lowercase());
        if char.is_uppercase() && (previous.is_lowercase() || ends_acronym) {
            spaced.push(' ');
        }
        // Scripts without case have no spaces either, so their letters separate words.
        spaced.push(if char.is_lowercase() || char.is_uppercase() { char.to_ascii_lowercase() } else { ' ' });
        previous = char;
    }
    spaced.split_whitespace().map(str::to_owned).collect()
}
