//! Notices, which tell the user about things that are not faults, and the other services of the gateway.

use std::cell::RefCell;
use std::fmt::Debug;

use crate::discrete::NamedValues;

/// The gateway keeps 16 notices of a message. The rest is reserved for those about its time and its device.
const MAX_VALUE_NOTICES: usize = 10;

/// What the gateway offers to a decoder. Most calls leave the sandbox, so use few.
pub trait Host: Debug {
    /// Reports a notice about the current message.
    fn report(&self, subject: &str, text: &str);
    /// Confirms that the setting of an [`Expectation`] matches the current message.
    fn confirm(&self, subject: &str);
    /// Returns the user that published the current message.
    fn user(&self) -> Option<String>;
    /// Reports on/off, text and unavailable values of the current message.
    fn report_values(&self, device: &str, id_type: Option<&str>, time: Option<i64>, values: NamedValues);
    /// Names the hub that the current message comes from. Only the hub's own status says whether it is online.
    fn report_hub(&self, name: &str, is_online: Option<bool>);
    /// Returns the seconds that the site's zone is ahead of UTC at `time`.
    fn site_offset(&self, time: i64) -> i32;
    /// Returns the state of the message's source, which the gateway stores with the results.
    fn state(&self) -> &RefCell<Vec<u8>>;
}

/// A setting that should match some message.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Expectation {
    /// Identifies the setting.
    pub subject: String,
    /// The notice to show until a message matches.
    pub text: String,
}

/// Reports the notices of one message, each subject once.
#[derive(Debug)]
pub struct Notices<'a> {
    host: &'a dyn Host,
    subjects: Vec<String>,
}

impl<'a> Notices<'a> {
    /// Starts a message.
    #[must_use]
    pub fn new(host: &'a dyn Host) -> Self {
        Self { host, subjects: Vec::new() }
    }

    /// Reports a notice, unless the message already has one with this subject.
    pub fn report(&mut self, subject: &str, text: &dyn Fn() -> String) {
        if !self.subjects.iter().any(|known| known == subject) {
            self.host.report(subject, &text());
            self.subjects.push(subject.to_owned());
        }
    }

    /// Reports that the value `name` is left out. `reason` follows the name in a sentence.
    pub fn left_out(&mut self, kind: &str, name: &str, reason: &dyn Fn() -> String) {
        if self.subjects.len() < MAX_VALUE_NOTICES {
            // Devices, charts and rules still have a value that is on/off or text.
            let scope = if kind == "number" { ": " } else { " of measurements and outputs: " };
            self.report(&[kind, ":", name].concat(), &|| ["`", name, "` is left out", scope, &reason()].concat());
        }
    }

    /// Reports that the value `name` is stored without its unit. `problem` follows "the unit" in a sentence.
    pub fn lost_unit(&mut self, name: &str, problem: &str) {
        if self.subjects.len() < MAX_VALUE_NOTICES {
            self.report(&["unit:", name].concat(), &|| {
                format!("`{name}` is stored without its unit, because the unit {problem}; give it a unit in `units`")
            });
        }
    }

    /// Replaces the notice of an [`Expectation`] with one that names what the user probably meant.
    pub fn near_miss(&mut self, subject: &str, setting: &str, written: &str, found: &str) {
        self.host.confirm(subject);
        self.report(subject, &|| {
            format!("`{written}` in the setting `{setting}` matches nothing, but the payload has `{found}`; write that")
        });
    }
}
