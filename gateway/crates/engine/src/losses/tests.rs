//! Tests of the record's counts, limits and saving.

use tidegate_store::Transaction;

use super::*;

fn loss(subject: LossSubject, count: u64, period: RangeInclusive<i64>) -> Loss {
    Loss { tenant: "t".into(), subject, reason: LossReason::Evicted, count, period }
}

fn bridge(count: u64, period: RangeInclusive<i64>) -> Loss {
    loss(LossSubject::Bridge { name: "b".into() }, count, period)
}

fn listed(losses: &Losses) -> Vec<Loss> {
    losses.list(None).into_iter().map(|(_, loss)| loss).collect()
}

/// Returns the number of rows that a successful commit writes now.
fn commit(losses: &Losses, staged: Vec<Loss>) -> usize {
    let mut transaction = Transaction::default();
    losses.finish(losses.prepare(staged, &mut transaction));
    transaction.statements.len()
}

#[test]
fn acknowledgement_covers_only_what_was_listed() {
    let losses = Losses::default();
    losses.record(bridge(3, 10..=20));
    let (seen, seen_loss) = losses.list(None).remove(0);
    assert_eq!(LossId::parse(&seen.to_string()), Some(seen));
    losses.record(bridge(2, 30..=40));
    assert_eq!(listed(&losses), [bridge(5, 10..=40)]);
    assert_eq!([0, 1].map(|_| losses.acknowledge(&seen_loss, seen)), [3, 0]);
    assert_eq!(listed(&losses), [bridge(2, 20..=40)]);

    losses.forget_tenant(&"t".into());
    losses.record(bridge(1, 50..=50));
    assert_eq!(losses.acknowledge(&seen_loss, seen), 0, "the id is that of an earlier entry");
    assert_eq!(listed(&losses), [bridge(1, 50..=50)]);
}

#[test]
fn sessions_beyond_the_limit_are_counted_together_and_leave_space_for_others() {
    let losses = Losses::default();
    for client in 0..MAX_ENTRIES_FOR_SESSIONS + 50 {
        losses.record(loss(LossSubject::Session { client: client.to_string().into(), user: "u".into() }, 2, 1..=1));
    }
    losses.record(bridge(1, 1..=1));
    let listed = listed(&losses);
    assert_eq!(listed.len(), MAX_ENTRIES_FOR_SESSIONS + 2);
    assert!(listed.contains(&loss(LossSubject::Others, 100, 1..=1)) && listed.contains(&bridge(1, 1..=1)));
}

#[test]
fn staged_loss_counts_only_if_its_commit_succeeds() {
    let losses = Losses::default();
    let failing = losses.prepare(vec![bridge(3, 1..=2)], &mut Transaction::default());
    assert_eq!(listed(&losses), []);
    losses.roll_back(failing);
    assert!(losses.record.lock().tenants.is_empty());
    assert_eq!(commit(&losses, vec![bridge(3, 1..=2), bridge(1, 3..=3)]), 1);
    assert_eq!((listed(&losses), losses.save_due()), (vec![bridge(4, 1..=3)], None));
}

#[tokio::test(start_paused = true)]
async fn steady_loss_is_saved_once_per_interval() {
    let losses = Losses::default();
    let mut rows = Vec::new();
    for _ in 0..12 {
        losses.record(bridge(1, 1..=1));
        tokio::time::advance(SAVE_DELAY).await;
        rows.push(commit(&losses, Vec::new()));
    }
    assert_eq!(rows, [1, 0, 0, 0, 0, 0, 0, 0, 0, 0, 1, 0]);
    assert!(losses.expedite_save());
    losses.roll_back(losses.prepare(Vec::new(), &mut Transaction::default()));
    tokio::time::advance(SAVE_INTERVAL).await;
    assert_eq!(commit(&losses, Vec::new()), 1, "a failed save is repeated");
}
