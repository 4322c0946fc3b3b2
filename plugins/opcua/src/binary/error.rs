//! Why an exchange with the server has failed.

use std::fmt;

use super::status::Status;

pub(crate) type Result<T> = std::result::Result<T, Error>;

#[derive(Debug)]
pub(crate) enum Error {
    /// The server has refused a request, which the text names, such as "the login".
    Refused(&'static str, Status),
    /// The server has broken the protocol. The text completes "a received message ...".
    Invalid(&'static str),
    /// With a complete explanation.
    Failed(String),
}

impl From<String> for Error {
    fn from(text: String) -> Self {
        Self::Failed(text)
    }
}

impl From<&str> for Error {
    fn from(text: &str) -> Self {
        Self::Failed(text.to_owned())
    }
}

impl fmt::Display for Error {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Refused(request, status) => write!(out, "the server refused {request} with {}", status.explain()),
            Self::Invalid(fault) => write!(out, "a received message {fault}; check the server and the network"),
            Self::Failed(text) => out.write_str(text),
        }
    }
}
