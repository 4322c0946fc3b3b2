//! Limits the number of open live streams.

use std::sync::{Arc, Weak};

use parking_lot::Mutex;

use crate::access::Principal;
use crate::http::problem::{Problem, ProblemKind};

const MAX_PER_USER: usize = 8;
const MAX_PER_TENANT: usize = 32;

/// The users of the open streams, once for each stream.
#[derive(Default)]
pub(crate) struct LiveStreams(Mutex<Vec<Weak<Principal>>>);

/// Counts as an open stream until it is dropped.
pub(super) struct StreamPermit {
    _user: Arc<Principal>,
}

impl LiveStreams {
    pub(super) fn acquire(&self, user: &Principal) -> Result<StreamPermit, Problem> {
        let mut open = self.0.lock();
        open.retain(|stream| stream.strong_count() > 0);
        let in_tenant = || open.iter().filter_map(Weak::upgrade).filter(|other| other.tenant == user.tenant);
        let (owner, limit) = if in_tenant().filter(|other| other.user == user.user).count() >= MAX_PER_USER {
            ("user", MAX_PER_USER)
        } else if in_tenant().count() >= MAX_PER_TENANT {
            ("tenant", MAX_PER_TENANT)
        } else {
            let user = Arc::new(user.clone());
            open.push(Arc::downgrade(&user));
            return Ok(StreamPermit { _user: user });
        };
        let message = format!("A {owner} may have at most {limit} live streams. Close one, such as a console tab.");
        Err(Problem::new(ProblemKind::TooManyRequests, message))
    }
}
