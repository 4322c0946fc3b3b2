//! Random statements, from a grammar that includes everything that Grafana's editor builds.
//!
//! It avoids the differences that the manual lists, and results that InfluxDB leaves to chance, such as the order of
//! points with equal times.

use super::points::{HOUR, PERIOD_HOURS, PERIOD_STARTS, SECOND};
use crate::harness::SeededRng;

/// `{name}` stands for one of the alternatives in [`RULES`].
#[rustfmt::skip]
pub(super) const STATEMENTS: &[&str] = &[
    "SHOW measurements; SELECT value FROM missing; SELECT count(n) FROM {sources} WHERE time < now() - 12h",
    "SHOW MEASUREMENTS {with_measurement} {where_tags} LIMIT 100",
    "SHOW FIELD KEYS {from} {limit}",
    "SHOW TAG KEYS {from} {where_tags} {limit}",
    "SHOW TAG VALUES {from} WITH KEY {keys} {where_tags} {limit}",
    "SHOW SERIES {from} {where_tags} {limit}",
    "SELECT {raw} FROM {unique} {where} {group} {order} {limit} {tz}",
    "SELECT {raw}, {raw} FROM {sources} {where} GROUP BY * {order} {limit}",
    "SELECT {field} FROM {sources} GROUP BY * ORDER BY time DESC LIMIT 1",
    "SELECT {column} FROM {sources} {where} GROUP BY time({interval}){and_tags} {fill} {order} {limit}",
    "SELECT {column}, {column} FROM {source} {where} GROUP BY time({interval}){and_tags} {fill} {order} {limit}",
    "SELECT {column} FROM {source} {where} GROUP BY time({local_interval}){and_tags} {fill} {tz}",
    "SELECT {column} FROM {source} WHERE {range} GROUP BY time({interval}), {tags} fill(null) {slimit}",
    "SELECT {column}, count({field}) FROM {unique} {where} {group} {order}",
    "SELECT {summarized}({number}) FROM {unique} {where_tags} {group}",
    "SELECT {column}, sum(n) FROM {sources} {where} GROUP BY *",
    "SELECT {summarized}({number}), {summarized}(n) FROM {sources} WHERE {year} GROUP BY time({long}){and_tags}",
    "SELECT {any_type}({wildcard}) FROM {unique} {where} {group}",
    "SELECT {selector}, {raw} FROM {unique} {where} {group}",
    "SELECT {selector}, host, n FROM {unique} {where} GROUP BY time({interval}){and_tags} {fill}",
    "SELECT {extremes} FROM {unique} {where} {group} {order}",
    "SELECT {extremes} FROM {unique} {where} GROUP BY time({interval}){and_tags} {fill}",
    "SELECT distinct({field}) FROM {source} {where} GROUP BY *{and_time} {order}",
    "SELECT mode({field}) FROM {source} {where} GROUP BY *, time(15m) fill(none)",
    "SELECT integral(value{unit}){math} FROM {unique} {where} GROUP BY missing{and_time} {fill}",
    "SELECT {transformed}{math} FROM {source} {where} GROUP BY time({interval}){and_tags} {fill} {order} {limit}",
    "SELECT {transformed}, {column} FROM {source} {where} GROUP BY time({interval}){and_tags} {fill}",
    "SELECT {raw_transformed}, {raw_transformed} FROM {unique} {where} {group} {order} {limit}",
    "SELECT {summarized}(x) FROM ({inner} GROUP BY time(1h) {fill}) WHERE {range} GROUP BY time(6h){and_tags}",
    "SELECT sum(x), count(x) FROM ({inner} {where} GROUP BY time({interval}){and_tags}) {group}",
    "SELECT x{math} FROM ({inner} {where} GROUP BY time({interval}) {fill}) WHERE x > 2.1 {group} {order} {limit}",
    "SELECT {summarized}(x) FROM ({inner} GROUP BY host) WHERE {range} GROUP BY time({interval})",
    "SELECT x FROM ({inner} GROUP BY time(1d) {tz}) WHERE {year} {tz}",
    "SELECT {column} FROM (SELECT * FROM {unique}) WHERE {range} GROUP BY time({interval}){and_tags} {fill}",
    "SELECT * FROM (SELECT value{math} AS v, state FROM {unique} {where} GROUP BY host) {order} {limit}",
    "SELECT max(s) FROM (SELECT sum(d) AS s FROM (SELECT {raw_transformed} AS d FROM {unique} {where}) GROUP BY host)",
];

