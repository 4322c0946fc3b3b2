//! The registers of a unit, and the checks that concern several of them.

use std::collections::BTreeMap;
use std::rc::Rc;

use modbus_client::{MAX_REGISTERS, Span};

use crate::access::Access;
use crate::register::Register;

/// Addresses that are never split between requests.
#[derive(Debug)]
pub(crate) struct Field {
    pub(crate) span: Span,
    /// Whether starting a request here would separate a value from its scale register.
    pub(crate) is_tied_to_previous: bool,
    /// Whether the gap before this field has a write-only register, which no request may span.
    pub(crate) follows_write_only: bool,
}

/// Registers that have unique names and do not overlap. Several units can share a map.
#[derive(Debug, Default)]
pub(crate) struct RegisterMap {
    /// Sorted by table and address.
    pub(crate) registers: Vec<Rc<Register>>,
    /// Those that are not write-only, in the same order.
    pub(crate) polled: Vec<Rc<Register>>,
    pub(crate) writable: Vec<Rc<Register>>,
    /// What a poll reads, in the same order.
    pub(crate) fields: Vec<Field>,
}

impl RegisterMap {
    pub(crate) fn new(mut registers: Vec<Rc<Register>>) -> Result<Self, String> {
        check_names(&registers)?;
        let writable = registers.iter().filter(|register| register.access.is_writable()).cloned().collect();
        registers.sort_by_key(|register| (register.span.table, register.span.address, register.part));
        let mut polled = registers.clone();
        polled.retain(|register| register.access != Access::WriteOnly);
        check_overlaps(&polled)?;
        let mut fields = collect_fields(&polled)?;
        for register in &polled {
            tie_to_scale_register(register, &mut fields);
        }
        for register in registers.iter().filter(|register| register.access == Access::WriteOnly) {
            let next = fields.partition_point(|field| field.span <= register.span);
            if let Some(field) = fields.get_mut(next) {
                field.follows_write_only = true;
            }
        }
        Ok(Self { registers, polled, writable, fields })
    }

    /// Returns the polled registers that start in `span`.
    pub(crate) fn within(&self, span: Span) -> &[Rc<Register>] {
        let position = |address: u32| {
            let is_before = |other: Span| (other.table, other.address.into()) < (span.table, address);
            self.polled.partition_point(|register| is_before(register.span))
        };
        &self.polled[position(span.address.into())..position(span.end())]
    }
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

/// Bits may lie inside another value, such as a status word. Values with `highAddress` enclose others.
fn check_overlaps(sorted: &[Rc<Register>]) -> Result<(), String> {
    let mut last_whole: Option<&Register> = None;
    let mut last_part: Option<&Register> = None;
    for register in sorted.iter().filter(|register| register.halves.is_none()) {
        let rival = if register.part.is_some() && register.span.count == 1 {
            last_part.replace(register).filter(|previous| previous.part == register.part)
        } else {
            last_whole.replace(register)
        };
        if let Some(rival) = rival.filter(|rival| rival.span.overlaps(register.span)) {
            return Err(describe_overlap(rival, register));
        }
    }
    Ok(())
}

fn describe_overlap(earlier: &Register, later: &Register) -> String {
    let advice = if later.part.is_some() {
        "did you mean another bit, byte or mask?".to_owned()
    } else if earlier.span.address == later.span.address {
        format!("did you mean the address {}, or another table?", earlier.span.end())
    } else {
        format!("did you mean the address {}, or a shorter type for `{}`?", earlier.span.end(), earlier.name)
    };
    let Register { name, origin, span, .. } = earlier;
    format!("{}: address: `{}` overlaps `{name}` ({origin}), which takes {span}; {advice}", later.origin, later.name)
}

fn collect_fields(registers: &[Rc<Register>]) -> Result<Vec<Field>, String> {
    let mut spans: Vec<_> = registers.iter().map(|register| register.span).collect();
    for scale in registers.iter().filter_map(|register| register.scale_register) {
        let position = spans.partition_point(|span| *span < scale);
        spans.insert(position, scale);
    }
    let mut fields: Vec<Field> = Vec::new();
    for span in spans {
        match fields.last_mut() {
            Some(last) if last.span.overlaps(span) => {
                last.span.count = last.span.count.max(span.address - last.span.address + span.count);
                if last.span.count > MAX_REGISTERS {
                    return Err(format!(
                        "highAddress: the values in {} are interleaved, but do not fit in one request; remove one",
                        last.span
                    ));
                }
            }
            _ => fields.push(Field { span, is_tied_to_previous: false, follows_write_only: false }),
        }
    }
    Ok(fields)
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
