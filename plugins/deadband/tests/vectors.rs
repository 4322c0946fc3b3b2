//! Runs the test vectors natively.

use deadband::Deadband;
use kit::Reading;

#[test]
fn vectors() {
    vectors::filter("deadband", Deadband::parse, |filter, state, message| {
        let fetch = |pointer: &str| message.json(pointer);
        let value = message.number(filter.pointer()).map(|rounded| Reading { rounded, fetch: &fetch });
        filter.passes(state, None, value)
    });
}
