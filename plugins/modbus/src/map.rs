//! The registers of a unit, and the checks that concern several of them.

use std::collections::BTreeMap;
use std::rc::Rc;

use modbus_client::{MAX_REGISTERS, Span};

use crate::register::Register;

/// Addresses that are never split between requests.
#[derive(Debug)]
pub(crate) struct Field {
    pub(crate) span: Span,
    /// Whether starting a request here would separate a value from its scale register.
    pub(crate) is_tied_to_previous: bool,
}

/// Registers that have unique names and do not overlap. Several units can share a map.
#[derive(Debug, Default)]
pub(crate) struct RegisterMap {
    /// Sorted by table and address.
    pub(crate) registers: Vec<Rc<Register>>,
    pub(crate) writable: Vec<Rc<Register>>,
    /// What a poll reads, in the same order.
    pub(crate) fields: Vec<Field>,
}

impl RegisterMap {
    pub(crate) fn new(mut registers: Vec<Rc<Register>>) -> Result<Self, String> {
        check_names(&registers)?;
        let writable = registers.iter().filter(|register| register.is_writable).cloned().collect();
        registers.sort_by_key(|register| (register.span.table, register.span.address, register.part));
        check_overlaps(&registers)?;
        let mut fields = collect_fields(&registers);
        for register in &registers {
            tie_to_scale_register(register, &mut fields);
        }
        Ok(Self { registers, writable, fields })
    }

    /// Returns the registers that start in `span`.
    pub(crate) fn within(&self, span: Span) -> &[Rc<Register>] {
        let position = |address: u32| {
            let is_before = |other: Span| (other.table, other.address.into()) < (span.table, address);
            self.registers.partition_point(|register| is_before(register.span))
        };
        &self.registers[position(span.address.into())..position(span.end())]
    }
}

/// Whether `later`, which does not start before `earlier`, starts inside it.
fn overlaps(earlier: Span, later: Span) -> bool {
    earlier.table == later.table && u32::from(later.address) < earlier.end()
}

fn check_names(registers: &[Rc<Register>]) -> Result<(), String> {
    let mut origins = BTreeMap::new();
    for register in registers {
        let Register { name, origin, .. } = &**register;
        if let Some(first) = origins.insert(name, origin) {
            return Err(format!(
                "{origin}: name: `{name}` is already used ({first}); choose another, such as {name}_2"
            ));
        }
    }
    Ok(())
}

/// A bit or a byte may lie inside another value, such as a status word.
fn check_overlaps(sorted: &[Rc<Register>]) -> Result<(), String> {
    let mut last_whole: Option<&Register> = None;
    let mut last_part: Option<&Register> = None;
    for register in sorted {
        let rival = if register.part.is_some() && register.span.count == 1 {
            last_part.replace(register).filter(|previous| previous.part == register.part)
        } else {
            last_whole.replace(register)
        };
        if let Some(rival) = rival.filter(|rival| overlaps(rival.span, register.span)) {
            return Err(describe_overlap(rival, register));
        }
    }
    Ok(())
}

fn describe_overlap(earlier: &Register, later: &Register) -> String {
    let advice = if later.part.is_some() {
        "did you mean another bit or byte?".to_owned()
    } else if earlier.span.address == later.span.address {
        format!("did you mean the address {}, or another table?", earlier.span.end())
    } else {
        format!("did you mean the address {}, or a shorter type for `{}`?", earlier.span.end(), earlier.name)
    };
    let Register { name, origin, span, .. } = earlier;
    format!("{}: address: `{}` overlaps `{name}` ({origin}), which takes {span}; {advice}", later.origin, later.name)
}

fn collect_fields(registers: &[Rc<Register>]) -> Vec<Field> {
    let mut spans: Vec<_> = registers.iter().map(|register| register.span).collect();
    for scale in registers.iter().filter_map(|register| register.scale_register) {
        let position = spans.partition_point(|span| *span < scale);
        spans.insert(position, scale);
    }
    let mut fields: Vec<Field> = Vec::new();
    for span in spans {
        match fields.last_mut() {
            // Only single registers can overlap something, so one span contains the other.
            Some(last) if overlaps(last.span, span) => last.span.count = last.span.count.max(span.count),
            _ => fields.push(Field { span, is_tied_to_previous: false }),
        }
    }
    fields
}

fn tie_to_scale_register(register: &Register, fields: &mut [Field]) {
    let is_near = |scale: &Span| scale.address.abs_diff(register.span.address) < MAX_REGISTERS;
    let Some(scale) = register.scale_register.filter(is_near) else { return };
    let index_after = |span: Span| {
        fields.partition_point(|field| (field.span.table, field.span.address) <= (span.table, span.address))
    };
    let between = index_after(scale.min(register.span))..index_after(scale.max(register.span));
    for field in &mut fields[between] {
        field.is_tied_to_previous = true;
    }
}
