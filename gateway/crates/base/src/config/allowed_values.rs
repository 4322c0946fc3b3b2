//! The values that a key can accept. Each source is validated before merging, so that an error can name the source.

use std::fmt;
use std::ops::RangeInclusive;

use ::config::{Value, ValueKind};
use jiff::civil::Time;
use rustls::pki_types::ServerName;
use tracing_subscriber::filter::Targets;

use super::listen_addr::ListenAddr;
use crate::net::outgoing_connections::Networks;

/// The values that a key accepts.
#[derive(Debug)]
pub enum ValueRule {
    /// A whole number. The upper bound of a size is the point where it stops limiting anything on a gateway with a few
    /// gigabytes of memory.
    Number(RangeInclusive<u64>),
    /// An IP address and a port, or `off`.
    Address,
    /// `true` or `false`.
    Flag,
    /// An absolute `http` or `https` URL.
    Url,
    /// Origins of web pages, separated by commas.
    Origins,
    /// Networks and addresses, separated by commas.
    Networks,
    /// DNS names and IP addresses, separated by commas.
    Hosts,
    /// Items of a syntax that a feature defines, separated by commas.
    List(ListRule),
    /// Names or paths, separated by commas.
    Items,
    /// Text that is not empty.
    Text,
    /// Like `Text`, but errors do not quote it.
    Secret,
    /// A path.
    Path,
    /// Hours and minutes.
    TimeOfDay,
    /// The name of a tenant.
    Tenant,
    /// The name of a user, optionally after a tenant and a slash.
    User,
    /// A log filter.
    Filter,
    /// One of these words.
    Choice(&'static [&'static str]),
}

/// The syntax of the items in a [`ValueRule::List`].
#[derive(Debug)]
pub struct ListRule {
    /// Describes the accepted values, worded to follow "must be".
    pub expected: &'static str,
    /// Whether one item is valid.
    pub accepts: fn(&str) -> bool,
    /// Describes a rejected text, worded to follow "not". It may leave out `quoted`, if that could have a password.
    pub describe_rejected: fn(text: &str, quoted: String) -> String,
}

/// Where a value comes from. Values from the environment are always strings.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum ConfigSource {
    File,
    Environment,
}

/// Bytes in a kibibyte.
pub const KIB: u64 = 1_024;
/// Bytes in a mebibyte.
pub const MIB: u64 = 1_024 * KIB;
/// Bytes in a gibibyte.
pub const GIB: u64 = 1_024 * MIB;
/// Budgets are counted in a `usize`, which must also hold the message that exceeds one.
pub const MAX_BUDGET_BYTES: u64 = if cfg!(target_pointer_width = "64") { 16 * GIB } else { 4_000 * MIB };

impl ValueRule {
    /// Whether the value is a list: a comma-separated string or, in a file, an array.
    pub(super) fn is_list(&self) -> bool {
        matches!(self, Self::Origins | Self::Networks | Self::Hosts | Self::List(_) | Self::Items | Self::Filter)
    }

