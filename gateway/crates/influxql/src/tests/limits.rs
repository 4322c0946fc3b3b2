//! What a query may use, and how little it reads.

use std::io;

use super::memory::MemoryStorage;
use super::{SECOND, assert_error, options, outcome, outcome_with, response, sample};
use crate::value::Value;
use crate::{MAX_QUERY_BYTES, QueryLimits, QueryOptions, execute, parse};

/// In each series, `f` counts the seconds.
fn counters(series: usize, seconds: i64) -> MemoryStorage {
    let mut storage = MemoryStorage::new(100);
    for host in 0..series {
        for second in 0..seconds {
            storage.insert("m", &[("h", &host.to_string())], second * SECOND, "f", Value::Integer(second));
        }
    }
    storage
}

fn with_memory(max_memory_bytes: usize) -> QueryOptions {
    QueryOptions { limits: QueryLimits { max_memory_bytes, ..QueryLimits::default() }, ..options() }
}

fn nested(open: &str, inner: &str, close: &str, depth: usize) -> String {
    [&open.repeat(depth), inner, &close.repeat(depth)].concat()
}

#[test]
fn the_deepest_and_longest_queries_fit_a_small_stack() {
    let mut transformed = "m".to_owned();
    for depth in 0..30 {
        let column = nested("cumulative_sum(", "median(f)", ")", depth);
        transformed = format!("(SELECT {column} AS f FROM {transformed} GROUP BY time(1m) fill(0) LIMIT 9)");
    }
    let cases = [
        (format!("SELECT f FROM {transformed}"), "[[0,2.5]]"),
        (format!("SELECT f FROM {}", nested("(SELECT max(f) AS f FROM ", "m", ")", 31)), "[[20,4]]"),
        (format!("SELECT {} FROM m LIMIT 1", nested("1 + -1 * -abs(", "i", ")", 32)), "[[10,33]]"),
        (format!("SELECT i{} FROM m LIMIT 1", " + 1".repeat(19_000)), "[[10,19001]]"),
        (format!("SELECT i FROM m WHERE {}h = 'b'", "h = 'x' OR f = 9 OR ".repeat(4_000)), "[[35,-4]]"),
        (format!("SELECT i FROM m WHERE {}", nested("f OR f AND f = f + f * -(", "f", ")", 32)), "invalid condition"),
        (format!("SELECT {} FROM m", nested("(", "f", ")", 33)), "more than 32 deep"),
        ("SELECT f FROM (".repeat(10_000), "more than 32 deep"),
        (format!("SELECT f FROM /{}/", nested("(", "m", ")", 10_000)), "nesting"),
        (format!("SELECT f FROM /m{}/", "*".repeat(100_000)), "nesting"),
    ];
    let thread = std::thread::Builder::new().stack_size(1 << 20).spawn(move || {
        for (text, expected) in cases {
            let outcome = outcome(&sample(), &text);
            assert!(outcome.contains(expected), "{text:.80}: {outcome}");
        }
    });
    thread.expect("a thread").join().expect("no panic");
}

