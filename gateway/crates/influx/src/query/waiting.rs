//! Limits the queries that wait for a thread. Each is charged to its user and tenant, by the memory that it holds.

use std::sync::Arc;

use parking_lot::Mutex;
use tidegate_server::access::Principal;
use tidegate_server::http::problem::Problem;

/// What a short query counts as, because it also holds its connection's buffers.
const MIN_QUERY_BYTES: usize = 16 << 10;
const MAX_USER_BYTES: usize = 2 << 20;
const MAX_TENANT_BYTES: usize = 4 << 20;
const MAX_TOTAL_BYTES: usize = 12 << 20;
/// A tenant can use this much even if other tenants have reached [`MAX_TOTAL_BYTES`].
const RESERVED_TENANT_BYTES: usize = 256 << 10;

#[derive(Default)]
pub(super) struct WaitingQueries(Mutex<Vec<Arc<WaitingQuery>>>);

struct WaitingQuery {
    user: Principal,
    bytes: usize,
}

/// Counts as a waiting query until it is dropped.
pub(super) struct WaitingPermit<'a> {
    queries: &'a WaitingQueries,
    query: Arc<WaitingQuery>,
}

impl WaitingQueries {
    /// Adds a query whose parameters have `bytes`, or fails with the limit that is reached.
    pub(super) fn add(&self, user: &Principal, bytes: usize) -> Result<WaitingPermit<'_>, Problem> {
        let bytes = bytes.max(MIN_QUERY_BYTES);
        let mut waiting = self.0.lock();
        let bytes_with = |is_counted: &dyn Fn(&Principal) -> bool| {
            bytes + waiting.iter().filter(|query| is_counted(&query.user)).map(|query| query.bytes).sum::<usize>()
        };
        let tenant_bytes = bytes_with(&|other| other.tenant == user.tenant);
        let owner = if bytes_with(&|other| other.tenant == user.tenant && other.user == user.user) > MAX_USER_BYTES {
            "user"
        } else if tenant_bytes > MAX_TENANT_BYTES {
            "tenant"
        } else if tenant_bytes > RESERVED_TENANT_BYTES && bytes_with(&|_| true) > MAX_TOTAL_BYTES {
            "gateway"
        } else {
            let query = Arc::new(WaitingQuery { user: user.clone(), bytes });
            waiting.push(query.clone());
            return Ok(WaitingPermit { queries: self, query });
        };
        Err(Problem::unavailable(format!("too many InfluxQL queries of this {owner} are waiting; try again later")))
    }
}

impl Drop for WaitingPermit<'_> {
    fn drop(&mut self) {
        self.queries.0.lock().retain(|other| !Arc::ptr_eq(other, &self.query));
    }
}

#[cfg(test)]
mod tests {
    use tidegate_server::http::caller::Caller;

    use super::*;

    #[test]
    fn a_full_queue_leaves_capacity_for_other_users_and_tenants() {
        let queries = WaitingQueries::default();
        let mut permits = Vec::new();
        for (tenant, name, bytes, expected_count, owner) in [
            ("a", "ann", 10, 128, "user"),
            ("a", "bob", 256 << 10, 8, "user"),
            ("a", "cy", 10, 0, "tenant"),
            ("b", "ann", 1 << 20, 2, "user"),
            ("b", "bob", 1 << 20, 2, "user"),
            ("c", "ann", 1 << 20, 2, "user"),
            ("c", "bob", 1 << 20, 2, "user"),
            ("d", "ann", 10, 16, "gateway"),
        ] {
            let user = Principal { user: name.into(), ..Caller::internal(&tenant.into(), "").principal };
            let count_before = permits.len();
            let refusal = loop {
                match queries.add(&user, bytes) {
                    Ok(permit) => permits.push(permit),
                    Err(problem) => break problem.message,
                }
            };
            assert_eq!(permits.len() - count_before, expected_count, "{tenant}/{name}");
            assert!(refusal.contains(&format!("of this {owner} ")), "{refusal}");
        }
        drop(permits);
        assert!(queries.0.lock().is_empty());
    }
}
