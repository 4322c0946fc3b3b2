//! Answers an operator's queries, one after the other.

use std::rc::Rc;

use readings::settings::Settings;
use readings::text::{excerpt, push_string};

use super::browsing::{MAX_ANSWER_BYTES, browse, push_reading};
use super::context::{Stage, TaskContext};
use super::value_reader::ValueReader;
use super::variables::BATCH_SIZE;
use crate::binary::{DataValue, Error, NodeAddress, NodeId, Result, status};
use crate::connection::client::until;
use crate::connection::operations::ValueSource;
use crate::wit::{Answer, Query};

const OBJECTS: NodeId = NodeId::standard(85);
/// The gateway keeps at most this many queries pending.
const MAX_WAITING: usize = 8;
/// The gateway waits 20 seconds for an answer.
const MAX_BROWSING_MS: u64 = 12_000;

pub(crate) fn enqueue(context: &TaskContext, query: Query) {
    let mut queries = context.queries.borrow_mut();
    if queries.len() == MAX_WAITING {
        queries.remove(0);
    }
    queries.push((query, context.client.now()));
}

pub(crate) async fn run(context: Rc<TaskContext>) -> Result<()> {
    loop {
        until(&|| context.stage.get() >= Stage::Active && !context.queries.borrow().is_empty()).await;
        let (query, arrived_at) = context.queries.borrow_mut().remove(0);
        let response = match answer(&context, &query.request, arrived_at + MAX_BROWSING_MS).await {
            Err(error @ Error::Invalid(_)) => return Err(error),
            response => response.map_err(|error| error.to_string()),
        };
        context.answers.borrow_mut().push(Answer { id: query.id, response });
    }
}

async fn answer(context: &TaskContext, request: &str, deadline: u64) -> Result<String> {
    let fields = Settings::parse(request, &["browse", "recursive", "read"])
        .map_err(|_| r#"a query is {"browse": NODE or null, "recursive": false} or {"read": [NODE]}"#)?;
    if let Some(nodes) = fields.read::<Vec<String>, _>("read", Ok)? {
        return read(context, &nodes).await;
    }
    let start = match fields.text("browse", NodeAddress::parse)? {
        Some(address) => context.namespaces.borrow().resolve_unpinned(&address)?,
        None => OBJECTS,
    };
    browse(context, start, fields.flag("recursive")?.unwrap_or(false), deadline).await
}

async fn read(context: &TaskContext, nodes: &[String]) -> Result<String> {
    if nodes.len() > BATCH_SIZE {
        return Err(format!("read: has more than {BATCH_SIZE} nodes").into());
    }
    let mut ids = Vec::new();
    for node in nodes {
        let address = NodeAddress::parse(node).map_err(|error| format!("read: {} {error}", excerpt(node)))?;
        ids.push(context.namespaces.borrow().resolve_unpinned(&address).ok());
    }
    let known: Vec<_> = ids.iter().flatten().cloned().collect();
    let mut values = ValueReader::new(ValueSource::Equipment).read(context, &known).await?.into_iter();
    let mut entries = Vec::new();
    for (node, id) in nodes.iter().zip(ids) {
        let data = id.and_then(|_| values.next()).unwrap_or(DataValue::failed(status::NODE_ID_UNKNOWN));
        let mut entry = r#"{"node":"#.to_owned();
        push_string(node, &mut entry);
        push_reading(&data, &mut entry);
        entries.push(entry + "}");
    }
    if entries.iter().map(String::len).sum::<usize>() > MAX_ANSWER_BYTES {
        return Err("read: the values are too large; ask for fewer".into());
    }
    Ok(format!(r#"{{"nodes":[{}]}}"#, entries.join(",")))
}
