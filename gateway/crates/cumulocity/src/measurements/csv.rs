//! Renders measurements as CSV, with one row for each series of each measurement.

use std::fmt::Write as _;
use std::sync::Arc;

use tidegate_base::json;
use tidegate_base::json::InvalidInput;
use tidegate_base::reading::for_each_value;
use tidegate_base::text::csv::push_field;
use tidegate_core::measurements::measurement::Measurement;

const HEADER_ROW: &str = "time,source,device_name,fragment.series,value,unit\n";

/// Renders the CSV table. `device_name` looks up the name of a device.
///
/// # Errors
/// If the table would exceed `max_bytes`.
pub(super) fn render(
    measurements: &[Measurement],
    device_name: impl Fn(u64) -> Option<Arc<str>>,
    max_bytes: usize,
) -> Result<String, InvalidInput> {
    let mut csv = HEADER_ROW.to_owned();
    for measurement in measurements {
        let json_text = format!("{{{}}}", String::from_utf8_lossy(&measurement.body));
        let mut time = String::new();
        json::for_each_field(&json_text, |name, raw| {
            if name == "time" {
                time = json::string(raw, "time")?.into_owned();
            }
            Ok(())
        })?;
        let device_name = device_name(measurement.source).unwrap_or_default();
        for_each_value(&json_text, |value| {
            let _ = write!(csv, "{time},{},", measurement.source);
            push_field(&device_name, &mut csv);
            csv.push(',');
            push_field(&format!("{}.{}", value.name.fragment, value.name.series), &mut csv);
            let rounded = value.number.to_string();
            let is_exact = json::compare_numbers(&rounded, value.text).is_eq();
            let _ = write!(csv, ",{},", if is_exact { &rounded } else { value.text });
            push_field(&value.unit, &mut csv);
            csv.push('\n');
            if csv.len() > max_bytes {
                return Err(InvalidInput::new(
                    "pageSize",
                    format!("the table is larger than {max_bytes} bytes, ask for a smaller page"),
                ));
            }
            Ok(())
        })?;
    }
    Ok(csv)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_series_has_a_row() {
        let body = r#""type":"t","time":"2026-03-01T12:00:00.000Z","c8y_T":{"T":{"value":1.5,"unit":"C"},"U":{"value":-2}},
            "a,b":{"c":{"value":7,"unit":"\"\n"}},"note":{"text":"x"}"#;
        let measurement = Measurement { id: 1, source: 7, kind: "t".into(), body: body.into() };
        let name = |id| (id == 7).then(|| "hall, pump".into());
        let expected = "time,source,device_name,fragment.series,value,unit\n\
            2026-03-01T12:00:00.000Z,7,\"hall, pump\",c8y_T.T,1.5,C\n\
            2026-03-01T12:00:00.000Z,7,\"hall, pump\",c8y_T.U,-2,\n\
            2026-03-01T12:00:00.000Z,7,\"hall, pump\",\"a,b.c\",7,\"\"\"\n\"\n";
        assert_eq!(render(std::slice::from_ref(&measurement), name, 1000).as_deref(), Ok(expected));
        assert_eq!(render(&[], name, 0).as_deref(), Ok(HEADER_ROW));
        let result = render(&[measurement], name, 100).map_err(|error| error.to_string());
        assert_eq!(result, Err("pageSize: the table is larger than 100 bytes, ask for a smaller page".into()));
    }
}
