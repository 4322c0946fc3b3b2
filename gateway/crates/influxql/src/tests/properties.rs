//! Properties of the parser and of time buckets.

use jiff::tz::TimeZoneDatabase;
use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::{Index, select};

use super::memory::MemoryStorage;
use super::{SECOND, options, outcome, outcome_with, sample};
use crate::parse;
use crate::plan::buckets::Buckets;
use crate::value::Value;

const QUERIES: [&str; 4] = [
    "SELECT derivative( mean( f ) , 1s ) FROM m WHERE h =~ /a/ AND time > 0 GROUP BY time( 9s , 1s ) fill( linear )",
    "SELECT top( f , h , 2 ) , * FROM ( SELECT * FROM d . autogen . m ) ORDER BY time DESC LIMIT 3 OFFSET 1",
    "SELECT integral( i ) , percentile( f , 50 ) FROM m WHERE time < now() GROUP BY time( 1d ) tz( 'Europe/Berlin' )",
    "SHOW TAG VALUES ON d FROM m WITH KEY IN ( h ) WHERE h != 'b' LIMIT 2",
];
const EXTRA_WORDS: &str =
    "9223372036854775807 -9223372036854775808 9223372036854775807ns 1ns -1w s ' \" / \\ -- /* $ é";

/// An integer expression with no needless parentheses, its value, and the precedence of its outermost operator.
fn arithmetic() -> impl Strategy<Value = (String, i64, u8)> {
    let leaf = any::<i64>().prop_map(|number| (number.to_string(), number, 3));
    leaf.prop_recursive(5, 32, 2, |inner| {
        (inner.clone(), select(vec!['+', '-', '|', '^', '*', '&']), inner).prop_map(|(left, symbol, right)| {
            let (value, precedence) = match symbol {
                '+' => (left.1.wrapping_add(right.1), 1),
                '-' => (left.1.wrapping_sub(right.1), 1),
                '|' => (left.1 | right.1, 1),
                '^' => (left.1 ^ right.1, 1),
                '*' => (left.1.wrapping_mul(right.1), 2),
                _ => (left.1 & right.1, 2),
            };
            let left = if left.2 < precedence { format!("({})", left.0) } else { left.0 };
            let right = if right.2 <= precedence { format!("({})", right.0) } else { right.0 };
            (format!("{left} {symbol} {right}"), value, precedence)
        })
    })
}

proptest! {
    #[test]
    fn any_text_is_parsed_or_gets_a_short_error(start in select(vec!["", "SELECT ", "SELECT f FROM /"]), rest in ".*") {
        if let Err(error) = parse(&format!("{start}{rest}/"), None) {
            prop_assert!(error.0.starts_with("error parsing query: ") && error.0.len() < 400, "{error}");
        }
    }

    #[test]
    fn a_query_with_any_word_replaced_gets_an_error_or_json(query in select(&QUERIES), word: Index) {
        let vocabulary = Vec::from_iter(QUERIES.iter().chain(&[EXTRA_WORDS]).flat_map(|text| text.split(' ')));
        let storage = sample();
        let mut options = options();
        options.limits.max_buckets = 100;
        for position in 0..query.split(' ').count() {
            let mut words = Vec::from_iter(query.split(' '));
            words[position] = *word.get(&vocabulary);
            outcome_with(&storage, &options, &words.join(" "));
        }
    }

    #[test]
    fn comments_and_the_case_of_keywords_change_nothing(
        query in select(&QUERIES),
        blanks in vec((select(vec![" ", "\r\n\t", " /* ' ; */ ", " -- \" /\n"]), any::<bool>()), 40),
    ) {
        let mut text = String::new();
        for (word, (blank, is_lower)) in query.split(' ').zip(blanks) {
            text += &if is_lower { word.to_lowercase() } else { word.to_owned() };
            text += blank;
        }
        let expected = outcome(&sample(), query);
        prop_assert!(expected.starts_with("[["), "{expected}");
        prop_assert_eq!(outcome(&sample(), &text), expected);
    }

    #[test]
    fn quoted_names_and_texts_come_back_exactly(text in "(?s)x(.|[\"'\\\\\n])*") {
        let mut storage = MemoryStorage::new(1);
        storage.insert(&text, &[], 0, &text, Value::text(&text));
        let escaped = text.replace('\\', "\\\\").replace('\n', "\\n");
        let name = escaped.replace('"', "\\\"");
        let query = format!(r#"SELECT "{name}" FROM "{name}" WHERE "{name}" = '{}'"#, escaped.replace('\'', "\\'"));
        prop_assert_eq!(outcome(&storage, &query), serde_json::json!([[0, text]]).to_string());
    }

    #[test]
    fn operators_have_their_precedence((text, value, _) in arithmetic()) {
        prop_assert_eq!(outcome(&sample(), &format!("SELECT i * ({text}) FROM m LIMIT 1")), format!("[[10,{value}]]"));
    }

    #[test]
    fn buckets_neither_overlap_nor_leave_gaps_when_clocks_change(
        zone in select(vec!["Europe/Berlin", "America/Sao_Paulo", "Australia/Lord_Howe", "Pacific/Apia"]),
        transition in 0..20_usize,
        minutes in prop_oneof![1..200_i64, select(vec![30, 60, 120, 1_440, 10_080])],
        offset_minutes in -90..90_i64,
    ) {
        let zone = TimeZoneDatabase::bundled().get(zone).expect("a zone");
        let change = zone.following("2005-01-01T00:00:00Z".parse().expect("a time")).nth(transition).expect("a change");
        let interval = minutes * 60 * SECOND;
        let offset = offset_minutes * 60 * SECOND;
        let mut time = change.timestamp().as_second() * SECOND - 3 * interval;
        let buckets = Buckets { interval, offset, zone: Some(zone) };
        for _ in 0..7 {
            let bucket = buckets.containing(time);
            for eighth in 0..=8 {
                prop_assert_eq!(buckets.containing(bucket.start + (bucket.end - bucket.start) * eighth / 8), bucket);
            }
            time = bucket.end + 1;
            prop_assert_eq!(buckets.containing(time).start, time);
        }
    }
}