#[rustfmt::skip]
const RULES: &[(&str, &[&str])] = &[
    ("unique", &["\"°C in,door\"", "\"autogen\".\"°C in,door\"", "/^°C/"]),
    ("source", &["\"cpu\"", "\"db\"..cpu", "{unique}"]),
    ("sources", &["{source}", "{source}", "/.*/", "cpu, missing, {unique}"]),
    ("from", &["", "FROM {sources}"]),
    ("with_measurement", &["", "WITH MEASUREMENT =~ /(?i)CP/", "WITH MEASUREMENT = \"°C in,door\""]),
    ("keys", &["= \"host\"", "= \"odd key\"", "IN (region, host)", "=~ /o/", "!= host"]),
    ("number", &["\"value\"", "value::field", "n", "n::float", "\"rare %.é\""]),
    ("field", &["{number}", "{number}", "state", "ok", "x_float", "x_integer"]),
    ("wildcard", &["*", "*::field", "/^(n|value|host)$/"]),
    ("raw", &["{field}", "{wildcard}", "{field}, region", "{number}{math} AS \"a b\"", "value::integer", "{formula}"]),
    ("formula", &[
        "value + n * 2", "(value - 1) / n", "-n % 3", "n & 6 | 1", "n / 4", "abs(value)", "round({number})",
        "floor(value) - ceil(value)", "sqrt({number})", "pow(n, 2)", "sin(n) + cos(n) * tan(n)", "atan2(value, n)",
        "ln(n + 11) + log2(n + 11) + log10(n + 11) + log(n + 11, 3)", "exp(n)", "asin(n / 30) * acos(n / 30) + atan(n)",
    ]),
    ("math", &["", "", " * 2", " / 100", " *-1", " + 0.5"]),
    ("summarized", &["mean", "sum", "count", "min", "max", "first", "last", "spread"]),
    ("any_type", &["count", "first", "last"]),
    ("aggregate", &[
        "{summarized}({number})", "{summarized}({number})", "median({number})", "percentile({number}, 95)",
    ]),
    ("column", &[
        "{aggregate}{math}", "{aggregate} AS \"alias\"", "{aggregate} - {aggregate}", "stddev({number})",
        "{any_type}(state)", "{any_type}(ok)", "count(distinct({field}))", "{summarized}(/^(n|value)$/)",
    ]),
    ("selector", &["min({number})", "max(x_integer)", "first({field})", "last({field})", "percentile(value, 60)"]),
    ("extremes", &["top({number}, 3)", "bottom({number}, 2), state", "top(value, host, 2)"]),
    ("unit", &["", ", 1s", ", 10m"]),
    ("transformed", &[
        "derivative({aggregate}{unit})", "non_negative_derivative(max({number}){unit})", "difference({aggregate})",
        "non_negative_difference(last({number}))", "moving_average({aggregate}, 3)", "cumulative_sum({aggregate})",
        "elapsed({aggregate}{unit})", "cumulative_sum(difference({aggregate}))",
    ]),
    ("raw_transformed", &[
        "derivative({number}{unit})", "non_negative_derivative({number}{unit})", "difference({number})",
        "non_negative_difference({number})", "moving_average({number}, 4)", "cumulative_sum({number})",
        "elapsed({field}{unit})",
    ]),
    ("inner", &["SELECT {aggregate} * 0.5 AS x FROM {source}", "SELECT {transformed} AS x FROM {source}"]),
    ("tag_test", &[
        "\"host\"::tag = 'a'", "host != 'b'", "host <> 'a'", "host =~ /^(a|b)$/", "region !~ /u$/", "region = ''",
        "region = 'eu'", "host =~ /(?i)KÜCHE|c/", "\"odd key\" = 'it\\'s'", "host =~ /.*/",
    ]),
    ("test", &[
        "{tag_test}", "{tag_test}", "{tag_test}", "value > 5000.5", "n <= 12", "n != 3", "ok = true", "state = 'on'",
        "state =~ /^o/", "n * 1000 > value",
    ]),
    ("where_tags", &["", "WHERE {tag_test}", "WHERE {tag_test} OR {tag_test}", "WHERE {tag_test} AND {tag_test}"]),
    ("where", &[
        "WHERE {range}", "WHERE {range}", "WHERE ({test}) AND {range}",
        "WHERE ({test} OR {test} AND {test}) AND {range}",
    ]),
    ("year", &["time >= '2025-01-01' AND time < '2026-01-01'"]),
    ("tags", &["\"host\"::tag", "region", "region, host", "*", "/^h/"]),
    ("group", &["", "GROUP BY {tags}"]),
    ("and_tags", &["", ", {tags}"]),
    ("and_time", &["", ", time({interval})"]),
    ("interval", &["30m", "1h", "1h30m", "7777s", "6h", "1d", "1w", "4h, 25m", "1d, -2h"]),
    ("local_interval", &["30m", "1h", "6h", "12h", "1d", "1w"]),
    ("long", &["1w", "30d", "1d"]),
    ("fill", &["", "fill(null)", "fill(none)", "fill(0)", "FILL(-1.5)", "fill(previous)", "fill(linear)"]),
    ("order", &["", "", "ORDER BY time DESC"]),
    ("limit", &["", "", "limit 5", "LIMIT 3 OFFSET 1"]),
    ("slimit", &["slimit 1", "SLIMIT 2 SOFFSET 1"]),
    ("tz", &["", "tz('Europe/Berlin')", "tz('Europe/Berlin')", "tz('Asia/Kathmandu')", "tz('America/St_Johns')"]),
];

