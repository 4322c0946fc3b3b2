//! Limits the number of streamed responses of one kind.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::{Instant, timeout_at};

use crate::access::Principal;
use crate::http::problem::{Problem, ProblemKind};

/// How many streams may be open at once.
pub struct StreamLimits {
    /// For one user.
    pub per_user: usize,
    /// For all users of a tenant.
    pub per_tenant: usize,
    /// For all tenants. The last stream is kept for a tenant that has none.
    pub total: usize,
    /// What the error calls the streams.
    pub name: &'static str,
    /// The sentence that ends the error.
    pub advice: &'static str,
}

/// The open streams of one kind.
#[derive(Default)]
pub struct OpenStreams {
    /// Once for each stream.
    users: Mutex<Vec<Arc<Principal>>>,
    closed: Notify,
}

/// Counts as an open stream until it is dropped.
pub struct StreamPermit {
    streams: Arc<OpenStreams>,
    user: Arc<Principal>,
}

impl OpenStreams {
    /// Opens a stream, or fails with the limit that is reached.
    pub fn acquire(self: &Arc<Self>, user: &Principal, limits: &StreamLimits) -> Result<StreamPermit, Problem> {
        let mut open = self.users.lock();
        let in_tenant = || open.iter().filter(|other| other.tenant == user.tenant);
        let mut condition = "";
        let (owner, limit) = if in_tenant().filter(|other| other.user == user.user).count() >= limits.per_user {
            ("user", limits.per_user)
        } else if in_tenant().count() >= limits.per_tenant {
            ("tenant", limits.per_tenant)
        } else if open.len() >= limits.total {
            ("gateway", limits.total)
        } else if open.len() + 1 == limits.total && in_tenant().next().is_some() {
            condition = " while other tenants use the rest";
            ("tenant", in_tenant().count())
        } else {
            let user = Arc::new(user.clone());
            open.push(user.clone());
            return Ok(StreamPermit { streams: self.clone(), user });
        };
        let message = format!("A {owner} may have at most {limit} {}{condition}. {}", limits.name, limits.advice);
        Err(Problem::new(ProblemKind::TooManyRequests, message))
    }

    /// Like [`OpenStreams::acquire`], but waits for other streams to close.
    pub async fn acquire_within(
        self: &Arc<Self>,
        user: &Principal,
        limits: &StreamLimits,
        timeout: Duration,
    ) -> Result<StreamPermit, Problem> {
        let deadline = Instant::now() + timeout;
        loop {
            let closed = self.closed.notified();
            let result = self.acquire(user, limits);
            if result.is_ok() || timeout_at(deadline, closed).await.is_err() {
                return result;
            }
        }
    }
}

impl Drop for StreamPermit {
    fn drop(&mut self) {
        self.streams.users.lock().retain(|other| !Arc::ptr_eq(other, &self.user));
        self.streams.closed.notify_waiters();
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use futures_util::FutureExt as _;
    use tidegate_base::message::Tenant;

    use super::*;
    use crate::http::caller::Caller;

    #[tokio::test]
    async fn tenants_share_the_total_and_a_waiter_gets_the_next_permit() {
        let limits = StreamLimits { per_user: 2, per_tenant: 2, total: 1, name: "stream", advice: "Wait." };
        let [north, south] = ["north", "south"].map(|name| Caller::internal(&Tenant::from(name), "").principal);
        let streams = Arc::new(OpenStreams::default());
        let permit = streams.acquire(&north, &limits).unwrap();
        assert_eq!(
            streams.acquire(&south, &limits).err().unwrap().message,
            "A gateway may have at most 1 stream. Wait."
        );

        let mut waiter = Box::pin(streams.acquire_within(&south, &limits, Duration::from_secs(60)));
        assert!(waiter.as_mut().now_or_never().is_none());
        drop(permit);
        assert!(waiter.await.is_ok());
    }

    #[test]
    fn two_tenants_cannot_take_all_streams() {
        let limits = StreamLimits { per_user: 3, per_tenant: 3, total: 5, name: "streams", advice: "Wait." };
        let streams = Arc::new(OpenStreams::default());
        let acquire = |tenant: &str| streams.acquire(&Caller::internal(&Tenant::from(tenant), "").principal, &limits);
        let _permits = ["north", "north", "south", "south"].map(|tenant| acquire(tenant).unwrap());
        assert_eq!(
            acquire("south").err().unwrap().message,
            "A tenant may have at most 2 streams while other tenants use the rest. Wait."
        );
        assert!(acquire("edge").is_ok());
    }
}
