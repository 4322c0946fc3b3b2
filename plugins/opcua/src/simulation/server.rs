//! The services of the simulated server.

use std::collections::{BTreeMap, BTreeSet};

use super::host::SERVER_CERTIFICATE;
use super::transport::Transport;
use crate::binary::{DataType, Namespace, NodeAddress, NodeId, Reader, Result, Status, Value, Writer, status};
use crate::connection::operations::Attribute;
use crate::connection::policy::{MODE_NONE, MODE_SIGN_AND_ENCRYPT, NO_POLICY, POLICIES, URI_PREFIX};
use crate::connection::service::Service::{self, *};
use crate::host::Host as _;

#[rustfmt::skip]
const SERVICES: [Service; 15] = [
    GetEndpoints, OpenSecureChannel, CloseSecureChannel, CreateSession, ActivateSession, CloseSession, Browse,
    BrowseNext, TranslateBrowsePaths, Read, Write, CreateMonitoredItems, CreateSubscription, ModifySubscription,
    Publish,
];
const SUBSCRIPTION_ID: u32 = 9;

type ResponseEditor = Box<dyn FnMut(Service, &mut Vec<u8>)>;

pub(crate) struct Server {
    pub(crate) transport: Transport,
    pub(super) unix_ms: i64,
    pub(crate) clock_offset: i64,
    pub(crate) certificate: Vec<u8>,
    pub(crate) policies: Vec<&'static str>,
    /// Left out of the endpoints on a channel without security.
    pub(crate) hidden_policy: &'static str,
    /// The kind and the policy of each.
    pub(crate) logins: Vec<(u32, &'static str)>,
    pub(crate) lifetime_ms: u32,
    pub(crate) max_operations: usize,
    pub(crate) namespaces: Vec<&'static str>,
    /// Encoded DataValues, by node id.
    pub(crate) variables: BTreeMap<String, Vec<u8>>,
    /// The id of the data type and the ValueRank, by node id. Other variables are declared as what they hold.
    pub(crate) declarations: BTreeMap<String, (&'static str, i64)>,
    pub(crate) supertypes: BTreeMap<&'static str, &'static str>,
    /// The variables below other variables, by node id.
    pub(crate) children: BTreeMap<&'static str, Vec<&'static str>>,
    /// Reading or writing one of these nodes takes `dead_node_ms`, and fails.
    pub(crate) dead_nodes: BTreeSet<String>,
    pub(crate) dead_node_ms: i64,
    /// What every request for values takes.
    pub(crate) latency_ms: i64,
    /// Whether the server answers nothing else while it works on a request.
    pub(crate) is_sequential: bool,
    pub(crate) is_secure_only: bool,
    pub(crate) min_interval_ms: f64,
    pub(crate) max_queue_size: u32,
    /// How long the current request takes.
    delay_ms: i64,
    delayed: Vec<DelayedResponse>,
    pub(crate) ignores_writes: bool,
    pub(crate) write_status: Status,
    pub(crate) has_endless_folders: bool,
    pub(crate) refusal: Option<(Service, Status)>,
    /// Sees each response before it is signed. An empty one is not sent.
    pub(crate) edit: ResponseEditor,
    pub(crate) calls: Vec<(Service, Status)>,
    pub(crate) subscription: Subscription,
}

struct DelayedResponse {
    due: i64,
    service: Service,
    id: u32,
    status: Status,
    body: Writer,
}

#[derive(Default)]
pub(crate) struct Subscription {
    /// The handle, the node and the last reported value of each.
    pub(crate) items: Vec<(u32, String, Vec<u8>)>,
    /// The id and the time of the waiting request.
    pub(crate) request: Option<(u32, i64)>,
    pub(crate) sequence: u32,
    keep_alive_ms: i64,
}

pub(crate) fn encode(value: &Value, data_type: DataType) -> Vec<u8> {
    Writer::default().data_value(value, data_type).0.clone()
}

pub(crate) fn encode_status(status: Status) -> Vec<u8> {
    Writer::default().u8(2).u32(status.0).0.clone()
}

fn parse_id(text: &str) -> Result<NodeId> {
    let NodeAddress { namespace: Namespace::Index(namespace), identifier } = NodeAddress::parse(text)? else {
        return Err("a node needs an index".into());
    };
    Ok(NodeId { namespace, identifier })
}

impl Server {
    pub(super) fn new() -> Self {
        Self {
            transport: Transport::new(),
            unix_ms: 0,
            clock_offset: 0,
            certificate: [SERVER_CERTIFICATE, b" and its issuer"].concat(),
            policies: POLICIES.iter().map(|policy| policy.name).chain([NO_POLICY]).rev().collect(),
            hidden_policy: "",
            logins: vec![(0, NO_POLICY), (1, "Basic256Sha256")],
            lifetime_ms: 3_600_000,
            max_operations: usize::MAX,
            namespaces: vec!["http://opcfoundation.org/UA/", "urn:plc", "urn:other"],
            variables: BTreeMap::from([("ns=1;s=level".to_owned(), encode(&Value::Double(1.5), DataType::Double))]),
            declarations: BTreeMap::new(),
            supertypes: BTreeMap::new(),
            children: BTreeMap::new(),
            dead_nodes: BTreeSet::new(),
            dead_node_ms: 1000,
            latency_ms: 0,
            is_sequential: false,
            is_secure_only: false,
            min_interval_ms: 0.0,
            max_queue_size: u32::MAX,
            delay_ms: 0,
            delayed: Vec::new(),
            ignores_writes: false,
            write_status: Status::default(),
            has_endless_folders: false,
            refusal: None,
            edit: Box::new(|_, _| {}),
            calls: Vec::new(),
            subscription: Subscription::default(),
        }
    }

    pub(super) fn accept(&mut self) {
        self.transport = Transport::new();
        self.subscription = Subscription::default();
        self.delayed.clear();
    }

    /// Answers what has arrived. The client's requests can be invalid only if a response has been damaged.
    pub(crate) fn serve(&mut self) -> Result<()> {
        let now = self.unix_ms;
        for response in Vec::from_iter(self.delayed.extract_if(.., |response| response.due <= now)) {
            self.respond(response.service, response.id, response.status, &response.body);
        }
        while (self.delayed.is_empty() || !self.is_sequential)
            && let Some((id, request)) = self.transport.next_request()?
        {
            let mut request = Reader::new(&request);
            let kind = request.node_id()?;
            let service = SERVICES
                .into_iter()
                .find(|service| NodeId::standard(*service as u32) == kind)
                .ok_or("unknown service")?;
            request.node_id()?;
            request.take(27)?; // the rest of the request header
            let mut body = Writer::default();
            match self.refusal {
                Some((refused, status)) if refused == service => self.respond(service, id, status, &body),
                _ if service == Publish => self.subscription.request = Some((id, self.unix_ms)),
                _ => {
                    let status = self.call(service, &mut request, &mut body)?;
                    match std::mem::take(&mut self.delay_ms) {
                        0 => self.respond(service, id, status, &body),
                        delay_ms => {
                            self.delayed.push(DelayedResponse { due: now + delay_ms, service, id, status, body });
                        }
                    }
                }
            }
        }
        self.publish();
        Ok(())
    }

    fn respond(&mut self, service: Service, id: u32, status: Status, body: &Writer) {
        self.calls.push((service, status));
        let mut response = Writer::default();
        response.node_id(&service.response_id()).time(self.unix_ms + self.clock_offset).u32(id).u32(status.0);
        response.u8(0).null().no_extension_object().raw(&body.0);
        (self.edit)(service, &mut response.0);
        match service {
            OpenSecureChannel => self.transport.send_chunk(b"OPNF", id, &response.0),
            _ => self.transport.send_message(id, &response.0),
        }
    }

    fn call(&mut self, service: Service, request: &mut Reader<'_>, body: &mut Writer) -> Result<Status> {
        match service {
            OpenSecureChannel if !self.offers_policy_of_channel() => return Ok(status::SECURITY_POLICY_REJECTED),
            OpenSecureChannel => self.transport.issue_token(request, body, self.lifetime_ms)?,
            GetEndpoints => self.write_endpoints(body),
            CreateSession => self.create_session(request, body)?,
            CreateSubscription => self.revise_subscription(request, body.u32(SUBSCRIPTION_ID))?,
            ModifySubscription => {
                request.u32()?;
                self.revise_subscription(request, body)?;
            }
            Browse | BrowseNext => self.browse(service, request, body)?,
            Read | Write | TranslateBrowsePaths | CreateMonitoredItems => {
                request.take(match service {
                    Read => 12,
                    CreateMonitoredItems => 8,
                    _ => 0,
                })?;
                let count = request.length()?;
                if count > self.max_operations {
                    return Ok(status::TOO_MANY_OPERATIONS);
                }
                body.length(count);
                (0..count).try_for_each(|_| self.operate(service, request, body))?;
            }
            ActivateSession | CloseSession | CloseSecureChannel | Publish => {}
        }
        Ok(Status::default())
    }

    fn offers_policy_of_channel(&self) -> bool {
        match &self.transport.security {
            Some(security) => self.policies.contains(&security.policy.name),
            None => !self.is_secure_only,
        }
    }

    fn revise_subscription(&mut self, request: &mut Reader<'_>, body: &mut Writer) -> Result<()> {
        let interval_ms = request.f64()?.max(self.min_interval_ms);
        let lifetime_count = request.u32()?;
        let keep_alive_count = request.u32()?;
        self.subscription.keep_alive_ms = (interval_ms * f64::from(keep_alive_count)) as i64;
        body.f64(interval_ms).u32(lifetime_count).u32(keep_alive_count);
        Ok(())
    }

    fn write_endpoints(&self, body: &mut Writer) {
        let is_secure = self.transport.security.is_some();
        let policies = self.policies.iter().filter(|policy| is_secure || **policy != self.hidden_policy);
        body.length(policies.clone().count());
        for &policy in policies {
            body.null().null().null().localized_text("PLC").u32(0).null().null().null().bytes(&self.certificate);
            body.u32(if policy == NO_POLICY { MODE_NONE } else { MODE_SIGN_AND_ENCRYPT });
            body.text(&[URI_PREFIX, policy].concat()).length(self.logins.len());
            for (kind, policy) in &self.logins {
                body.text("login").u32(*kind).null().null().text(&[URI_PREFIX, policy].concat());
            }
            body.null().u8(0);
        }
    }

    fn create_session(&self, request: &mut Reader<'_>, body: &mut Writer) -> Result<()> {
        request.bytes()?;
        request.bytes()?;
        request.localized_text()?;
        request.take(20)?; // applicationType to serverUri
        request.bytes()?;
        request.bytes()?;
        let nonce = request.bytes()?;
        let challenge = [request.bytes()?, nonce].concat();
        let Transport { host, security, .. } = &self.transport;
        body.standard_id(1).standard_id(2).f64(30_000.0).bytes(&host.random_bytes(32)).bytes(&self.certificate);
        self.write_endpoints(body);
        let signature = security.as_ref().map(|security| host.sign(security.policy.signature, &challenge));
        body.null().null().bytes(&signature.transpose()?.unwrap_or_default());
        Ok(())
    }

    fn operate(&mut self, service: Service, request: &mut Reader<'_>, body: &mut Writer) -> Result<()> {
        let node = request.expanded_node_id()?.0.to_string();
        match service {
            Read => {
                let attribute = request.u32()?;
                request.take(10)?; // indexRange and dataEncoding
                if attribute != Attribute::Value as u32 {
                    body.raw(&self.read_attribute(&node, attribute)?);
                    return Ok(());
                }
                if self.dead_nodes.contains(&node) {
                    self.delay_ms += self.dead_node_ms;
                } else if node.starts_with("ns=") {
                    self.delay_ms = self.delay_ms.max(self.latency_ms);
                }
                body.raw(&self.read(&node));
            }
            Write if self.dead_nodes.contains(&node) => {
                self.delay_ms += self.dead_node_ms;
                body.u32(status::NO_COMMUNICATION.0);
            }
            Write => {
                request.take(8)?;
                if !self.ignores_writes {
                    self.variables.insert(node, request.rest().to_vec());
                }
                body.u32(self.write_status.0);
            }
            TranslateBrowsePaths => {
                request.take(8)?;
                request.qualified_name()?;
                body.u32(0).length(1).standard_id(1).null();
            }
            _ => {
                request.take(18)?; // attributeId to monitoringMode
                self.subscription.items.push((request.u32()?, node, Vec::new()));
                let sampling_ms = request.f64()?.max(self.min_interval_ms);
                request.extension_object()?;
                let queue_size = request.u32()?.min(self.max_queue_size);
                request.u8()?;
                body.u32(0).u32(1).f64(sampling_ms).u32(queue_size).no_extension_object();
            }
        }
        Ok(())
    }

    /// Attributes other than the data type and the rank read as the value.
    fn read_attribute(&self, node: &str, attribute: u32) -> Result<Vec<u8>> {
        const IS_ARRAY: u8 = 0x80;
        let (data_type, rank) = match (self.declarations.get(node), self.variables.get(node).map(Vec::as_slice)) {
            (Some((data_type, rank)), _) => (parse_id(data_type)?, *rank),
            (None, Some([fields, mask, ..])) if fields & 1 != 0 => {
                (NodeId::standard((mask & 0x3F).into()), if mask & IS_ARRAY == 0 { -1 } else { 1 })
            }
            _ => return Ok(self.read(node)),
        };
        Ok(match attribute {
            _ if attribute == Attribute::ValueRank as u32 => encode(&Value::Signed(rank), DataType::Int32),
            _ if attribute == Attribute::DataType as u32 => {
                Writer(vec![1, DataType::NodeId as u8]).node_id(&data_type).0.clone()
            }
            _ => self.read(node),
        })
    }

    fn read(&self, node: &str) -> Vec<u8> {
        if self.dead_nodes.contains(node) {
            return encode_status(status::NO_COMMUNICATION);
        }
        if node != "i=2255" {
            return self.variables.get(node).cloned().unwrap_or_else(|| encode_status(status::NODE_ID_UNKNOWN));
        }
        let mut array = Writer(vec![1, 0x80 | DataType::String as u8]);
        array.length(self.namespaces.len());
        for uri in &self.namespaces {
            array.text(uri);
        }
        array.0
    }

    /// Every folder has a subfolder on its first page, and all variables without a parent on its second.
    fn browse(&self, service: Service, request: &mut Reader<'_>, body: &mut Writer) -> Result<()> {
        let mut start = String::new();
        if service == Browse {
            request.take(22)?; // the view, the page size and the count
            start = request.expanded_node_id()?.0.to_string();
        }
        let folder = format!("ns=1;i={}", if self.has_endless_folders { self.calls.len() } else { 0 });
        let is_child = |node: &&str| self.children.values().any(|children| children.contains(node));
        let (continuation, class, nodes) = match (self.supertypes.get(&*start), self.children.get(&*start)) {
            (Some(supertype), _) => ("", 64, vec![*supertype]),
            (_, Some(children)) => ("", 2, children.clone()),
            _ if service == Browse => ("more", 1, vec![folder.as_str()]),
            _ => ("", 2, self.variables.keys().map(String::as_str).filter(|node| !is_child(node)).collect()),
        };
        body.length(1).u32(0).text(continuation).length(nodes.len());
        for node in nodes {
            let label = node.split_once(";s=").map_or("Folder", |(_, name)| name);
            body.standard_id(35).flag(true).node_id(&parse_id(node)?);
            body.u16(0).null().localized_text(label).u32(class).standard_id(0);
        }
        Ok(())
    }

    fn publish(&mut self) {
        let Some((id, requested_at)) = self.subscription.request else { return };
        let mut items = std::mem::take(&mut self.subscription.items);
        let mut changes = Vec::new();
        for (handle, node, reported) in &mut items {
            let current = self.read(node);
            if current != *reported {
                changes.push([&handle.to_le_bytes()[..], &current].concat());
                *reported = current;
            }
        }
        self.subscription.items = items;
        if changes.is_empty() && self.unix_ms < requested_at + self.subscription.keep_alive_ms {
            return;
        }
        let mut body = Writer::default();
        body.u32(SUBSCRIPTION_ID).null().flag(false).u32(self.subscription.sequence + 1).time(self.unix_ms);
        body.length(changes.len().min(1));
        if !changes.is_empty() {
            self.subscription.sequence += 1;
            body.extension_object(811, Writer::default().length(changes.len()).raw(&changes.concat()));
        }
        self.subscription.request = None;
        self.respond(Publish, id, Status::default(), &body);
    }
}
