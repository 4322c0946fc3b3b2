//! Finds who uses the most of a shared limit: the largest tenant, then its largest user, then that user's largest
//! session. Ranking in this order keeps many small sessions or users from hiding behind one larger neighbour.
//!
//! Fixed shares would waste most of each limit at a site whose devices all have the same user.

use std::cmp::Ordering;
use std::collections::{BTreeMap, BinaryHeap};

use tidegate_base::message::Tenant;

use crate::topics::subscriptions::SessionId;

/// What one session uses.
pub(crate) struct SessionUsage<'a> {
    pub(crate) tenant: &'a Tenant,
    pub(crate) user: &'a str,
    pub(crate) session: SessionId,
    pub(crate) amount: usize,
}

/// The usage of one session, or of a group whose members are ranked in turn.
pub(crate) struct UsageRanking {
    /// Sums of disk space can exceed a 32-bit `usize`.
    amount: u64,
    session: Option<SessionId>,
    members: BinaryHeap<Self>,
}

impl UsageRanking {
    pub(crate) fn new<'a>(sessions: impl Iterator<Item = SessionUsage<'a>>) -> Self {
        let mut tenants = BTreeMap::<&Tenant, BTreeMap<&str, Vec<Self>>>::new();
        for SessionUsage { tenant, user, session, amount } in sessions.filter(|usage| usage.amount > 0) {
            let leaf = Self { amount: amount as u64, session: Some(session), members: BinaryHeap::new() };
            tenants.entry(tenant).or_default().entry(user).or_default().push(leaf);
        }
        Self::group(tenants.into_values().map(|users| Self::group(users.into_values().map(Self::group))))
    }

    fn group(members: impl IntoIterator<Item = Self>) -> Self {
        let members: BinaryHeap<Self> = members.into_iter().collect();
        Self { amount: members.iter().map(|member| member.amount).sum(), session: None, members }
    }

    pub(crate) fn total(&self) -> u64 {
        self.amount
    }

    /// The largest session of the largest user of the largest tenant.
    pub(crate) fn largest(&self) -> Option<SessionId> {
        self.session.or_else(|| self.members.peek()?.largest())
    }

    /// Calls `reduce` with the largest session until `excess` has been freed. `reduce` also gets the amount that is
    /// still missing, and returns how much it has freed; after 0, it is not called for that session again. Returns
    /// whether anything was freed.
    pub(crate) fn free(&mut self, excess: usize, mut reduce: impl FnMut(SessionId, usize) -> usize) -> bool {
        let mut freed = 0;
        while freed < excess && self.amount > 0 {
            let missing = excess - freed;
            freed += self.reduce_largest(&mut |session| reduce(session, missing));
        }
        freed > 0
    }

    fn reduce_largest(&mut self, reduce: &mut dyn FnMut(SessionId) -> usize) -> usize {
        if let Some(session) = self.session {
            let freed = reduce(session);
            self.amount = if freed == 0 { 0 } else { self.amount.saturating_sub(freed as u64) };
            return freed;
        }
        let Some(mut largest) = self.members.pop() else { return 0 };
        self.amount -= largest.amount;
        let freed = largest.reduce_largest(reduce);
        self.amount += largest.amount;
        if largest.amount > 0 {
            self.members.push(largest);
        }
        freed
    }
}

impl Ord for UsageRanking {
    /// Of two equal sessions, the older one counts as larger.
    fn cmp(&self, other: &Self) -> Ordering {
        self.amount.cmp(&other.amount).then(other.session.cmp(&self.session))
    }
}

impl PartialOrd for UsageRanking {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for UsageRanking {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other).is_eq()
    }
}

impl Eq for UsageRanking {}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_largest_tenant_and_user_pay_before_the_largest_session() {
        let (plant, shop) = (Tenant::from("plant"), Tenant::from("shop"));
        let sessions = [(&shop, "till", 75), (&plant, "panel", 30), (&plant, "plugs", 25), (&plant, "plugs", 30)];
        let usage = sessions.into_iter().zip(0..).map(|((tenant, user, amount), id)| SessionUsage {
            tenant,
            user,
            session: SessionId(id),
            amount,
        });
        let mut ranking = UsageRanking::new(usage);
        assert_eq!((ranking.total(), ranking.largest()), (160, Some(SessionId(3))));
        let mut payers = Vec::new();
        ranking.free(32, |session, _| {
            payers.push(session.0);
            8
        });
        assert_eq!(payers, [3, 2, 0, 3]);
        assert!(!ranking.free(1, |_, _| 0), "it ends when no session can free anything");
    }
}
