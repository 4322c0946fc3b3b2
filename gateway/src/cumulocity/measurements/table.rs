//! Renders measurements as CSV, with one row for each series of each measurement.

use std::fmt::Write as _;
use std::sync::Arc;

use super::measurement::Measurement;
use super::series::each_point;
use crate::base::json;
use crate::base::json::InvalidInput;

const HEAD: &str = "time,source,device_name,fragment.series,value,unit\n";

/// Renders the CSV table. `name` looks up the name of a device.
///
/// # Errors
/// If the table would exceed `max_bytes`.
pub(super) fn render(
    measurements: &[Measurement],
    name: impl Fn(u64) -> Option<Arc<str>>,
    max_bytes: usize,
) -> Result<String, InvalidInput> {
    let mut table = HEAD.to_owned();
    for measurement in measurements {
        let members = format!("{{{}}}", String::from_utf8_lossy(&measurement.body));
        let mut time = String::new();
        json::for_each_field(&members, |name, raw| {
            if name == "time" {
                time = json::string(raw, "time")?.into_owned();
            }
            Ok(())
        })?;
        let name = name(measurement.source).unwrap_or_default();
        each_point(&members, |point| {
            let _ = write!(table, "{time},{},", measurement.source);
            push_field(&name, &mut table);
            table.push(',');
            push_field(&format!("{}.{}", point.fragment, point.series), &mut table);
            let rounded = point.value.to_string();
            let is_exact = json::compare_numbers(&rounded, point.text).is_eq();
            let _ = write!(table, ",{},", if is_exact { &rounded } else { point.text });
            push_field(&point.unit, &mut table);
            table.push('\n');
            if table.len() > max_bytes {
                return Err(InvalidInput::new(
                    "pageSize",
                    format!("the table is larger than {max_bytes} bytes, ask for a smaller page"),
                ));
            }
            Ok(())
        })?;
    }
    Ok(table)
}

fn push_field(text: &str, table: &mut String) {
    if text.contains([',', '"', '\n', '\r']) {
        let _ = write!(table, "\"{}\"", text.replace('"', "\"\""));
    } else {
        table.push_str(text);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_series_has_a_row() {
        let body = r#""type":"t","time":"2026-03-01T12:00:00.000Z","c8y_T":{"T":{"value":1.5,"unit":"C"},"U":{"value":-2}},
            "a,b":{"c":{"value":7,"unit":"\"\n"}},"note":{"text":"x"}"#;
        let one = Measurement { id: 1, source: 7, kind: "t".into(), body: body.into() };
        let name = |id| (id == 7).then(|| "hall, pump".into());
        let expected = "time,source,device_name,fragment.series,value,unit\n\
            2026-03-01T12:00:00.000Z,7,\"hall, pump\",c8y_T.T,1.5,C\n\
            2026-03-01T12:00:00.000Z,7,\"hall, pump\",c8y_T.U,-2,\n\
            2026-03-01T12:00:00.000Z,7,\"hall, pump\",\"a,b.c\",7,\"\"\"\n\"\n";
        assert_eq!(render(std::slice::from_ref(&one), name, 1000).as_deref(), Ok(expected));
        assert_eq!(render(&[], name, 0).as_deref(), Ok(HEAD));
        let refused = render(&[one], name, 100).map_err(|error| error.to_string());
        assert_eq!(refused, Err("pageSize: the table is larger than 100 bytes, ask for a smaller page".into()));
    }
}
