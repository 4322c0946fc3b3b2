//! Runs the test vectors natively.

use deadband::Deadband;
use kit::Reading;

#[test]
fn vectors() {
    let parse = |settings: &str| Deadband::parse(settings, vectors::convert_unit);
    vectors::fallible_filter("deadband", parse, |filter, state, message| {
        let mut pointers = filter.pointers();
        let number = pointers.next().and_then(|pointer| message.number(pointer));
        let unit = pointers.next().and_then(|pointer| message.text(pointer)).unwrap_or_default();
        let fetch = |pointer: &str| message.json(pointer);
        filter.passes(state, None, number.map(|rounded| Reading { rounded, unit, fetch: &fetch }))
    });
}
