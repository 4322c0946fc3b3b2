//! `tidegate output`: manage outputs and their dead letters.

mod display;
pub(super) mod held;
mod options;

use std::collections::BTreeMap;

use anyhow::{bail, ensure};
use clap::builder::{NonEmptyStringValueParser, PossibleValuesParser};
use clap::{Args, Subcommand};
use hyper::Method;
use serde::Serialize;
use serde_json::{Value, json};
use tidegate_api::outputs::OUTPUTS_PATH;
use tidegate_api::outputs::bodies::{NewOutput, OutputAttempt, OutputResponse, OutputUpdate};
use tidegate_api::outputs::queues::spec::OutputQueueSpec;
use tidegate_api::topics::{Persistence, TOPICS_PATH, TopicConsumer, TopicWithConsumers};
use tidegate_base::telemetry::escape_controls;
use tidegate_core::subscriptions::subscription::check_extended_name;
use tidegate_server::http::request::encode_path_segment;

use self::display::{output_lines, output_table, skip_lines};
use self::held::HeldCommand;
use self::options::OutputOptions;
use super::client::{ClientArgs, GatewayClient, decode};
use super::dead_letters::DeadLetterCommand;
use super::item::{ItemKind, SaveMode};
use super::plugin::ended_state::{ActivePlugins, EndedState};
use super::replay::ReplayOptions;
use super::selection::{SELECTION_HEADING, Selection, SelectionOptions, explain_discard_state};
use super::terminal::{eprint, print, print_result};
use crate::features::FEATURES;

const OUTPUTS: ItemKind = ItemKind { noun: "output", path: OUTPUTS_PATH };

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
    Disable(OutputName),
    /// Let a paused output continue
    Enable(OutputName),
    /// Send a test message; exits with 1 if the endpoint does not accept it
    Test(OutputName),
    /// Send a period of history through an output, to fill a new database
    Replay {
        #[command(flatten)]
        output: OutputName,
        #[command(flatten)]
        options: ReplayOptions,
    },
    #[command(flatten)]
    DeadLetters(DeadLetterCommand<OutputName>),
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
    #[arg(long = "disabled")]
    paused: bool,
    /// Read the non-persistent queue of that subscription
    #[arg(long)]
    non_persistent: bool,
    /// Replace the subscription's disconnected consumer of this name, and send its waiting messages
    #[arg(long)]
    take_over: bool,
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

/// What an output sends, and the limits of its own queue.
#[derive(Args, Debug, Default, PartialEq)]
struct QueueOptions {
    #[command(flatten)]
    selection: SelectionOptions,
    /// Maximum size of the output's queue (default: its share of the store)
    #[arg(long, help_heading = SELECTION_HEADING, value_name = "BYTES")]
    quota_bytes: Option<u64>,
    /// How long a message may wait in the queue
    #[arg(long, help_heading = SELECTION_HEADING, value_name = "SECONDS")]
    ttl_seconds: Option<u64>,
}

/// The body of a POST or PUT: a [`NewOutput`] or an [`OutputUpdate`], and the fields of the queue. It is not a tree, so
/// that the numbers in a plugin's settings keep their digits.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct OutputRequest {
    #[serde(flatten)]
    fields: Value,
    #[serde(flatten)]
    selection: Selection,
    #[serde(skip_serializing_if = "Option::is_none")]
    quota_bytes: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    ttl_seconds: Option<u64>,
}

