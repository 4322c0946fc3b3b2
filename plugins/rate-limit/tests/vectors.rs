//! Runs the test vectors natively.

use rate_limit::RateLimit;

#[test]
fn vectors() {
    vectors::filter("rate-limit", RateLimit::parse, |filter, state, message| {
        filter.passes(state, message.time.as_deref())
    });
}
