//! Tells the user how each series of a file is understood, and which are left out.

use tidegate_base::time::timestamps::format_ms;
use tidegate_csv::{CsvFile, CsvTable};
use tidegate_plugin::DeviceValue;

use super::targets::Target;
use crate::cli::terminal::{optional_cell, table};

/// The table of `--dry-run`. `selected` has the indexes of the series in `content`.
pub(super) fn describe(file: &CsvFile<'_>, targets: &[Target], selected: &[usize], content: &CsvTable) -> Vec<String> {
    let mut periods: Vec<Option<(i64, i64)>> = vec![None; selected.len()];
    for sample in content.samples.iter().filter(|sample| matches!(sample.value, Some(DeviceValue::Number(_)))) {
        periods[sample.series].get_or_insert((sample.time_ms, sample.time_ms)).1 = sample.time_ms;
    }
    let rows = file.series().iter().zip(targets).enumerate().map(|(index, (series, target))| {
        let position = selected.binary_search(&index).ok();
        let format = position.map(|position| &content.formats[position]);
        let period = position.and_then(|position| periods[position]);
        let file_unit = format.map_or("", |format| &format.unit);
        let unit = match target {
            Target::Existing { unit, .. } if file_unit.is_empty() => unit.clone(),
            Target::Existing { unit, .. } if !unit.is_empty() && unit != file_unit => format!("{file_unit} to {unit}"),
            _ => file_unit.to_owned(),
        };
        let example = format.and_then(|format| format.example.as_ref());
        vec![
            series.name.clone(),
            describe_target(target),
            optional_cell(Some(unit).filter(|unit| !unit.is_empty())),
            optional_cell(example.map(|(text, number)| format!("'{text}' is {number}"))),
            optional_cell(period.map(|(first_ms, _)| format_ms(first_ms))),
            optional_cell(period.map(|(_, last_ms)| format_ms(last_ms))),
            series.number_count().to_string(),
        ]
    });
    let mut lines = table(&["SERIES", "VALUE", "UNIT", "NUMBERS", "FIRST", "LAST", "READINGS"], 6, rows);
    lines.push(format!("times: {}", content.time_example));
    lines
}

fn describe_target(target: &Target) -> String {
    match target {
        Target::Existing { value, .. } => value.to_string(),
        Target::Missing { value, .. } => format!("{value} (new)"),
        Target::NoNumber => "left out: no number".to_owned(),
        Target::Unmapped | Target::Excluded => "left out".to_owned(),
    }
}

/// Says why no series is imported, from the result of [`left_out`].
pub(super) fn explain_empty_import(left_out: &[String]) -> String {
    if left_out.is_empty() {
        return "--map leaves out every series".to_owned();
    }
    format!("the file has only {}", left_out.join("; and "))
}

/// Names each kind of series that is left out without the user's choice, and says how to import it.
pub(super) fn left_out(file: &CsvFile<'_>, targets: &[Target], creates: bool) -> Vec<String> {
    let list = |is_listed: &dyn Fn(&Target) -> bool| {
        let names = file.list((0..targets.len()).filter(|index| is_listed(&targets[*index])));
        Some(names).filter(|names| !names.is_empty())
    };
    let mut lines = Vec::new();
    if let Some(names) = list(&|target| matches!(target, Target::Unmapped)) {
        lines.push(format!(
            "columns that are not DEVICE/VALUE: {names}; add --map 'COLUMN=DEVICE/VALUE', --device with the \
             device of all columns, or --all if the file names their devices"
        ));
    }
    let proposal = targets.iter().find(|target| matches!(target, Target::Missing { .. })).filter(|_| !creates);
    if let Some((names, Target::Missing { value, .. })) =
        list(&|target| matches!(target, Target::Missing { .. })).zip(proposal)
    {
        lines.push(format!(
            "series that match no value: {names}; add --create for new values such as {value}, or --map \
             'SERIES=DEVICE/VALUE'; --dry-run shows the proposed names"
        ));
    }
    if let Some(names) = list(&|target| matches!(target, Target::NoNumber)) {
        lines
            .push(format!("on/off and text values: {names}; if one has numbers with a unit, add --unit 'SERIES=UNIT'"));
    }
    lines
}
