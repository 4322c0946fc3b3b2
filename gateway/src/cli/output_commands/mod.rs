//! `tidegate output`: manage outputs, which the API calls outputs, and their dead letters.

mod display;
pub(super) mod held;
mod options;
mod queue_options;

use std::collections::BTreeMap;

use anyhow::{bail, ensure};
use bytes::Bytes;
use clap::builder::{NonEmptyStringValueParser, PossibleValuesParser};
use clap::{Args, Subcommand, value_parser};
use hyper::{Method, StatusCode};
use serde::Serialize;
use serde_json::{Value, json};
use tidegate_admin::api::devices::DEVICES_PATH;
use tidegate_admin::api::outputs::OUTPUTS_PATH;
use tidegate_admin::api::outputs::bodies::{NewOutput, OutputAttempt, OutputResponse, OutputUpdate};
use tidegate_admin::api::outputs::dead_letters::{DeadLetter, DeletedDeadLetters};
use tidegate_admin::api::outputs::queues::spec::OutputQueueSpec;
use tidegate_admin::api::topics::{Persistence, TOPICS_PATH, TopicWithConsumers};
use tidegate_base::telemetry::escape_controls;
use tidegate_core::paging::MAX_PAGE_SIZE;
use tidegate_core::subscriptions::errors::DISCARD_STATE_HINT;
use tidegate_core::subscriptions::subscription::check_output_name;
use tidegate_engine::output::formats;
use tidegate_server::http::request::encode_path_segment;

use self::display::{message_lines, output_lines, output_table, skip_lines};
use self::held::HeldCommand;
use self::options::OutputOptions;
use self::queue_options::QueueOptions;
use super::client::{self, ClientArgs, GatewayClient, decode, decode_all};
use super::terminal::{eprint, print, print_response, print_result};

/// `tidegate output`
#[derive(Args, Debug)]
pub(crate) struct OutputArgs {
    #[command(flatten)]
    gateway: ClientArgs,
    /// Print the gateway's response as JSON
    #[arg(long, global = true)]
    json: bool,
    /// The subscription whose queue the output reads instead of its own
    #[arg(long, global = true, value_name = "NAME")]
    subscription: Option<String>,
    #[command(subcommand)]
    command: OutputCommand,
}

#[derive(Subcommand, Debug)]
enum OutputCommand {
    /// List the outputs with their state and message counts
    List,
    /// Show an output's fields, counters and errors
    Show(OutputName),
    /// Create an output; --uri is required, with --format or --apis, except for Home Assistant
    Create(Box<CreateArgs>),
    /// Change the given options of an output; its waiting messages are kept
    Update(Box<UpdateArgs>),
    /// Delete an output with its waiting messages and dead letters
    Delete(OutputName),
    /// Pause an output; messages wait in its queue
    #[command(alias = "pause")]
    Disable(OutputName),
    /// Let a paused output continue
    #[command(alias = "resume")]
    Enable(OutputName),
    /// Send a test message; exits with 1 if the endpoint does not accept it
    Test(OutputName),
    /// Print the oldest messages that the endpoint refused for good, with its reasons
    DeadLetters {
        #[command(flatten)]
        output: OutputName,
        /// How many dead letters to print, up to 2000
        #[arg(long, value_name = "N", default_value_t = 100)]
        #[arg(value_parser = value_parser!(u32).range(1..=i64::from(MAX_PAGE_SIZE)))]
        limit: u32,
    },
    /// Send dead letters again; exits with 1 if one is not delivered
    Retry(DeadLetterIds),
    /// Delete dead letters
    Discard(DeadLetterIds),
    #[command(flatten)]
    Held(HeldCommand<OutputName>),
}

#[derive(Args, Debug)]
struct OutputName {
    /// The output's name or id
    #[arg(value_parser = NonEmptyStringValueParser::new())]
    name: String,
}

