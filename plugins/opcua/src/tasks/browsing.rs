//! Lists the objects and variables below a node (Part 4, 5.8.2), breadth first. A server's references can form cycles
//! and need not end, so the count, the size, the depth and the time are limited.

use std::collections::{HashSet, VecDeque};

use readings::text::push_string;

use super::context::TaskContext;
use super::references::{Reference, children_request};
use super::value_reader::ValueReader;
use super::variables::{BATCH_SIZE, Variable, add_samples, describe};
use crate::binary::{DataValue, Error, NodeId, Reader, Result, Value, Writer};
use crate::connection::operations::{Attribute, ValueSource};
use crate::connection::service::Service;
use crate::settings::{MAX_NAME_BYTES, is_reserved, to_value_name};
use crate::values::nodes::check_type;

const MAX_ENTRIES: usize = 2500;
const MAX_DEPTH: usize = 12;
/// The gateway takes 1 MiB from a step.
pub(super) const MAX_ANSWER_BYTES: usize = 900 << 10;
/// Leaves space for the number that makes a name unique.
const MAX_STEM_BYTES: usize = MAX_NAME_BYTES - 8;

/// Server and Aliases, whose hundreds of variables say nothing about the equipment.
const SKIPPED_FOLDERS: [NodeId; 2] = [NodeId::standard(2253), NodeId::standard(23_470)];
const CURRENT_WRITE: u64 = 2;

struct Child {
    id: NodeId,
    label: String,
    is_variable: bool,
}

struct Folder {
    id: NodeId,
    path: Vec<String>,
}

struct Listing<'a> {
    context: &'a TaskContext,
    is_recursive: bool,
    deadline: u64,
    folders: VecDeque<Folder>,
    /// These come last, so that their many elements cannot crowd out other variables.
    long_arrays: VecDeque<Folder>,
    values: ValueReader,
    seen: HashSet<NodeId>,
    names: HashSet<String>,
    /// JSON objects, separated by commas.
    entries: String,
    is_full: bool,
    is_truncated: bool,
}

