//! Converts values to and from the columns of `cells` in `wit/script-runner/runner.wit`.

use crate::sandbox::guest::refusal_fault;
use crate::{DeviceValue, PluginFault};

const NUMBER: u8 = 0;
const ON_OFF: u8 = 1;
const TEXT: u8 = 2;
const FAULT: u8 = 3;

/// The kinds, the numbers and the texts.
type Cells<T> = (Vec<u8>, Vec<u8>, Vec<T>);

pub(super) fn encode<'a>(values: impl Iterator<Item = &'a DeviceValue>) -> Cells<&'a str> {
    let (mut kinds, mut numbers, mut texts) = Cells::default();
    for value in values {
        let (kind, number) = match value {
            DeviceValue::Number(number) => (NUMBER, *number),
            DeviceValue::OnOff(is_on) => (ON_OFF, f64::from(*is_on)),
            DeviceValue::Text(text) => {
                texts.push(&**text);
                (TEXT, (texts.len() - 1) as f64)
            }
        };
        kinds.push(kind);
        numbers.extend_from_slice(&number.to_le_bytes());
    }
    (kinds, numbers, texts)
}

/// Checks each cell, because the runner's memory is shared with the users' code.
pub(super) fn decode((kinds, numbers, texts): &Cells<String>) -> Vec<Result<DeviceValue, PluginFault>> {
    let (numbers, _) = numbers.as_chunks();
    let decode_cell = |(kind, bytes): (&u8, &[u8; 8])| {
        let number = f64::from_le_bytes(*bytes);
        match (*kind, texts.get(number as usize)) {
            (NUMBER, _) if number.is_finite() => Ok(DeviceValue::Number(number)),
            (ON_OFF, _) => Ok(DeviceValue::OnOff(number != 0.0)),
            (TEXT, Some(text)) => Ok(DeviceValue::Text(text.as_str().into())),
            (FAULT, Some(text)) => Err(refusal_fault(text)),
            _ => Err(PluginFault::Output("an invalid value".into())),
        }
    };
    kinds.iter().zip(numbers).map(decode_cell).collect()
}
