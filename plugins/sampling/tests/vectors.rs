//! Runs the test vectors natively.

use sampling::Sampling;

#[test]
fn vectors() {
    vectors::filter("sampling", Sampling::parse, |filter, state, message| filter.passes(state, &message.source));
}
