#![allow(clippy::unwrap_used, reason = "tests")]

use tidegate_core::site::SiteSettings;

use super::*;

fn calendar(zone: &str, latitude: f64, longitude: f64) -> Calendar {
    Calendar::new(&SiteSettings {
        time_zone: Some(zone.into()),
        latitude: Some(latitude),
        longitude: Some(longitude),
        ..SiteSettings::default()
    })
    .unwrap()
}

fn berlin() -> Calendar {
    calendar("Europe/Berlin", 52.52, 13.405)
}

fn ms(time: &str) -> i64 {
    time.parse::<jiff::Timestamp>().unwrap().as_millisecond()
}

fn daily(at: &str) -> Schedule {
    Schedule::parse(at, &[], None, None).unwrap()
}

/// Checks that these are consecutive occurrences in Berlin, in both directions.
#[track_caller]
fn assert_occurrences(schedule: &Schedule, times: &[&str]) {
    for pair in times.windows(2) {
        assert_eq!(schedule.next_after(&berlin(), ms(pair[0])), Some(ms(pair[1])), "{pair:?}");
        assert_eq!(schedule.latest_until(&berlin(), ms(pair[1]) - 1), Some(ms(pair[0])), "{pair:?}");
    }
}

#[test]
fn a_skipped_time_runs_after_the_gap_and_a_repeated_one_runs_once() {
    assert_occurrences(&daily("02:30"), &["2026-03-28T02:30+01", "2026-03-29T03:00+02", "2026-03-30T02:30+02"]);
    assert_occurrences(&daily("02:00"), &["2026-03-28T02:00+01", "2026-03-29T03:00+02"]);
    assert_occurrences(&daily("02:30"), &["2026-10-24T02:30+02", "2026-10-25T02:30+02", "2026-10-26T02:30+01"]);
    assert_occurrences(&daily("7:00"), &["2026-10-24T07:00+02", "2026-10-25T07:00+01"]);
}

#[test]
fn days_end_at_local_midnight_even_if_it_is_skipped() {
    assert_eq!(berlin().next_midnight(ms("2026-10-25T00:00+02")), ms("2026-10-26T00:00+01"));
    let santiago = calendar("America/Santiago", -33.4, -70.6);
    assert_eq!(santiago.next_midnight(ms("2024-09-07T12:00-04")), ms("2024-09-08T01:00-03"));
}

#[test]
fn a_range_of_days_can_include_the_end_of_the_week() {
    let schedule = Schedule::parse("00:00:30", &["sun-mon".into(), "Thursday".into()], None, None).unwrap();
    let times =
        ["2026-06-04T00:00:30+02", "2026-06-07T00:00:30+02", "2026-06-08T00:00:30+02", "2026-06-11T00:00:30+02"];
    assert_occurrences(&schedule, &times);
}

#[test]
fn sun_times_are_right_within_two_minutes() {
    let sydney = calendar("Australia/Sydney", -33.87, 151.21);
    let new_york = calendar("America/New_York", 40.71, -74.01);
    for (calendar, at, expected) in [
        (berlin(), "sunrise", "2026-06-21T04:43+02"),
        (berlin(), "sunset", "2026-12-21T15:54+01"),
        (berlin(), "sunset + 3h", "2026-06-22T00:33+02"),
        (sydney, "sunrise-30m", "2026-06-21T06:30+10"),
        (new_york, "sunset", "2026-06-21T20:31-04"),
    ] {
        let found = daily(at).next_after(&calendar, ms(expected) - 600_000).unwrap();
        assert!(found.abs_diff(ms(expected)) < 120_000, "{at} is {} ms after {expected}", found - ms(expected));
    }
}

#[test]
fn sun_times_keep_their_bounds_and_skip_the_polar_night() {
    let bounded = Schedule::parse("sunrise", &[], Some("06:00"), Some("07:30")).unwrap();
    assert_occurrences(&bounded, &["2026-06-20T06:00+02", "2026-06-21T06:00+02"]);
    assert_occurrences(&bounded, &["2026-12-20T07:30+01", "2026-12-21T07:30+01"]);
    let first = bounded.next_after(&calendar("Europe/Oslo", 69.65, 18.96), ms("2026-12-01T00:00Z")).unwrap();
    assert!((ms("2027-01-14T00:00Z")..ms("2027-01-17T00:00Z")).contains(&first));
}

#[test]
fn errors_name_the_field_and_the_way_out() {
    for (at, day, latest, field, reason) in [
        ("24:00", "mon", None, "at", "write \"07:00\""),
        ("7:00 pm", "mon", None, "at", "write \"07:00\""),
        ("sunset 30m", "mon", None, "at", "needs a sign"),
        ("sunset+13h", "mon", None, "at", "at most 12h"),
        ("07:00", "mo", None, "days", "mon-fri"),
        ("07:00", "mon", Some("08:00"), "latest", "only to sunrise"),
    ] {
        let error = Schedule::parse(at, &[day.into()], None, latest).unwrap_err();
        assert!(error.field == field && error.reason.contains(reason), "{at}: {error:?}");
    }
    for (latitude, field) in [(52.0, "longitude"), (91.0, "latitude"), (f64::NAN, "latitude")] {
        let settings = SiteSettings { latitude: Some(latitude), ..SiteSettings::default() };
        assert_eq!(Calendar::new(&settings).unwrap_err().field, field);
    }
}