pub(super) async fn browse(context: &TaskContext, start: NodeId, is_recursive: bool, deadline: u64) -> Result<String> {
    let mut listing = Listing {
        context,
        is_recursive,
        deadline,
        seen: HashSet::from([start.clone()]),
        folders: VecDeque::from([Folder { id: start, path: Vec::new() }]),
        long_arrays: VecDeque::new(),
        values: ValueReader::new(ValueSource::Cache),
        names: HashSet::new(),
        entries: String::new(),
        is_full: false,
        is_truncated: false,
    };
    while let Some(folder) = listing.folders.pop_front().or_else(|| listing.long_arrays.pop_front())
        && listing.may_continue()
    {
        match listing.add_folder(&folder).await {
            // A folder that is forbidden or has vanished costs only itself.
            Err(Error::Refused(..)) if !folder.path.is_empty() => listing.is_truncated = true,
            result => result?,
        }
    }
    Ok(format!(r#"{{"nodes":[{}],"truncated":{}}}"#, listing.entries, listing.is_truncated || listing.is_full))
}

impl Listing<'_> {
    /// Call this only if there is more to list.
    fn may_continue(&mut self) -> bool {
        self.is_full |= self.context.client.now() >= self.deadline;
        !self.is_full
    }

    async fn add_folder(&mut self, folder: &Folder) -> Result<()> {
        let client = &self.context.client;
        let mut response = client.call(Service::Browse, &children_request(&folder.id, BATCH_SIZE)).await?;
        loop {
            let mut body = response.body();
            body.expect_results(1)?;
            let status = body.status()?;
            if status.is_bad() {
                return Err(Service::Browse.refusal(status));
            }
            let continuation = body.bytes()?;
            let mut remaining = body.length()?;
            while remaining > 0 && self.may_continue() {
                let count = remaining.min(BATCH_SIZE);
                remaining -= count;
                let children = self.read_children(&mut body, count)?;
                self.add_children(folder, children).await?;
            }
            if continuation.is_empty() {
                return Ok(());
            }
            // A session has few continuation points, so an unused one is released.
            let is_released = !self.may_continue();
            let next = client
                .call(Service::BrowseNext, Writer::default().flag(is_released).length(1).bytes(continuation))
                .await;
            if is_released {
                return Ok(());
            }
            response = next?;
        }
    }

    /// Reads ReferenceDescriptions, and returns the targets that are new and on this server.
    fn read_children(&mut self, body: &mut Reader<'_>, count: usize) -> Result<Vec<Child>> {
        let mut children = Vec::new();
        for _ in 0..count {
            let Reference { target: Some(address), label, is_variable } = Reference::read(body)? else { continue };
            let Ok(id) = self.context.namespaces.borrow().resolve_unpinned(&address) else { continue };
            if self.seen.insert(id.clone()) {
                children.push(Child { id, label, is_variable });
            }
        }
        Ok(children)
    }

    async fn add_children(&mut self, parent: &Folder, children: Vec<Child>) -> Result<()> {
        let ids: Vec<_> = children.iter().filter(|child| child.is_variable).map(|child| child.id.clone()).collect();
        let mut variables = describe(self.context, &ids).await?;
        let access_levels = self.context.read(&ids, Attribute::UserAccessLevel).await?;
        add_samples(self.context, &mut self.values, &ids, &mut variables, &|_, _| true).await?;
        let mut details = variables.iter().zip(&access_levels);
        for child in children {
            let details = if child.is_variable { details.next() } else { None };
            // PLCs offer the fields of a structure as variables below it.
            let details = details.filter(|(variable, _)| !variable.sample.data_type.is_composite());
            let mut path = parent.path.clone();
            path.push(child.label);
            self.add_entry(&child.id, &path, details);
            if self.is_full {
                break;
            }
            let queue = match details {
                None => &mut self.folders,
                Some((variable, _)) if variable.sample.value == Value::LongArray => &mut self.long_arrays,
                Some(_) => continue,
            };
            if !self.is_recursive || SKIPPED_FOLDERS.contains(&child.id) {
                continue;
            }
            if path.len() < MAX_DEPTH {
                queue.push_back(Folder { id: child.id, path });
            } else {
                self.is_truncated = true;
            }
        }
        Ok(())
    }

    fn add_entry(&mut self, id: &NodeId, path: &[String], details: Option<(&Variable, &DataValue)>) {
        let mut entry = if self.entries.is_empty() { r#"{"path":"# } else { r#",{"path":"# }.to_owned();
        Value::Array(path.iter().cloned().map(Value::Text).collect()).push_json(&mut entry);
        push_field("node", &self.context.namespaces.borrow().address_of(id).to_string(), &mut entry);
        push_field("label", path.last().expect("invariant: a path ends with its node"), &mut entry);
        push_field("name", &self.suggest_name(path), &mut entry);
        push_field("kind", if details.is_some() { "variable" } else { "folder" }, &mut entry);
        if let Some((variable, access_level)) = details {
            push_variable(variable, access_level, &mut entry);
        }
        entry.push('}');
        if self.names.len() > MAX_ENTRIES || self.entries.len() + entry.len() > MAX_ANSWER_BYTES {
            self.is_full = true;
        } else {
            self.entries.push_str(&entry);
        }
    }

    fn suggest_name(&mut self, path: &[String]) -> String {
        let joined = path.join("_");
        // The end of a long path says the most.
        let stem = to_value_name(&joined[joined.ceil_char_boundary(joined.len().saturating_sub(MAX_STEM_BYTES))..]);
        let mut name = if is_reserved(&stem) { format!("{stem}_") } else { stem.clone() };
        let mut number = self.names.len();
        while self.names.contains(&name) {
            number += 1;
            name = format!("{stem}-{number}");
        }
        self.names.insert(name.clone());
        name
    }
}

fn push_field(name: &str, text: &str, out: &mut String) {
    out.extend([",\"", name, "\":"]);
    push_string(text, out);
}

fn push_variable(variable: &Variable, access_level: &DataValue, out: &mut String) {
    let Variable { exists, sample, is_array, unit, .. } = variable;
    push_field("type", &format!("{:?}{}", sample.data_type, if *is_array { "[]" } else { "" }), out);
    let is_supported = *exists && check_type(sample).is_ok();
    let may_write = matches!(access_level.value, Value::Unsigned(level) if level & CURRENT_WRITE != 0);
    let is_writable = may_write && !is_array && sample.data_type.is_writable();
    out.push_str(&format!(r#","supported":{is_supported},"writable":{is_writable},"unit":"#));
    unit.clone().map_or(Value::Null, Value::Text).push_json(out);
    push_reading(sample, out);
}

/// Appends the fields `value` and `status` to a JSON object.
pub(super) fn push_reading(data: &DataValue, out: &mut String) {
    out.push_str(r#","value":"#);
    let value = if data.status.is_bad() { &Value::Null } else { &data.value };
    value.push_json(out);
    push_field("status", &data.status.to_string(), out);
}