#[derive(Args, Debug)]
struct CreateArgs {
    /// The output's name, of letters, digits, hyphens and underscores, such as head-office
    name: String,
    /// Do not send until `tidegate output enable`
    #[arg(long = "disabled", alias = "paused")]
    paused: bool,
    /// Read the non-persistent queue of that subscription
    #[arg(long)]
    non_persistent: bool,
    #[command(flatten)]
    options: OutputOptions,
    #[command(flatten)]
    queue: QueueOptions,
}

#[derive(Args, Debug)]
struct UpdateArgs {
    #[command(flatten)]
    output: OutputName,
    /// Give these fields their default again
    #[arg(long, value_name = "FIELDS", value_delimiter = ',')]
    #[arg(value_parser = PossibleValuesParser::new(OutputQueueSpec::field_names()))]
    reset: Vec<String>,
    /// Allow removing a plugin that has state, such as open windows
    #[arg(long)]
    discard_state: bool,
    #[command(flatten)]
    options: OutputOptions,
    #[command(flatten)]
    queue: QueueOptions,
}

/// The body of a POST or PUT: a [`NewOutput`] or an [`OutputUpdate`], and the fields of the queue. It is not a tree, so
/// that the numbers in a plugin's settings keep their digits.
#[derive(Serialize)]
struct OutputRequest<'a> {
    #[serde(flatten)]
    fields: Value,
    #[serde(flatten)]
    queue: &'a QueueOptions,
}

/// An output as the gateway has returned it.
struct FetchedOutput {
    output: OutputResponse,
    /// Also has the fields that this version does not know.
    response: Value,
    /// The size of its backlog, if that has been read.
    waiting_messages: Option<u64>,
}

#[derive(Args, Debug)]
struct DeadLetterIds {
    #[command(flatten)]
    output: OutputName,
    /// The message ids of the dead letters (default: all)
    #[arg(value_name = "MESSAGE_ID")]
    message_ids: Vec<u64>,
}

/// Runs `tidegate output`.
///
/// # Errors
/// Fails if the gateway is unreachable or refuses the request, if a file cannot be read, or if the endpoint does not
/// accept a test message or a dead letter.
pub(crate) async fn run(OutputArgs { gateway, json, subscription, command }: OutputArgs) -> anyhow::Result<()> {
    let endpoint = match &command {
        OutputCommand::Create(args) => args.options.uri.as_ref(),
        OutputCommand::Update(args) => args.options.uri.as_ref(),
        _ => None,
    };
    // The first request would send the user's password to the endpoint.
    ensure!(endpoint != Some(&gateway.url), "--url is the gateway's address: give the endpoint only as --uri");
    let outputs = OutputCommands { client: gateway.client()?, json, subscription };
    match command {
        OutputCommand::List => outputs.list().await,
        OutputCommand::Show(output) => outputs.show(&output).await,
        OutputCommand::Create(args) => outputs.create(&args).await,
        OutputCommand::Update(args) => outputs.update(&args).await,
        OutputCommand::Disable(output) => outputs.set_paused(&output, true).await,
        OutputCommand::Enable(output) => outputs.set_paused(&output, false).await,
        OutputCommand::Test(output) => outputs.test(&output).await,
        OutputCommand::DeadLetters { output, limit } => outputs.print_dead_letters(&output, limit).await,
        OutputCommand::Retry(letters) => outputs.retry(&letters).await,
        OutputCommand::Discard(letters) => outputs.discard(&letters).await,
        OutputCommand::Held(command) => outputs.run_held(&command).await,
        OutputCommand::Delete(output) => outputs.delete(&output).await,
    }
}

/// The subcommands, with the options that they share.
struct OutputCommands {
    client: GatewayClient,
    json: bool,
    subscription: Option<String>,
}

impl OutputCommands {
    async fn list(&self) -> anyhow::Result<()> {
        let mut outputs = self.fetch_all().await?;
        if self.json {
            let responses: Vec<_> = outputs.iter().map(|fetched| &fetched.response).collect();
            return print(&[json!({"consumers": responses})]);
        }
        self.add_waiting_messages(&mut outputs).await;
        let notice = "there are no outputs; add one with `tidegate output create`";
        print_result(false, Value::Null, &output_table(&outputs), notice)?;
        for FetchedOutput { output, .. } in &outputs {
            for line in skip_lines(output) {
                eprint(&format!("{}: {line}", output.subscriber));
            }
        }
        Ok(())
    }

