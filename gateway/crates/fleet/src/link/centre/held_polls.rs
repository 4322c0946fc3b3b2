//! The polls that the centre holds for one site. See `polls.rs`.

use std::collections::HashMap;
use std::time::Duration;

use tokio::time::Instant;
use tokio_util::sync::{CancellationToken, DropGuard};

/// How long the previous instance gets to show that it is alive.
const PROBE_TIME: Duration = Duration::from_secs(2);

#[derive(Default)]
pub(super) struct HeldPolls {
    /// The token of a poll is cancelled when the poll must end, or has ended.
    by_instance: HashMap<u32, CancellationToken>,
    pub(super) probe_end: Option<Instant>,
}

impl HeldPolls {
    /// Ends the polls of the other instances.
    pub(super) fn probe_others(&mut self, instance: u32) {
        self.by_instance.retain(|_, token| !token.is_cancelled());
        for (_, token) in self.by_instance.extract_if(|other, _| *other != instance) {
            token.cancel();
            self.probe_end = Some(Instant::now() + PROBE_TIME);
        }
    }

    /// Also ends an earlier poll of the same instance.
    pub(super) fn hold(&mut self, instance: u32) -> (CancellationToken, DropGuard) {
        self.by_instance.retain(|_, token| !token.is_cancelled());
        let token = CancellationToken::new();
        if let Some(earlier) = self.by_instance.insert(instance, token.clone()) {
            earlier.cancel();
        }
        (token.clone(), token.drop_guard())
    }

    pub(super) fn has_poll(&self, instance: u32) -> bool {
        self.by_instance.get(&instance).is_some_and(|token| !token.is_cancelled())
    }
}
