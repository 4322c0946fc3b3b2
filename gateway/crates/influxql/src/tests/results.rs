//! The results of statements.

use super::memory::MemoryStorage;
use super::{SECOND, assert_error, options, outcome, outcome_with, sample};
use crate::QueryOptions;
use crate::value::Value;

#[track_caller]
fn assert_outcomes(storage: &MemoryStorage, cases: &[(&str, &str)]) {
    for (text, expected) in cases {
        assert_eq!(outcome(storage, text), *expected, "{text}");
    }
}

#[test]
fn each_kind_of_function_gives_influxdbs_result() {
    let cases = [
        ("SELECT f, h FROM m WHERE i < 7 ORDER BY time DESC", r#"[[35,3,"b"],[10,1.5,"a"]]"#),
        ("SELECT i / 2, f / 0, 1 - f - 1, 1 + i * 2 FROM m LIMIT 1", "[[10,0.5,0,-1.5,3]]"),
        ("SELECT mean(f), sum(i), spread(i), median(i), mode(i) FROM m WHERE time >= 5s", "[[5,2.625,11,11,4,7]]"),
        ("SELECT max(i), f FROM m", "[[20,7,4]]"),
        ("SELECT percentile(f, 100 - 25), h FROM m", r#"[[35,3,"b"]]"#),
        ("SELECT top(f, h, 2) FROM m", r#"[[20,4,"a"],[35,3,"b"]]"#),
        ("SELECT bottom(f, 2) FROM m", "[[10,1.5],[50,2]]"),
        ("SELECT distinct(i) FROM m", "[[0,1],[0,7],[0,-4]]"),
        ("SELECT count(f) FROM m WHERE time > now() - 20s GROUP BY time(5s * 2)", "[[30,0],[40,0],[50,1]]"),
        ("SELECT sum(f) FROM m GROUP BY time(10s) fill(linear)", "[[10,1.5],[20,4],[30,3],[40,2.5],[50,2]]"),
        (
            "SELECT sum(i) FROM m WHERE time >= 0 GROUP BY time(30s), h fill(previous)",
            "[[0,8],[30,7]][[0,null],[30,-4]]",
        ),
        ("SELECT derivative(max(f)) FROM m WHERE time >= 30s GROUP BY time(10s)", "[[30,-1],[50,-0.5]]"),
        ("SELECT moving_average(i, 3) * 3 FROM m", "[[35,4],[50,10]]"),
        ("SELECT sum(x) FROM (SELECT last(f) AS x FROM m GROUP BY h)", "[[0,5]]"),
        ("SHOW TAG VALUES WITH KEY = h WHERE h != 'a' AND i = 1", r#"[["h","b"]]"#),
        ("SHOW SERIES LIMIT 1 OFFSET 1", r#"[["m,h=b"]]"#),
    ];
    assert_outcomes(&sample(), &cases);
}

#[test]
fn the_faults_of_influxdb_are_not_reproduced() {
    let cases = [
        ("SELECT abs(i) FROM m WHERE h = 'b'", "[[35,4]]"),
        ("SELECT ln(f - 3) FROM m WHERE h = 'b'", "[[35,null]]"),
        ("SELECT f FROM m OFFSET 2", "[[35,3],[50,2]]"),
        ("SELECT f FROM m GROUP BY h SOFFSET 1", "[[35,3]]"),
        ("SELECT integral(i) FROM m WHERE time < 30s GROUP BY time(15s)", "[[0,12.5],[15,27.5]]"),
        ("SELECT x FROM (SELECT i / 2 AS x FROM m) LIMIT 1", "[[10,0.5]]"),
        ("SELECT sum(x) FROM (SELECT sum(i) AS x FROM m GROUP BY time(20s)) WHERE time >= 5s", "[[5,11]]"),
        ("SELECT count(x) FROM (SELECT sum(i) AS x FROM m WHERE time >= 0 GROUP BY time(10s), h fill(0))", "[[0,12]]"),
        ("SELECT sum(f) + sum(i) FROM (SELECT f FROM m), (SELECT i FROM m)", "[[0,21.5]]"),
    ];
    assert_outcomes(&sample(), &cases);
}

#[test]
fn unsigned_integers_keep_all_digits() {
    let mut storage = MemoryStorage::new(2);
    storage.insert("m", &[], SECOND, "u", Value::Unsigned(u64::MAX - 2));
    storage.insert("m", &[], 2 * SECOND, "u", Value::Unsigned(2));
    let cases = [
        ("SELECT sum(u), percentile(u, 99) FROM m", "[[0,18446744073709551615,18446744073709551613]]"),
        ("SELECT u - 1 FROM m WHERE u > 18446744073709551612 AND u > -1", "[[1,18446744073709551612]]"),
        ("SELECT non_negative_difference(u) FROM m", ""),
    ];
    assert_outcomes(&storage, &cases);
}

#[test]
fn a_local_day_has_23_to_25_hours() {
    let mut storage = MemoryStorage::new(5);
    for (first_hour, expected) in [(1_743_202_800, [24, 23, 1]), (1_761_343_200, [24, 25, 1])] {
        for hour in 0..expected.iter().sum() {
            storage.insert("m", &[], (first_hour + hour * 3_600) * SECOND, "f", Value::Float(1.0));
        }
        let range = format!("time >= {first_hour}s AND time < {first_hour}s + 60h");
        let text = format!("SELECT count(f) FROM m WHERE {range} GROUP BY time(1d) tz('Europe/Berlin')");
        let rows: Vec<[i64; 2]> = serde_json::from_str(&outcome(&storage, &text)).expect("rows");
        assert_eq!(Vec::from_iter(rows.iter().map(|row| row[1])), expected);
    }
}

#[test]
fn regular_expressions_follow_go() {
    let cases = [
        (r"^a\/b\-c\<$", "a/b-c<", "a/b-c"),
        (r"^{a,b}x{2}$", "{a,b}xx", "ax"),
        (r"(?i)^küche$", "KÜCHE", "KUCHE"),
        (r"^[]([&&]+$", "]([&", "?"),
        (r"^(?P<n>[[:digit:](]|\x{e9})$", "é", ":"),
        (r"^[\w-.]+$", "a-b.c", "a,b"),
        (r"^[[:alpha:]-.\d-]+$", "a-1.", "a,"),
        (r"^[--0+--]+$", "+,-.0", "1"),
        (r"^[^]\x41-\x43-~~]$", "D", "B"),
        (r"^\Q[a.\E+$", "[a..", "[ab"),
    ];
    for (pattern, matching, other) in cases {
        let mut storage = MemoryStorage::new(1);
        storage.insert(matching, &[], 0, "f", Value::Integer(1));
        storage.insert(other, &[], 0, "f", Value::Integer(2));
        assert_eq!(outcome(&storage, &format!("SELECT f FROM /{pattern}/")), "[[0,1]]", "{pattern}");
    }
}

#[test]
fn the_local_zone_is_that_of_the_storage() {
    let as_text = QueryOptions { epoch: None, ..options() };
    let text = "SELECT count(f) FROM m WHERE time >= '1970-01-01' GROUP BY time(1d) tz('Local')";
    assert_eq!(outcome_with(&sample(), &as_text, text), r#"[["1970-01-01T00:00:00+09:00",4]]"#);
}

#[test]
fn lists_ignore_conditions_on_fields() {
    for condition in ["s::field = 'x'", "f::field > '5'", "s::string =~ /x/", "f::field < 0"] {
        for (list, expected) in [
            ("TAG VALUES WITH KEY = h", r#"[["h","b"]]"#),
            ("TAG KEYS", r#"[["h"]]"#),
            ("SERIES", r#"[["m,h=b"]]"#),
            ("MEASUREMENTS", r#"[["m"]]"#),
        ] {
            let text = format!("SHOW {list} WHERE {condition} AND h::tag = 'b'");
            assert_eq!(outcome(&sample(), &text), expected, "{text}");
        }
    }
}

#[test]
fn value_is_the_listed_value_unless_a_tag_has_that_name() {
    let mut storage = sample();
    storage.insert("n", &[("h", "b"), ("value", "c")], 0, "f", Value::Float(1.0));
    let cases = [
        ("SHOW TAG VALUES WITH KEY = h WHERE value = 'b'", r#"[["h","b"]]"#),
        ("SHOW TAG VALUES FROM m WITH KEY = h WHERE value !~ /b/ AND h != ''", r#"[["h","a"]]"#),
        ("SHOW TAG VALUES FROM n WITH KEY = h WHERE value = 'c'", r#"[["h","b"]]"#),
    ];
    assert_outcomes(&storage, &cases);
}

#[test]
fn each_refusal_names_another_way() {
    let cases = [
        ("CREATE CONTINUOUS QUERY c ON d BEGIN SELECT f INTO n FROM m END", "`store` action"),
        ("SELECT f INTO n FROM m", "GROUP BY time()"),
        ("CREATE SUBSCRIPTION s ON d.autogen DESTINATIONS ALL 'udp://h:1'", "tidegate output create"),
        ("SHOW SUBSCRIPTIONS", "tidegate output list"),
        ("GRANT ALL PRIVILEGES TO u", "tidegate user"),
        ("SHOW GRANTS FOR u", "tidegate user"),
        ("SET PASSWORD FOR u = 'secret'", "tidegate user"),
        ("DELETE WHERE time < 0", "tidegate device delete-readings"),
        ("DROP SERIES FROM year.m", "tidegate device delete`"),
        ("DROP DATABASE d", "The empty database stays"),
        ("SHOW SHARD GROUPS", "tidegate retention"),
        ("SHOW TAG VALUES EXACT CARDINALITY WITH KEY = h", "count the rows"),
        ("SHOW MEASUREMENT CARDINALITY", "count the rows"),
        ("SHOW DIAGNOSTICS", "tidegate status"),
        ("KILL QUERY 1", "influx.query_seconds"),
        ("EXPLAIN ANALYZE SELECT f FROM m", "the SELECT itself"),
        ("SELECT sample(f, 2) FROM m", "first()"),
        ("SELECT exponential_moving_average(f, 2) FROM m", "with moving_average()"),
        (r"SELECT f FROM /\pL/", "in brackets"),
        ("from(bucket: \"d\") |> range(start: -1h)", "choose InfluxQL"),
    ];
    for (text, way) in cases {
        assert_error(&sample(), text, "is not supported; ");
        assert_error(&sample(), text, way);
    }
}

#[test]
fn what_is_not_supported_is_refused_by_name() {
    let cases = [
        ("SELECT f FROM m; drop measurement m", "DROP MEASUREMENT is not supported"),
        ("DELETE FROM m", "DELETE is not supported"),
        ("CREATE USER u WITH PASSWORD 'secret'", "CREATE USER is not supported"),
        ("SHOW CONTINUOUS QUERIES", "SHOW CONTINUOUS QUERIES is not supported"),
        ("SHOW SERIES EXACT CARDINALITY ON d", "SHOW SERIES EXACT CARDINALITY is not supported"),
        ("SELECT f INTO n FROM m", "SELECT INTO is not supported"),
        ("SELECT holt_winters(mean(f), 2, 0) FROM m GROUP BY time(1s)", "holt_winters() is not supported"),
        ("SELECT average(*) FROM missing", "undefined function average()"),
        ("SELECT f FROM week.m", "retention policy not found: week"),
        ("SELECT mean(s) FROM m", r#"mean() does not support the string field "s""#),
        ("SELECT f FROM m WHERE time + 1s > 0", "time must stand alone"),
        ("SELECT f FROM m WHERE time > '2300-01-01'", "out of range"),
        ("SELECT f\nFROM m x", "found x, expected ; at line 2, char 8"),
    ];
    for (text, reason) in cases {
        assert_error(&sample(), text, reason);
    }
}