    async fn show(&self, output: &OutputName) -> anyhow::Result<()> {
        let mut fetched = self.fetch(output).await?;
        if self.json {
            return print(&[fetched.response]);
        }
        self.add_waiting_messages(std::slice::from_mut(&mut fetched)).await;
        print(&output_lines(&fetched))
    }

    async fn create(
        &self,
        CreateArgs { name, paused, non_persistent, options, queue }: &CreateArgs,
    ) -> anyhow::Result<()> {
        // Otherwise one refused message would block the output until it expires.
        let mut push = json!({"deadLetters": true});
        options.apply(&mut push)?;
        let has_destination = push.get("uri").is_some() || push["format"] == formats::HOME_ASSISTANT;
        ensure!(
            has_destination,
            "--uri is required, such as --uri https://example.com/readings; --url is the gateway's address"
        );
        ensure!(
            self.subscription.is_some() || push.get("format").is_some() || *queue != QueueOptions::default(),
            "--apis, --format or --subscription is required: say what to send, such as --apis measurements"
        );
        check_output_name("the output's name", name)?;
        let is_same = |output: &OutputResponse| output.subscriber == *name && output.non_persistent == *non_persistent;
        let exists = self.fetch_all().await?.iter().any(|fetched| is_same(&fetched.output));
        ensure!(!exists, "the output {name} already exists; change it with `tidegate output update {name}`");
        let fields = json!(NewOutput {
            subscription: self.subscription.clone(),
            subscriber: name.clone(),
            non_persistent: Some(*non_persistent),
            paused: Some(*paused),
            push,
        });
        let created = self.save(Method::POST, OUTPUTS_PATH, &OutputRequest { fields, queue }).await?;
        // The gateway accepts any topic name, so a misspelled one would go unnoticed.
        if let Some(topic) = &self.subscription
            && self
                .fetch_topic(&topic_path(topic, *non_persistent))
                .await
                .is_some_and(|found| found.topic.subscriptions == 0)
        {
            eprint(&format!("no subscription feeds the queue {topic} yet; `tidegate subscription list` lists them"));
        }
        self.print_change("created", &created)
    }

    async fn update(
        &self,
        UpdateArgs { output, reset, discard_state, options, queue }: &UpdateArgs,
    ) -> anyhow::Result<()> {
        let mut output = self.find(output).await?;
        // The gateway shows secrets as `***`, and keeps the stored secret when it gets that text back.
        let mut push = output.push.take();
        options.apply(&mut push)?;
        let mut fields = json!(OutputUpdate { push: Some(push), ..OutputUpdate::default() });
        for name in reset {
            fields[name] = Value::Null;
        }
        let path = path(&output, if *discard_state { "?discardState=true" } else { "" });
        match self.save(Method::PUT, &path, &OutputRequest { fields, queue }).await {
            Err(error) if error.to_string().contains(DISCARD_STATE_HINT) => {
                bail!(error.to_string().replace(DISCARD_STATE_HINT, "--discard-state"))
            }
            updated => self.print_change("updated", &updated?),
        }
    }

    /// The request has no timeout, because the gateway may have to compile a plugin first.
    async fn save(&self, method: Method, path: &str, request: &OutputRequest<'_>) -> anyhow::Result<Value> {
        let saved: Value = self.client.send_unlimited(method, path, serde_json::to_vec(request)?.into()).await?;
        // The gateway accepts a device that does not exist yet, so a misspelled one would go unnoticed.
        if let Some(device) = &request.queue.device
            && let Err(error) = self.client.get(&format!("{DEVICES_PATH}/{}", encode_path_segment(device))).await
            && error.status() == Some(StatusCode::NOT_FOUND)
        {
            eprint(&format!("there is no device {device} yet; `tidegate device list` lists them"));
        }
        Ok(saved)
    }

