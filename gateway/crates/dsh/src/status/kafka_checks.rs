//! The `kafka` lines of the status: the connection, the spools, the lag and dropped records.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::Instant;

use tidegate_base::problems::Condition;
use tidegate_base::text::{format_bytes, pluralize};
use tidegate_base::time::timestamps::format_duration;
use tidegate_feature::status::{NEARLY_FULL_PERCENT, REFUSAL_WARNING_PERIOD, StatusProblems, abbreviate_list, percent};

use crate::kafka::{ConnectionState, DroppedRecords, KafkaStatus};

/// Returns the summary and the problems. The most severe problem is first.
pub(super) fn check_kafka(status: &KafkaStatus, now: Instant) -> (String, StatusProblems) {
    let servers = &status.bootstrap_servers;
    let spool = match status.streams.iter().map(|stream| stream.spool_records).sum::<u64>() {
        0 => "spool empty".to_owned(),
        records => format!("{} in the spool", pluralize(records, "record")),
    };
    let lag: u64 = status.streams.iter().map(|stream| stream.lag).sum();
    // Without a connection the lag is unknown.
    let overview = match &status.connection {
        ConnectionState::Connected => format!("connected to {servers}; {spool}; lag {lag}"),
        ConnectionState::Connecting => format!("not connected yet, trying {servers}; {spool}"),
        ConnectionState::Failed(error) => format!("not connected, trying {servers}: {error}; {spool}"),
    };
    let mut problems = check_spools(status);
    let stream_problems = status.streams.iter().flat_map(|stream| &stream.problems);
    problems.extend(stream_problems.map(|problem| (Condition::Faulty, problem.clone())));
    problems.extend(check_recent_drops(status, now));
    if !matches!(status.connection, ConnectionState::Connected) {
        problems.insert(0, (Condition::Offline, overview.clone()));
    } else if let Some((_, first)) = problems.first_mut() {
        // Problems replace the summary, but an operator who fixes one still needs to watch the spool and the lag.
        *first = format!("{first} ({overview})");
    }
    (overview + &summarize_drops(status), problems)
}

/// Reports spools that are full or nearly full, the largest first.
fn check_spools(status: &KafkaStatus) -> StatusProblems {
    let limit = status.spool_limit_bytes as u64;
    let mut streams: Vec<_> = status.streams.iter().collect();
    streams.sort_by_key(|stream| Reverse(stream.spool_bytes));
    let problems = streams.into_iter().filter_map(|stream| {
        let used = percent(stream.spool_bytes as u64, limit);
        let (state, level, consequence) = match used {
            100.. => (Condition::Full, "is full".to_owned(), "publications wait and are then refused"),
            NEARLY_FULL_PERCENT.. => {
                (Condition::Filling, format!("is {used} % full"), "publications are refused at the limit")
            }
            _ => return None,
        };
        let description = format!(
            "the spool of stream {} {level} (limit {}); {consequence}: make sure that Kafka accepts the records, or \
             raise kafka.spool_bytes",
            stream.name,
            format_bytes(limit)
        );
        Some((state, description))
    });
    problems.collect()
}

/// Reports the reasons for which records were dropped recently, the most recent first.
fn check_recent_drops(status: &KafkaStatus, now: Instant) -> StatusProblems {
    let mut recent = Vec::new();
    for stream in &status.streams {
        for DroppedRecords { reason, description, count, last_at } in &stream.dropped {
            let age = now.saturating_duration_since(*last_at);
            if age < REFUSAL_WARNING_PERIOD {
                let text = format!(
                    "{} of stream {} dropped since startup ({reason}), most recently {} ago: {description}",
                    pluralize(count, "record"),
                    stream.name,
                    format_duration(age.as_secs())
                );
                recent.push((age, text));
            }
        }
    }
    recent.sort();
    recent.into_iter().map(|(_, text)| (Condition::Dropped, text)).collect()
}