#[test]
fn each_size_has_a_limit() {
    let mut storage = sample();
    storage.insert("long", &[], 0, "s", Value::text(&"x".repeat(60_000)));
    let cases = [
        (" ".repeat(MAX_QUERY_BYTES + 1), "longer than 262144 bytes"),
        ("SHOW DATABASES;".repeat(1_001), "more than 1000 statements"),
        (format!("SELECT f{} FROM m", "+1".repeat(20_000)), "more than 20000 names and values"),
        (format!("SELECT f{} FROM m", ",*".repeat(1_024)), "more than 4096 columns"),
        ("SELECT f FROM /(m{1000}){1000}/".to_owned(), "regular expressions need more than"),
        (format!("SELECT f FROM m{}", ", /m{1000}/".repeat(200)), "regular expressions need more than"),
        ("SELECT s FROM long WHERE s =~ /x{1000}y/".to_owned(), "too large for a text of 60000 bytes"),
        ("SELECT sum(f) FROM m GROUP BY time(1u)".to_owned(), "max-select-buckets limit exceeded: (49000001/1000000)"),
    ];
    for (text, reason) in cases {
        assert_error(&storage, &text, reason);
    }
    let params = format!(r#"{{"p":"{}"}}"#, "x".repeat(100_000));
    let text = format!("SELECT f FROM m WHERE {}false", "s = $p OR ".repeat(11));
    assert!(parse(&text, Some(&params)).is_err_and(|error| error.0.contains("parameters add more than")));
}

#[test]
fn too_many_buckets_are_refused_before_any_series_is_read() {
    let storage = counters(10, 1);
    for call in ["mean(f)", "median(f)"] {
        let text = format!("SELECT {call} FROM m WHERE time > now() - 365d GROUP BY time(1s)");
        assert_error(&storage, &text, "max-select-buckets limit exceeded");
        assert_eq!(storage.scans.get(), 0, "{call}");
    }
    assert_eq!(outcome(&storage, "SELECT mean(f) FROM m WHERE time > now() + 365d GROUP BY time(1s)"), "");
}

#[test]
fn buckets_are_counted_if_their_number_is_not_known_beforehand() {
    let mut options = options();
    options.limits.max_buckets = 20;
    let outcome = outcome_with(&sample(), &options, "SELECT sum(f) FROM m GROUP BY time(1s) ORDER BY time DESC");
    assert!(outcome.contains("limit exceeded: (21/20)"), "{outcome}");
}

#[test]
fn many_values_of_a_variable_and_sparse_buckets_are_within_the_limits() {
    let hosts: String = (0..1_000).map(|host| format!(r"host-{host}\.example\.com|")).collect();
    let text = format!("SELECT sum(f) FROM m WHERE h =~ /^({hosts}b)$/ AND time > 0 GROUP BY time(1ns) fill(none)");
    assert_eq!(outcome(&sample(), &text), "[[35,3]]");
}

#[test]
fn only_functions_that_keep_their_points_need_memory_for_them() {
    let storage = counters(1, 10_000);
    let options = with_memory(64 << 10);
    for call in ["median(f)", "distinct(f)", "top(f, 9999)", "moving_average(f, 9999)"] {
        assert!(
            outcome_with(&storage, &options, &format!("SELECT {call} FROM m")).contains("more than 64 KiB"),
            "{call}"
        );
    }
    for (column, group) in [("f", ""), ("mean(f)", "GROUP BY time(1s)"), ("median(f)", "GROUP BY time(1s)")] {
        for order in ["ASC", "DESC"] {
            let inner = format!("SELECT {column} AS x FROM m WHERE time >= 0 AND time < 3h {group}");
            let text = format!("SELECT count(x), sum(x) FROM ({inner}) ORDER BY time {order}");
            assert_eq!(outcome_with(&storage, &options, &text), "[[0,10000,49995000]]", "{text}");
        }
    }
}

#[test]
fn many_series_are_not_open_at_once_unless_they_must_be_merged() {
    let storage = counters(100, 100);
    let run = |text| outcome_with(&storage, &with_memory(128 << 10), text);
    assert_eq!(run("SELECT count(f) FROM m WHERE f >= 0 GROUP BY time(30s)"), "[[0,3000],[30,3000]]");
    assert_eq!(run("SELECT count(distinct(f)) FROM m"), "[[0,100]]");
    assert_eq!(run("SELECT f FROM m ORDER BY time DESC LIMIT 1"), "[[99,99]]");
    assert!(run("SELECT f FROM m").contains("more than 128 KiB"));
}

#[test]
fn queries_read_no_more_than_they_need() {
    let storage = counters(1, 1_000);
    let cases = [
        ("SELECT last(f) FROM m", "[[999,999]]", 1, 100),
        ("SELECT last(f) - first(f) FROM m", "[[0,999]]", 2, 200),
        ("SELECT f FROM m ORDER BY time DESC LIMIT 1", "[[999,999]]", 1, 100),
        ("SELECT max(f) FROM m", "[[999,999]]", 2, 100),
        (
            "SELECT mean(f), last(f) FROM m WHERE time < 1000s GROUP BY time(550s)",
            "[[0,274.5,549],[550,774.5,999]]",
            1,
            100,
        ),
    ];
    for (text, expected, scans, points) in cases {
        assert_eq!(outcome(&storage, text), expected);
        assert_eq!((storage.scans.take(), storage.points_read.take()), (scans, points), "{text}");
    }
}

#[test]
fn a_cancelled_query_ends_with_an_error_in_valid_json() {
    let storage = sample();
    for (checks, has_sent_rows) in [(15, false), (100, true)] {
        storage.remaining_checks.set(Some(checks));
        let body = response(&storage, &options(), "SELECT sum(f) FROM m GROUP BY time(1ms)");
        let body: serde_json::Value = serde_json::from_str(&body).expect("JSON");
        assert_eq!(body["results"][0]["error"], "cancelled");
        assert_eq!(body["results"][0]["series"].is_array(), has_sent_rows);
    }
}

#[test]
fn a_failed_write_ends_the_query() {
    let storage = counters(1, 5_000);
    let query = parse("SELECT f FROM m; SELECT f FROM m", None).expect("valid");
    let result = execute(&query, &options(), &storage, &mut [0; 10].as_mut_slice());
    assert!(result.is_err_and(|error| error.kind() == io::ErrorKind::WriteZero));
    assert!(storage.points_read.get() < 5_000);
}
