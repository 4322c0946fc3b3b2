//! Runs the test vectors natively.

use unit_conversion::UnitConversion;

#[test]
fn vectors() {
    let parse = |settings: &str| UnitConversion::parse(settings, vectors::convert_unit);
    vectors::transform("unit-conversion", parse, |conversion, body| {
        Ok(conversion.apply(body)?.unwrap_or_else(|| body.to_owned()))
    });
}
