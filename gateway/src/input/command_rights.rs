//! Who may give an input commands.
//!
//! The gateway publishes commands without a login. So the user who decides their topics must be allowed to publish
//! there. That also holds for another broker, because a user can change an input without knowing its password.

use super::spec::InputSpec;
use crate::access::Principal;
use crate::base::json::InvalidInput;
use crate::broker::is_reserved;
use crate::core::App;
use crate::core::error::ApiError;
use crate::http::problem::{Problem, ProblemKind};
use crate::mqtt::topics::check_filter;

impl InputSpec {
    /// Checks that the user may run a decoder in this input that publishes to `filters`.
    pub(crate) fn check_commands(&self, app: &App, principal: &Principal, filters: &[String]) -> Result<(), ApiError> {
        self.check_command_topics(filters)?;
        for filter in filters {
            if let Err(reason) = app.broker.check_publish_right(principal, filter) {
                let message = format!("Access is denied. The decoder sends commands, but {reason}");
                return Err(Problem::new(ProblemKind::Forbidden, message).into());
            }
        }
        Ok(())
    }

    /// The part of [`InputSpec::check_commands`] that does not depend on the user.
    pub(crate) fn check_command_topics(&self, filters: &[String]) -> Result<(), InvalidInput> {
        let can_send = self.source.reads_own_broker() || self.source.remote_broker().is_some();
        if !filters.is_empty() && !can_send {
            let kind = self.source.kind().name;
            let reason = format!("has commands, but a {kind} input cannot send any; remove them, or read from MQTT");
            return Err(InvalidInput::new("decoder", reason));
        }
        for filter in filters {
            let invalid =
                |reason| InvalidInput::new("decoder", format!("cannot send commands to '{filter}': {reason}"));
            check_filter(filter).map_err(invalid)?;
            if filter.is_empty() || is_reserved(filter) {
                return Err(invalid("it is not an ordinary topic"));
            }
        }
        Ok(())
    }

    /// Whether the input reads other topics or another broker than `previous`, and so may reach other devices.
    pub(crate) fn reads_elsewhere(&self, previous: &Self) -> bool {
        self.topic != previous.topic
            || self.source.kind().name != previous.source.kind().name
            || self.source.remote_broker() != previous.source.remote_broker()
    }
}
