//! What ends the wait of a deferred change. The deadlines are an hour away, so no test passes by reaching one.
#![allow(clippy::unwrap_used, reason = "tests")]

use tidegate_store::ObjectRow;

use super::tests::{TestWriter, change_with, insert_user, key, message};
use super::*;
use crate::backlog::Demand;

type Outcome = oneshot::Receiver<Result<(), WriteError>>;

async fn defer(fixture: &TestWriter, change: Change) -> Outcome {
    let (reply, outcome) = oneshot::channel();
    let defer_until = Some(Instant::now() + Duration::from_secs(3_600));
    fixture.writer.submit(vec![(Change { defer_until, ..change }, reply)], None).await;
    outcome
}

async fn expect_deferred(fixture: &TestWriter, change: Change) -> Outcome {
    let mut outcome = defer(fixture, change).await;
    assert!(timeout(Duration::from_millis(100), &mut outcome).await.is_err(), "committed at once");
    outcome
}

async fn expect_committed(outcome: Outcome) {
    assert_eq!(timeout(Duration::from_secs(30), outcome).await, Ok(Ok(Ok(()))));
}

#[tokio::test]
async fn deferred_change_is_committed_by_a_later_change_and_at_the_stop() {
    let dir = tempfile::tempdir().unwrap();
    let fixture = TestWriter::open(dir.path()).await;
    for (name, later) in [("a", insert_user("awaited")), ("b", Change::expediting()), ("c", Change::default())] {
        let outcome = expect_deferred(&fixture, insert_user(name)).await;
        fixture.writer.submit(vec![(later, oneshot::channel().0)], None).await;
        expect_committed(outcome).await;
    }
    let outcome = expect_deferred(&fixture, insert_user("last")).await;
    fixture.close().await;
    expect_committed(outcome).await;
}

#[tokio::test]
async fn message_is_deferred_unless_a_consumer_needs_it_promptly() {
    let dir = tempfile::tempdir().unwrap();
    let fixture = TestWriter::open(dir.path()).await;
    let topic = key("a");
    let change = || change_with(vec![message(&topic, 10)]);
    let connection = fixture.attach(&topic, "c").await.unwrap();
    expect_committed(defer(&fixture, change()).await).await;

    connection.set_demand(Demand::Relaxed);
    let watcher = fixture.topics.watchers().watch(topic.clone());
    expect_deferred(&fixture, change()).await;
    drop((connection, watcher));

    let outcome = expect_deferred(&fixture, change()).await;
    let connection = fixture.attach(&topic, "c").await.unwrap();
    expect_committed(outcome).await;
    let ids = connection.claim(10, usize::MAX);
    assert_eq!(ids.len(), 3);

    // Acknowledgements keep their own deadline while a change is deferred.
    let outcome = expect_deferred(&fixture, insert_user("a")).await;
    fixture.writer.acknowledge(connection.topic().clone(), "c".into(), ids).await;
    expect_committed(outcome).await;
    assert_eq!(fixture.count("SELECT count(*) FROM msg").await, 0);
    fixture.close().await;
}

#[tokio::test]
async fn only_readers_of_deferred_messages_learn_of_their_wait() {
    let dir = tempfile::tempdir().unwrap();
    let fixture = TestWriter::open(dir.path()).await;
    let reader = fixture.attach(&key("a"), "c").await.unwrap();
    let other_reader = fixture.attach(&key("b"), "c").await.unwrap();
    reader.set_demand(Demand::Relaxed);
    let outcome = defer(&fixture, change_with(vec![message(&key("a"), 10)])).await;
    fixture.writer.commit(change_with(vec![message(&key("b"), 10)])).await.unwrap();
    expect_committed(outcome).await;
    assert!(reader.take_deferred_since().is_some());
    assert_eq!(reader.take_deferred_since(), None);
    assert_eq!(other_reader.take_deferred_since(), None);
    fixture.close().await;
}

#[tokio::test]
async fn cursor_is_not_written_if_deletions_imply_it() {
    for (case, has_other_consumer, new_messages, is_written) in
        [("steady flow", false, 1, false), ("last message", false, 0, true), ("still needed", true, 1, true)]
    {
        let dir = tempfile::tempdir().unwrap();
        let fixture = TestWriter::open(dir.path()).await;
        let topic = key("a");
        let connection = fixture.attach(&topic, "c").await.unwrap();
        connection.set_demand(Demand::Relaxed);
        if has_other_consumer {
            fixture.attach(&topic, "other").await.unwrap();
        }
        fixture.writer.commit(change_with(vec![message(&topic, 10); 2])).await.unwrap();
        let ids = connection.claim(10, usize::MAX);
        let mut stored_cursors = Vec::new();
        for (id, count) in [(ids[0], 0), (ids[1], new_messages)] {
            let outcome = defer(&fixture, change_with(vec![message(&topic, 10); count])).await;
            fixture.writer.acknowledge(connection.topic().clone(), "c".into(), vec![id]).await;
            fixture.writer.commit(Change::default()).await.unwrap();
            expect_committed(outcome).await;
            stored_cursors.push(fixture.count("SELECT max(hi) FROM cursor").await);
        }
        assert_eq!(stored_cursors[1] > stored_cursors[0], is_written, "{case}");
        fixture.close().await;

        let fixture = TestWriter::open(dir.path()).await;
        fixture.writer.commit(change_with(vec![message(&topic, 10)])).await.unwrap();
        let redelivered = fixture.attach(&topic, "c").await.unwrap().claim(10, usize::MAX);
        assert_eq!(redelivered.len(), new_messages + 1, "{case}");
        assert!(redelivered[0] > ids[1], "{case}");
        fixture.close().await;
    }
}

#[tokio::test]
async fn deletion_covers_deferred_measurements() {
    let dir = tempfile::tempdir().unwrap();
    let fixture = TestWriter::open(dir.path()).await;
    let row = ObjectRow {
        id: 1,
        tenant: "t".into(),
        source: 1,
        kind: "t".into(),
        time_ms: 0,
        created_ms: 0,
        body: r#""a":1"#.into(),
        series: 0,
        typed: None,
        current_ms: None,
    };
    let outcome = expect_deferred(&fixture, Change { measurements: vec![row], ..Change::default() }).await;
    fixture.writer.delete_rows(vec![Statement { sql: "DELETE FROM measurement", values: Vec::new() }]).await.unwrap();
    expect_committed(outcome).await;
    assert_eq!(fixture.count("SELECT count(*) FROM measurement").await, 0);
    fixture.close().await;
}

#[tokio::test]
async fn growth_is_not_accepted_from_a_failed_commit_until_a_successful_one() {
    let dir = tempfile::tempdir().unwrap();
    let fixture = TestWriter::open(dir.path()).await;
    assert!(fixture.writer.accepts_growth());
    fixture.writer.commit(insert_user("a")).await.unwrap();
    assert_eq!(fixture.writer.commit(insert_user("a")).await, Err(WriteError::Failed));
    fixture.writer.wait_until_written().await;
    assert!(!fixture.writer.accepts_growth());
    fixture.writer.commit(insert_user("b")).await.unwrap();
    assert!(fixture.writer.accepts_growth());
    fixture.close().await;
}