pub(super) struct RandomQueries<'a> {
    pub(super) rng: &'a mut SeededRng,
    /// Some ranges start or end exactly at one of these points.
    pub(super) written: &'a [(usize, i64)],
}

impl RandomQueries<'_> {
    pub(super) fn expand(&mut self, template: &str) -> String {
        let Some((before, rest)) = template.split_once('{') else { return template.to_owned() };
        let (name, after) = rest.split_once('}').unwrap();
        let replacement = match name {
            "range" => self.range(),
            _ => self.rng.choose(RULES.iter().find(|rule| rule.0 == name).expect(name).1).to_string(),
        };
        format!("{before}{}{}", self.expand(&replacement), self.expand(after))
    }

    fn range(&mut self) -> String {
        let length = self.rng.choose(&[3, 10, 24, 60]) * HOUR;
        let start = match self.rng.below(4) {
            0 => self.rng.choose(self.written).1,
            1 => self.rng.choose(self.written).1 - length,
            _ => self.rng.choose(&PERIOD_STARTS) + (self.rng.below(PERIOD_HOURS) as i64 - 8) * HOUR,
        };
        let (after, before) = self.rng.choose(&[(">=", "<="), (">=", "<"), (">", "<=")]);
        format!("time {after} {} and time {before} {}", self.time(start), self.time(start + length))
    }

    fn time(&mut self, time: i64) -> String {
        let timestamp = jiff::Timestamp::from_nanosecond(time.into()).unwrap();
        match self.rng.below(5) {
            0 => time.to_string(),
            1 => format!("'{timestamp}'"),
            2 => format!("'{}'", timestamp.strftime("%Y-%m-%d %H:%M:%S")),
            3 => format!("{}s - 1h", (time + HOUR) / SECOND),
            _ => format!("{}ms", time / 1_000_000),
        }
    }
}
