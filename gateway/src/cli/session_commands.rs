//! `tidegate session`: list and end the sessions of "Keep me logged in".

use clap::{Args, Subcommand};
use tidegate_api::sessions::{SESSIONS_PATH, SessionList};
use tidegate_server::http::request::encode_path_segment;

use super::client::ClientArgs;
use super::terminal::{print, print_table, table};

/// `tidegate session`
#[derive(Args, Debug)]
pub(crate) struct SessionArgs {
    #[command(flatten)]
    gateway: ClientArgs,
    #[command(subcommand)]
    command: SessionCommand,
}

#[derive(Subcommand, Debug)]
enum SessionCommand {
    /// List your sessions, or as an administrator those of all users
    List {
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
    /// End a session, which logs its browser out
    Delete {
        /// The session's id, as the list shows it
        id: String,
    },
}

/// Runs `tidegate session`.
///
/// # Errors
/// Fails if the gateway is unreachable or refuses the request.
pub(crate) async fn run(args: SessionArgs) -> anyhow::Result<()> {
    let client = args.gateway.client()?;
    match args.command {
        SessionCommand::List { json } => {
            print_table(json, client.get_unlimited(SESSIONS_PATH).await?, session_table, "There are no sessions.")
        }
        SessionCommand::Delete { id } => {
            client.delete(&format!("{SESSIONS_PATH}/{}", encode_path_segment(&id))).await?;
            print(&[format!("ended {id}")])
        }
    }
}

fn session_table(list: &SessionList) -> Vec<String> {
    let rows = list.sessions.iter().map(|session| {
        [&session.id, &session.user, &session.name, &session.created, &session.last_used].map(String::clone).to_vec()
    });
    table(&["ID", "USER", "NAME", "CREATED", "LAST USED"], 5, rows)
}