    async fn set_paused(&self, output: &OutputName, paused: bool) -> anyhow::Result<()> {
        let path = path(&self.find(output).await?, "");
        let changed = self.client.put(&path, &OutputUpdate { paused: Some(paused), ..OutputUpdate::default() }).await?;
        self.print_change(if paused { "paused" } else { "resumed" }, &changed)
    }

    async fn delete(&self, output: &OutputName) -> anyhow::Result<()> {
        let output = self.find(output).await?;
        self.client.delete(&path(&output, "")).await?;
        if self.json { Ok(()) } else { print(&[change_line("deleted", &output)]) }
    }

    async fn test(&self, output: &OutputName) -> anyhow::Result<()> {
        let result = self.deliver(&path(&self.find(output).await?, "/test")).await?;
        if self.json {
            print(&[&result])?;
        }
        let OutputAttempt { delivered, error, .. } = decode(&result)?;
        ensure!(delivered, "the test message was not delivered: {}", escape_controls(&error.unwrap_or_default()));
        if self.json { Ok(()) } else { print(&["the test message was delivered"]) }
    }

    async fn print_dead_letters(&self, output: &OutputName, limit: u32) -> anyhow::Result<()> {
        let output = self.find(output).await?;
        let response = self.client.get_unlimited(&path(&output, &format!("/dead-letters?pageSize={limit}"))).await?;
        let letters: Vec<DeadLetter> = if self.json { Vec::new() } else { decode(&response["deadLetters"])? };
        let to_lines = |letter: &DeadLetter| message_lines(&letter.message, &letter.time, None, Some(&letter.error));
        let lines: Vec<_> = letters.iter().flat_map(to_lines).collect();
        print_result(self.json, response, &lines, "there are no dead letters")?;
        let count = output.dead_letters.count;
        if count > u64::from(limit) {
            eprint(&format!("these are the oldest {limit} of {count} dead letters; --limit N prints more"));
        }
        Ok(())
    }

    /// Continues after a refusal, because one message that is refused again says nothing about the next.
    async fn retry(&self, DeadLetterIds { output, message_ids }: &DeadLetterIds) -> anyhow::Result<()> {
        let letters_path = path(&self.find(output).await?, "/dead-letters");
        let ids: Vec<String> = if message_ids.is_empty() {
            let letters = self.client.get_all_pages(&letters_path, "deadLetters").await?;
            decode_all::<DeadLetter>(&letters)?.into_iter().map(|letter| letter.message.message_id).collect()
        } else {
            message_ids.iter().map(u64::to_string).collect()
        };
        let mut results = Vec::new();
        let mut delivered = 0;
        for (number, id) in (1..).zip(&ids) {
            let mut result = match self.deliver(&format!("{letters_path}/{id}/retry")).await {
                // A full list may have dropped the dead letter since it was listed.
                Err(error) if error.downcast_ref().and_then(client::Error::status) == Some(StatusCode::NOT_FOUND) => {
                    let error = Some("there is no such dead letter".to_owned());
                    json!(OutputAttempt { delivered: false, error, temporary: false })
                }
                result => result?,
            };
            let attempt: OutputAttempt = decode(&result)?;
            delivered += usize::from(attempt.delivered);
            if !self.json {
                let outcome =
                    if attempt.delivered { "delivered" } else { attempt.error.as_deref().unwrap_or_default() };
                print(&[format!("[{number}/{}] message {id}: {}", ids.len(), escape_controls(outcome))])?;
            }
            result["messageId"] = id.as_str().into();
            results.push(result);
            if attempt.temporary {
                break;
            }
        }
        let failed = ids.len() - delivered;
        let summary = format!("dead letters: {delivered} delivered, {failed} not delivered");
        if self.json {
            print(&[json!({"results": results})])?;
        }
        ensure!(failed == 0, "{summary}");
        if self.json { Ok(()) } else { print(&[summary]) }
    }