    /// Whether `value` has the right type and is in range.
    pub(super) fn accepts(&self, value: &Value, source: ConfigSource) -> bool {
        match (self, &value.kind) {
            (Self::Number(range), ValueKind::I64(number)) => {
                u64::try_from(*number).is_ok_and(|number| range.contains(&number))
            }
            (Self::Number(range), ValueKind::String(text)) if source == ConfigSource::Environment => {
                text.parse().is_ok_and(|number| range.contains(&number))
            }
            (Self::Address, ValueKind::String(text)) => text.parse::<ListenAddr>().is_ok(),
            (Self::Flag, ValueKind::Boolean(_)) => true,
            (Self::Flag, ValueKind::String(text)) if source == ConfigSource::Environment => {
                matches!(text.as_str(), "true" | "false")
            }
            // Without a filter, nothing at all would be logged.
            (Self::Filter, ValueKind::Array(items)) if items.is_empty() => false,
            (_, ValueKind::Array(items)) if self.is_list() => {
                items.iter().all(|item| matches!(item.kind, ValueKind::String(_)) && self.accepts(item, source))
            }
            (Self::Url, ValueKind::String(text)) => is_url(text),
            (Self::Origins, ValueKind::String(text)) => text.split(',').all(|origin| is_origin(origin.trim())),
            (Self::Networks, ValueKind::String(text)) => Networks::parse(text).is_some(),
            (Self::Hosts, ValueKind::String(text)) => {
                text.split(',').all(|host| ServerName::try_from(host.trim()).is_ok())
            }
            (Self::List(rule), ValueKind::String(text)) => text.split(',').all(|item| (rule.accepts)(item.trim())),
            (Self::Path | Self::Items | Self::Text | Self::Secret, ValueKind::String(text)) => {
                !text.is_empty() && !text.contains('\0')
            }
            (Self::TimeOfDay, ValueKind::String(text)) => parse_time_of_day(text).is_some(),
            (Self::Tenant, ValueKind::String(text)) => is_tenant(text),
            (Self::User, ValueKind::String(text)) => is_user(text),
            (Self::Filter, ValueKind::String(text)) => !text.is_empty() && text.parse::<Targets>().is_ok(),
            (Self::Choice(words), ValueKind::String(text)) => words.contains(&text.as_str()),
            _ => false,
        }
    }
}

impl fmt::Display for ValueRule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Number(range) => write!(f, "a whole number from {} to {}", range.start(), range.end()),
            Self::Address => f.write_str("an IP address and a port, as in 127.0.0.1:8080, or off"),
            Self::Flag => f.write_str("true or false"),
            Self::Url => {
                f.write_str("an http or https URL without query and fragment, as in https://gateway.example:8443/edge1")
            }
            Self::Origins => f.write_str(
                "http or https origins, in a list or separated by commas, as in \
                 https://a.example,https://b.example:8443",
            ),
            Self::Networks => f.write_str(
                "networks or IP addresses, in a list or separated by commas, as in 10.0.0.0/8,fd00::/8,192.168.1.7",
            ),
            Self::Hosts => f.write_str(
                "ASCII host names or IP addresses without port or wildcard, in a list or separated by commas, as in \
                 gateway.example,10.0.0.7",
            ),
            Self::Items => f.write_str("names or paths, in a list or separated by commas"),
            Self::List(rule) => f.write_str(rule.expected),
            Self::Text | Self::Secret => f.write_str("non-empty text, which needs quotes in a file"),
            Self::Path => f.write_str("a path"),
            Self::TimeOfDay => f.write_str("hours and minutes in quotes, as in \"03:30\""),
            Self::Tenant => f.write_str("the name of a tenant: lower-case letters and digits"),
            Self::User => f.write_str("a user name as USER or TENANT/USER, as in devices or plant1/devices"),
            Self::Filter => f.write_str("a log filter, as in info or warn,tidegate=debug"),
            Self::Choice(words) => f.write_str(&words.join(" or ")),
        }
    }
}

fn is_tenant(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_lowercase() || byte.is_ascii_digit())
}

/// Whether `text` has the form `USER` or `TENANT/USER`. The user need not exist yet.
fn is_user(text: &str) -> bool {
    let name = match text.split_once('/') {
        Some((tenant, name)) if is_tenant(tenant) => name,
        _ => text,
    };
    !name.is_empty() && !name.contains(|c: char| matches!(c, '/' | ':') || c.is_control())
}

/// Whether `text` is a scheme, a host, and optionally a port and a path. Links are built by appending an absolute path
/// to it.
fn is_url(text: &str) -> bool {
    let rest = text.strip_prefix("https://").or_else(|| text.strip_prefix("http://"));
    rest.is_some_and(|rest| {
        !rest.is_empty()
            && !rest.starts_with('/')
            && rest.bytes().all(|byte| byte.is_ascii_graphic() && !b"?#@,\"<>\\".contains(&byte))
    })
}

/// Whether `text` is an origin as browsers send it: a URL without a path or a trailing slash.
fn is_origin(text: &str) -> bool {
    is_url(text) && text.bytes().filter(|byte| *byte == b'/').count() == 2
}

pub(super) fn parse_time_of_day(text: &str) -> Option<Time> {
    Time::strptime("%H:%M", text).ok()
}
