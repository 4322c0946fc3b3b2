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
use tidegate_core::gate::{self, Power, Right};
use tidegate_server::access::{Principal, Role};
use tidegate_server::mqtt::topics::check_filter;

use crate::spec::{ActiveInput, InputSpec};

impl ActiveInput {
    /// What the input and its canary can do.
    pub fn powers(&self, name: &str) -> Vec<Power> {
        let mut powers = self.spec.powers(name, self.decoder.command_topics());
        if let Some(canary) = &self.canary {
            powers.extend(self.spec.powers(name, canary.instance.command_topics()));
        }
        powers
    }

    /// Checks and records the rights of the user who replaces `previous` with this definition.
    pub(crate) fn authorize(
        &mut self,
        app: &App,
        user: &Principal,
        name: &str,
        previous: Option<&Self>,
    ) -> Result<(), ApiError> {
        self.spec.check_command_topics(self.decoder.command_topics())?;
        let before = previous.map(|previous| previous.powers(name)).unwrap_or_default();
        gate::check_change(app, user, &before, &self.powers(name))?;
        let spec = &mut self.spec;
        if spec.discovery.is_some() && !user.allows(Role::TidegateMqttAdmin) {
            let is_unchanged =
                |previous: &&Self| previous.spec.decoder == spec.decoder && !spec.reads_elsewhere(&previous.spec);
            spec.restricted_author = match previous.filter(is_unchanged) {
                Some(previous) => previous.spec.restricted_author.clone(),
                None => Some(user.user.to_string()),
            };
        }
        Ok(())
    }
}

impl InputSpec {
    /// What the input can do with a decoder that sends commands to `command_topics`.
    pub fn powers(&self, name: &str, command_topics: &[String]) -> Vec<Power> {
        let mut powers = Vec::new();
        if self.source.needs_operator() {
            let effect = format!("'{}' of the input '{name}'", self.source.kind().name);
            powers.push(Power::of_role(effect, Role::TidegateOperator));
        }
        for filter in command_topics {
            powers.push(Power {
                effect: format!("the commands of the input '{name}'"),
                right: Right::Publish(filter.clone()),
            });
        }
        powers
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

    /// Checks that this input can run a decoder that publishes to `filters`.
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