    async fn discard(&self, DeadLetterIds { output, message_ids }: &DeadLetterIds) -> anyhow::Result<()> {
        let letters_path = path(&self.find(output).await?, "/dead-letters");
        let response: Value = if message_ids.is_empty() {
            self.client.send_unlimited(Method::DELETE, &letters_path, Bytes::new()).await?
        } else {
            for id in message_ids {
                self.client.delete(&format!("{letters_path}/{id}")).await?;
            }
            json!(DeletedDeadLetters { deleted: message_ids.len() })
        };
        print_response(self.json, &response, |DeletedDeadLetters { deleted }: &DeletedDeadLetters| {
            vec![format!("dead letters: {deleted} discarded")]
        })
    }

    async fn run_held(&self, command: &HeldCommand<OutputName>) -> anyhow::Result<()> {
        let output = self.find(command.owner()).await?;
        ensure!(output.owns_queue, "this output's plugins belong to a subscription; use `tidegate subscription held`");
        command.run(&self.client, output.id.parse()?, self.json).await
    }

    /// Sends a request that waits for the endpoint, which may take longer than other requests are allowed to.
    async fn deliver(&self, path: &str) -> anyhow::Result<Value> {
        self.client.send_unlimited(Method::POST, path, Bytes::new()).await
    }

    async fn fetch_all(&self) -> anyhow::Result<Vec<FetchedOutput>> {
        let mut outputs = Vec::new();
        for response in self.client.get_all_pages(OUTPUTS_PATH, "consumers").await? {
            let output: OutputResponse = decode(&response)?;
            if self.subscription.as_ref().is_none_or(|topic| output.subscription == *topic) {
                outputs.push(FetchedOutput { output, response, waiting_messages: None });
            }
        }
        Ok(outputs)
    }

    async fn find(&self, name: &OutputName) -> anyhow::Result<OutputResponse> {
        Ok(self.fetch(name).await?.output)
    }

    async fn fetch(&self, OutputName { name }: &OutputName) -> anyhow::Result<FetchedOutput> {
        let mut outputs = self.fetch_all().await?;
        outputs.retain(|FetchedOutput { output, .. }| output.subscriber == *name || output.id == *name);
        if outputs.len() > 1 {
            let describe =
                |fetched: &FetchedOutput| format!("{} reads {}", fetched.output.id, fetched.output.subscription);
            let choices = outputs.iter().map(describe).collect::<Vec<_>>().join(", ");
            bail!("several outputs are named {name}: add --subscription NAME, or use an id ({choices})");
        }
        let Some(output) = outputs.pop() else {
            let topic = self.subscription.as_ref().map(|topic| format!(" of the queue {topic}")).unwrap_or_default();
            bail!("there is no output {name}{topic}; `tidegate output list` lists them");
        };
        Ok(output)
    }

    /// Adds the size of each output's backlog, if the user may read the statistics of topics.
    async fn add_waiting_messages(&self, outputs: &mut [FetchedOutput]) {
        let mut topics = BTreeMap::new();
        for FetchedOutput { output, waiting_messages, .. } in outputs {
            let path = topic_path(&output.subscription, output.non_persistent);
            if !topics.contains_key(&path) {
                topics.insert(path.clone(), self.fetch_topic(&path).await);
            }
            let Some(topic) = &topics[&path] else { continue };
            let consumer = topic.consumers.iter().find(|consumer| consumer.name == output.subscriber);
            *waiting_messages = consumer.map(|consumer| consumer.messages);
        }
    }

    /// `None` after any error, since the user may lack the role for statistics.
    async fn fetch_topic(&self, path: &str) -> Option<TopicWithConsumers> {
        decode(&self.client.get(path).await.ok()?).ok()
    }

    fn print_change(&self, verb: &str, response: &Value) -> anyhow::Result<()> {
        print_response(self.json, response, |output: &OutputResponse| vec![change_line(verb, output)])
    }
}

fn change_line(verb: &str, output: &OutputResponse) -> String {
    format!("{verb} the output {}", output.subscriber)
}

fn path(output: &OutputResponse, rest: &str) -> String {
    format!("{OUTPUTS_PATH}/{}{rest}", encode_path_segment(&output.id))
}

fn topic_path(name: &str, non_persistent: bool) -> String {
    format!("{TOPICS_PATH}/{}/{}", Persistence::from_flag(non_persistent), encode_path_segment(name))
}
