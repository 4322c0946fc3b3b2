//! Makes Cargo build the binary for the end-to-end tests in `tests/`.

use std::path::Path;

#[test]
fn binary_is_where_the_end_to_end_tests_look_for_it() {
    let this_test = std::env::current_exe().expect("the test has a path");
    let expected = this_test.ancestors().nth(5).expect("the test is in `build/PACKAGE/HASH/out`").join("tidegate");
    assert_eq!(Path::new(env!("CARGO_BIN_EXE_tidegate")), expected);
}
