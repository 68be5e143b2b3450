//! `sbcctl accounts`: the accounts of the console that the cluster keeps.

use clap::Subcommand;
use rand::distr::{Alphanumeric, SampleString as _};
use sbc_proto::admin::v1 as pb;
use sbc_proto::admin::v1::accounts_client::AccountsClient;
use tonic::Status;
use tonic::transport::Channel;

use super::run::{Done, show};
use super::{Failure, output, users};

/// The length of a random password.
const PASSWORD_SYMBOLS: usize = 24;

/// The result of `add`.
#[derive(serde::Serialize)]
struct Added {
    #[serde(flatten)]
    reply: pb::PutAccountReply,
    /// The password, if it is a random one.
    #[serde(skip_serializing_if = "Option::is_none")]
    password: Option<String>,
}

#[derive(Subcommand)]
pub(super) enum Accounts {
    /// List the accounts and their roles.
    List,
    /// Add an account, or replace the account with this name. Prompts for the password, or reads it
    /// from the first line of standard input.
    Add {
        name: String,
        #[arg(long, value_parser = ["view", "operate", "administer"])]
        role: String,
        /// Allow playing and downloading recordings. No role includes this right.
        #[arg(long)]
        recordings: bool,
        /// Bind the account to this tenant: it then sees and changes only the tenant's users and calls.
        #[arg(long, value_name = "DOMAIN")]
        tenant: Option<String>,
        /// Print a random password instead of reading one.
        #[arg(long)]
        random: bool,
    },
    /// Remove an account and end its sessions.
    Remove { name: String },
}

pub(super) async fn run(channel: Channel, command: Accounts, json: bool) -> Done {
    let mut client = client!(AccountsClient, channel);
    match command {
        Accounts::List => {
            let reply = client.list(pb::ListAccountsRequest {}).await.map_err(failure)?;
            show(json, &reply.into_inner(), |reply| {
                let mut rows = output::table(&["name", "role"]);
                reply.accounts.iter().for_each(|it| rows.add_row([&it.name, &it.role]));
                if rows.is_empty() { println!("no accounts") } else { rows.print() }
            })
        }
        Accounts::Add { name, role, recordings, tenant, random } => {
            let drawn =
                random.then(|| Alphanumeric.sample_string(&mut rand::rng(), PASSWORD_SYMBOLS));
            let password = match &drawn {
                Some(drawn) => drawn.clone(),
                None => users::password(&name)?.expose().to_owned(),
            };
            let role = if recordings { format!("{role}+recordings") } else { role };
            let role = tenant.map_or(role.clone(), |tenant| format!("{role}@{tenant}"));
            let request = pb::PutAccountRequest { name, role, password };
            let reply = client.put(request).await.map_err(failure)?.into_inner();
            show(json, &Added { reply, password: drawn }, |added| match &added.password {
                Some(password) => println!("{password}"),
                None => println!("{}", if added.reply.replaced { "replaced" } else { "added" }),
            })
        }
        Accounts::Remove { name } => {
            let reply = client.remove(pb::RemoveAccountRequest { name }).await.map_err(failure)?;
            show(json, &reply.into_inner(), |_| println!("removed"))
        }
    }
}

fn failure(status: Status) -> Failure {
    Failure::of_new_method(
        status,
        "the node runs an earlier release, which has its accounts only in a file",
    )
}
