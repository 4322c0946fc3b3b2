//! The commands for dead letters, which `tidegate output` and `tidegate consumer` share.

use anyhow::ensure;
use clap::{Args, Subcommand, value_parser};
use hyper::Method;
use serde_json::{Value, json};
use tidegate_api::dead_letters::{DeadLetter, DeletedDeadLetters};
use tidegate_api::outputs::bodies::OutputAttempt;
use tidegate_base::telemetry::escape_controls;
use tidegate_core::paging::MAX_PAGE_SIZE;

use super::client::{GatewayClient, decode, decode_all, if_found};
use super::terminal::payload_display::message_lines;
use super::terminal::{eprint, print, print_response, print_result};

// `Owner` has the argument that names the output or the consumer.
#[derive(Subcommand, Debug)]
pub(super) enum DeadLetterCommand<Owner: Args> {
    /// Print the oldest messages that the receiver refused for good, with its reasons
    DeadLetters {
        #[command(flatten)]
        owner: Owner,
        /// How many dead letters to print, up to 2000
        #[arg(long, value_name = "N", default_value_t = 100)]
        #[arg(value_parser = value_parser!(u32).range(1..=i64::from(MAX_PAGE_SIZE)))]
        limit: u32,
    },
    /// Send dead letters again; exits with 1 if one is not delivered
    Retry(DeadLetterIds<Owner>),
    /// Delete dead letters
    Discard(DeadLetterIds<Owner>),
}

#[derive(Args, Debug)]
pub(super) struct DeadLetterIds<Owner: Args> {
    #[command(flatten)]
    owner: Owner,
    /// The message ids of the dead letters (default: all)
    #[arg(value_name = "MESSAGE_ID")]
    message_ids: Vec<u64>,
}

impl<Owner: Args> DeadLetterCommand<Owner> {
    pub(super) fn owner(&self) -> &Owner {
        match self {
            Self::DeadLetters { owner, .. } => owner,
            Self::Retry(letters) | Self::Discard(letters) => &letters.owner,
        }
    }

    /// Runs the command for the output or consumer at this path.
    pub(super) async fn run(&self, client: &GatewayClient, owner_path: &str, json: bool) -> anyhow::Result<()> {
        let path = format!("{owner_path}/dead-letters");
        match self {
            Self::DeadLetters { limit, .. } => list(client, &path, *limit, json).await,
            Self::Retry(letters) => retry(client, &path, &letters.message_ids, json).await,
            Self::Discard(letters) => discard(client, &path, &letters.message_ids, json).await,
        }
    }
}

pub(super) fn dead_letter_lines(letter: &DeadLetter) -> Vec<String> {
    message_lines(&letter.message, &letter.time, None, Some(&letter.error))
}

async fn list(client: &GatewayClient, path: &str, limit: u32, json: bool) -> anyhow::Result<()> {
    let response = client.get_unlimited(&format!("{path}?pageSize={limit}&withTotalElements=true")).await?;
    let letters: Vec<DeadLetter> = if json { Vec::new() } else { decode(&response["deadLetters"])? };
    let lines: Vec<_> = letters.iter().flat_map(dead_letter_lines).collect();
    let count = response["statistics"]["totalElements"].as_u64().unwrap_or_default();
    print_result(json, response, &lines, "there are no dead letters")?;
    if count > u64::from(limit) {
        eprint(&format!("these are the oldest {limit} of {count} dead letters; --limit N prints more"));
    }
    Ok(())
}

/// Continues after a refusal, because one message that is refused again says nothing about the next.
async fn retry(client: &GatewayClient, path: &str, message_ids: &[u64], json: bool) -> anyhow::Result<()> {
    let ids: Vec<String> = if message_ids.is_empty() {
        let letters = client.get_all_pages(path, "deadLetters").await?;
        decode_all::<DeadLetter>(&letters)?.into_iter().map(|letter| letter.message.message_id).collect()
    } else {
        message_ids.iter().map(u64::to_string).collect()
    };
    let mut results = Vec::new();
    let mut delivered = 0;
    for (number, id) in (1..).zip(&ids) {
        let response = client.call::<Value>(Method::POST, &format!("{path}/{id}/retry")).await;
        // A full list may have dropped the dead letter since it was listed.
        let mut result = if_found(response)?.unwrap_or_else(|| {
            let error = Some("there is no such dead letter".to_owned());
            json!(OutputAttempt { delivered: false, error, temporary: false })
        });
        let attempt: OutputAttempt = decode(&result)?;
        delivered += usize::from(attempt.delivered);
        if !json {
            let outcome = if attempt.delivered { "delivered" } else { attempt.error.as_deref().unwrap_or_default() };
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
    if json {
        print(&[json!({"results": results})])?;
    }
    ensure!(failed == 0, "{summary}");
    if json { Ok(()) } else { print(&[summary]) }
}

async fn discard(client: &GatewayClient, path: &str, message_ids: &[u64], json: bool) -> anyhow::Result<()> {
    let response: Value = if message_ids.is_empty() {
        client.call(Method::DELETE, path).await?
    } else {
        for id in message_ids {
            client.delete(&format!("{path}/{id}")).await?;
        }
        json!(DeletedDeadLetters { deleted: message_ids.len() })
    };
    print_response(json, &response, |DeletedDeadLetters { deleted }: &DeletedDeadLetters| {
        vec![format!("dead letters: {deleted} discarded")]
    })
}