/// The end of the summary: dropped records by reason, over all streams. Empty if there are none.
fn summarize_drops(status: &KafkaStatus) -> String {
    let mut totals = BTreeMap::<&str, u64>::new();
    for dropped in status.streams.iter().flat_map(|stream| &stream.dropped) {
        *totals.entry(dropped.reason).or_default() += dropped.count;
    }
    let counts: Vec<_> = totals.iter().map(|(reason, count)| format!("{count} {reason}")).collect();
    if counts.is_empty() { String::new() } else { format!("; dropped since startup: {}", abbreviate_list(&counts)) }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::kafka::status::StreamStatus;

    fn stream(name: &str, spool_records: u64, spool_bytes: usize, lag: u64) -> StreamStatus {
        StreamStatus { name: name.into(), spool_records, spool_bytes, lag, problems: Vec::new(), dropped: Vec::new() }
    }

    fn status(connection: ConnectionState, streams: Vec<StreamStatus>) -> KafkaStatus {
        KafkaStatus { bootstrap_servers: "k1:9092".to_owned(), connection, spool_limit_bytes: 1_000, streams }
    }

    fn check(connection: ConnectionState, streams: Vec<StreamStatus>) -> (String, StatusProblems) {
        check_kafka(&status(connection, streams), Instant::now())
    }

    #[test]
    fn summary_adds_up_all_streams() {
        let idle = check(ConnectionState::Connected, Vec::new());
        assert_eq!(idle, ("connected to k1:9092; spool empty; lag 0".to_owned(), Vec::new()));
        let busy = check(ConnectionState::Connected, vec![stream("a", 2, 799, 10), stream("b", 3, 799, 20)]);
        assert_eq!(busy, ("connected to k1:9092; 5 records in the spool; lag 30".to_owned(), Vec::new()));
    }

    #[test]
    fn missing_connection_is_the_first_problem() {
        let (_, problems) = check(ConnectionState::Connecting, Vec::new());
        assert_eq!(problems, [(Condition::Offline, "not connected yet, trying k1:9092; spool empty".to_owned())]);
        let (_, problems) = check(ConnectionState::Failed("refused".to_owned()), vec![stream("a", 7, 1_000, 0)]);
        let expected = "not connected, trying k1:9092: refused; 7 records in the spool";
        assert_eq!((&problems[0], problems[1].0), (&(Condition::Offline, expected.to_owned()), Condition::Full));
    }

    #[test]
    fn spools_are_reported_from_80_percent() {
        let streams = [("a", 799), ("b", 800), ("c", 1_000), ("d", 999)].map(|(name, bytes)| stream(name, 1, bytes, 0));
        let (_, problems) = check(ConnectionState::Connected, streams.into());
        let starts: Vec<_> =
            problems.iter().map(|(state, text)| (*state, text.split(" (").next().unwrap_or_default())).collect();
        let expected = [
            (Condition::Full, "the spool of stream c is full"),
            (Condition::Filling, "the spool of stream d is 99 % full"),
            (Condition::Filling, "the spool of stream b is 80 % full"),
        ];
        assert_eq!(starts, expected);
    }

    #[test]
    fn each_problem_gets_a_line_and_the_first_shows_spool_and_lag() {
        let faulty = StreamStatus { problems: vec!["one".to_owned(), "two".to_owned()], ..stream("a", 2, 0, 4) };
        let first = "one (connected to k1:9092; 2 records in the spool; lag 4)".to_owned();
        assert_eq!(
            check(ConnectionState::Connected, vec![faulty]).1,
            [(Condition::Faulty, first), (Condition::Faulty, "two".to_owned())]
        );
    }

    #[test]
    fn old_drops_move_to_the_summary() {
        let start = Instant::now();
        let dropping = |name, count, last_at| {
            let dropped = DroppedRecords { reason: "null_value", description: "the value is null", count, last_at };
            StreamStatus { dropped: vec![dropped], ..stream(name, 0, 0, 0) }
        };
        let later = start + Duration::from_secs(60);
        let status = status(ConnectionState::Connected, vec![dropping("a", 3, start), dropping("b", 1, later)]);
        let (_, problems) = check_kafka(&status, later + Duration::from_secs(5));
        let newest =
            "1 record of stream b dropped since startup (null_value), most recently 5 s ago: the value is null";
        assert!(
            problems.len() == 2 && problems[0].0 == Condition::Dropped && problems[0].1.starts_with(newest),
            "{problems:?}"
        );
        assert_eq!(check_kafka(&status, start + REFUSAL_WARNING_PERIOD).1.len(), 1);
        let summary = "connected to k1:9092; spool empty; lag 0; dropped since startup: 4 null_value".to_owned();
        assert_eq!(check_kafka(&status, later + REFUSAL_WARNING_PERIOD), (summary, Vec::new()));
    }
}