/// An output as the gateway has returned it.
struct FetchedOutput {
    output: OutputResponse,
    /// Also has the fields that this version does not know.
    response: Value,
    /// The size of its backlog, if that has been read.
    waiting_messages: Option<u64>,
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
    // The endpoint may be another gateway, which would pass the client's check and get the user's password.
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
        OutputCommand::Replay { output, options } => {
            options.run(&outputs.client, &path(&outputs.find(&output).await?, ""), json).await
        }
        OutputCommand::DeadLetters(command) => outputs.run_dead_letters(&command).await,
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
        print_result(false, Value::Null, &output_table(&outputs), &OUTPUTS.empty_notice())?;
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
        CreateArgs { name, paused, non_persistent, take_over, options, queue }: &CreateArgs,
    ) -> anyhow::Result<()> {
        let mut push = json!({});
        options.apply(&mut push)?;
        let format = push["format"].as_str().unwrap_or_default();
        let has_destination = push.get("uri").is_some() || FEATURES.output_kinds().is_selected_by(format);
        ensure!(
            has_destination,
            "--uri is required, such as --uri https://example.com/readings; --url is the gateway's address"
        );
        ensure!(
            self.subscription.is_some() || push.get("format").is_some() || *queue != QueueOptions::default(),
            "--apis, --format or --subscription is required: say what to send, such as --apis measurements"
        );
        check_extended_name("the output's name", name)?;
        let is_same = |output: &OutputResponse| output.subscriber == *name && output.non_persistent == *non_persistent;
        let exists = self.fetch_all().await?.iter().any(|fetched| is_same(&fetched.output));
        OUTPUTS.check(SaveMode::Create, name, exists)?;
        let fields = json!(NewOutput {
            subscription: self.subscription.clone(),
            subscriber: name.clone(),
            non_persistent: Some(*non_persistent),
            paused: Some(*paused),
            take_over: take_over.then_some(true),
            push,
        });
        let selection = queue.selection.upload_files(&self.client).await?;
        let created = self.save(Method::POST, OUTPUTS_PATH, fields, selection, queue).await?;
        // The gateway accepts any queue name, so a misspelled one would go unnoticed.
        if let Some(topic) = &self.subscription
            && self.fetch_topic(&topic_path(topic, *non_persistent)).await.is_some_and(|found| found.topic.unfed)
        {
            eprint(&format!("no subscription feeds the queue {topic} yet; `tidegate subscription list` lists them"));
        }
        OUTPUTS.print_change("created", name, &created, self.json)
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
        let active: ActivePlugins = self.client.call(Method::GET, &path(&output, "")).await?;
        let selection = queue.selection.upload_files(&self.client).await?;
        let ended_state = EndedState::of_update(&self.client, &output.id, &active, &selection).await?;
        let path = path(&output, if *discard_state { "?discardState=true" } else { "" });
        let updated = self.save(Method::PUT, &path, fields, selection, queue).await.map_err(explain_discard_state)?;
        ended_state.print();
        OUTPUTS.print_change("updated", &output.subscriber, &updated, self.json)
    }

    /// The request has no timeout, because the gateway may have to compile a plugin first.
    async fn save(
        &self,
        method: Method,
        path: &str,
        fields: Value,
        selection: Selection,
        queue: &QueueOptions,
    ) -> anyhow::Result<Value> {
        let request =
            OutputRequest { fields, selection, quota_bytes: queue.quota_bytes, ttl_seconds: queue.ttl_seconds };
        let saved: Value = self.client.send_unlimited(method, path, serde_json::to_vec(&request)?.into()).await?;
        request.selection.warn_of_unknown_device(&self.client).await;
        Ok(saved)
    }

    async fn set_paused(&self, output: &OutputName, paused: bool) -> anyhow::Result<()> {
        let output = self.find(output).await?;
        let update = OutputUpdate { paused: Some(paused), ..OutputUpdate::default() };
        let changed = self.client.put(&path(&output, ""), &update).await?;
        OUTPUTS.print_change(if paused { "paused" } else { "resumed" }, &output.subscriber, &changed, self.json)
    }

    async fn delete(&self, output: &OutputName) -> anyhow::Result<()> {
        let output = self.find(output).await?;
        self.client.delete(&path(&output, "")).await?;
        OUTPUTS.print_deleted(&output.subscriber, self.json)
    }

    async fn test(&self, output: &OutputName) -> anyhow::Result<()> {
        // The request waits for the endpoint, which may take longer than other requests are allowed to.
        let path = path(&self.find(output).await?, "/test");
        let result: Value = self.client.call(Method::POST, &path).await?;
        if self.json {
            print(&[&result])?;
        }
        let OutputAttempt { delivered, error, .. } = decode(&result)?;
        ensure!(delivered, "the test message was not delivered: {}", escape_controls(&error.unwrap_or_default()));
        if self.json { Ok(()) } else { print(&["the test message was delivered"]) }
    }

    async fn run_dead_letters(&self, command: &DeadLetterCommand<OutputName>) -> anyhow::Result<()> {
        let output = self.find(command.owner()).await?;
        command.run(&self.client, &path(&output, ""), self.json).await
    }

    async fn run_held(&self, command: &HeldCommand<OutputName>) -> anyhow::Result<()> {
        let output = self.find(command.owner()).await?;
        ensure!(output.owns_queue, "this output's plugins belong to a subscription; use `tidegate subscription held`");
        command.run(&self.client, &output.id, self.json).await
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
            let queue = self.subscription.as_ref().map(|queue| format!(" of the queue {queue}")).unwrap_or_default();
            return Err(OUTPUTS.not_found(&format!("{name}{queue}")));
        };
        Ok(output)
    }

    /// Adds the size of each output's backlog, if the user may read the statistics of queues.
    async fn add_waiting_messages(&self, outputs: &mut [FetchedOutput]) {
        let mut topics = BTreeMap::new();
        for FetchedOutput { output, waiting_messages, .. } in outputs {
            let path = topic_path(&output.subscription, output.non_persistent);
            if !topics.contains_key(&path) {
                topics.insert(path.clone(), self.fetch_topic(&path).await);
            }
            let Some(topic) = &topics[&path] else { continue };
            let consumer = topic.consumers.iter().find(|consumer| consumer.name == output.subscriber);
            *waiting_messages = consumer.map(TopicConsumer::waiting_messages);
        }
    }

    /// `None` after any error, since the user may lack the role for statistics.
    async fn fetch_topic(&self, path: &str) -> Option<TopicWithConsumers> {
        decode(&self.client.get(path).await.ok()?).ok()
    }
}

fn path(output: &OutputResponse, rest: &str) -> String {
    OUTPUTS.item_path(&output.id) + rest
}

fn topic_path(name: &str, non_persistent: bool) -> String {
    format!("{TOPICS_PATH}/{}/{}", Persistence::from_flag(non_persistent), encode_path_segment(name))
}
