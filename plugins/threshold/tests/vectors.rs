//! Runs the test vectors natively.

use kit::Reading;
use threshold::Threshold;

#[test]
fn vectors() {
    vectors::filter("threshold", Threshold::parse, |filter, state, message| {
        let fetch = |pointer: &str| message.json(pointer);
        let value = message.number(filter.pointer()).map(|rounded| Reading { rounded, fetch: &fetch });
        filter.passes(state, None, value)
    });
}
