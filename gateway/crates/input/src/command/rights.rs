//! Who may give an input commands, or access to equipment.
//!
//! The gateway publishes commands without a login. So the user who decides their topics must be allowed to publish
//! there. That also holds for another broker, because a user can change an input without knowing its password.
//! With discovery the topics are known only later, so that user is stored, and checked for each command.
//!
//! The gateway cannot tell a driver's reads from its writes. So an operator grants the address, the driver's version
//! and its settings together, by saving the input, and nobody else can change any of them.

use tidegate_base::json::InvalidInput;
use tidegate_base::message::Tenant;
use tidegate_broker::is_reserved;
use tidegate_core::App;
use tidegate_core::error::ApiError;
use tidegate_server::access::{Principal, Role};
use tidegate_server::http::problem::{Problem, ProblemKind};
use tidegate_server::mqtt::topics::check_filter;

use crate::spec::{ActiveInput, InputSpec};

impl ActiveInput {
    /// Checks and records the rights of the user who replaces `previous` with this definition.
    pub(crate) fn authorize_commands(
        &mut self,
        app: &App,
        principal: &Principal,
        previous: Option<&InputSpec>,
    ) -> Result<(), ApiError> {
        let spec = &mut self.spec;
        let unchanged = previous.filter(|previous| previous.decoder == spec.decoder && !spec.reads_elsewhere(previous));
        if unchanged.is_none() {
            spec.check_commands(app, principal, self.decoder.command_topics())?;
        }
        if spec.discovery.is_some() && !principal.allows(Role::TidegateMqttAdmin) {
            spec.restricted_author = match unchanged {
                Some(previous) => previous.restricted_author.clone(),
                None => Some(principal.user.to_string()),
            };
        }
        Ok(())
    }
}

impl InputSpec {
    /// Checks that the user may store an input with this source.
    pub fn check_operator_role(&self, principal: &Principal) -> Result<(), ApiError> {
        if !self.source.needs_operator() || principal.allows(Role::TidegateOperator) {
            return Ok(());
        }
        let message = format!(
            "Access is denied. Creating or changing an input with '{}' needs the role {}.",
            self.source.kind().name,
            Role::TidegateOperator
        );
        Err(Problem::new(ProblemKind::Forbidden, message).into())
    }

    /// Checks that the input's author may publish to a topic that a device has announced.
    pub fn check_announced_topic(&self, app: &App, tenant: &Tenant, topic: &str) -> Result<(), String> {
        let Some(author) = &self.restricted_author else { return Ok(()) };
        let checked = match app.auth.principal(tenant, author) {
            Some(principal) => app.broker.check_publish_right(&principal, topic),
            None => Err("the user was deleted; save the input as an administrator".to_owned()),
        };
        checked.map_err(|reason| format!("the input sends commands with the rights of '{author}', and {reason}"))
    }

    /// Checks that the user may run a decoder in this input that publishes to `filters`.
    pub fn check_commands(&self, app: &App, principal: &Principal, filters: &[String]) -> Result<(), ApiError> {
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
    pub fn check_command_topics(&self, filters: &[String]) -> Result<(), InvalidInput> {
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
    pub fn reads_elsewhere(&self, previous: &Self) -> bool {
        self.topic != previous.topic
            || self.source.kind().name != previous.source.kind().name
            || self.source.remote_broker() != previous.source.remote_broker()
    }
}
