//! `sbcctl registrations`: the registered users and their contacts.

use std::path::PathBuf;

use clap::Subcommand;
use sbc_files::tables::{Faults, Text};
use sbc_proto::admin::v1 as pb;
use sbc_proto::admin::v1::registrations_client::RegistrationsClient;
use serde::Deserialize;
use tonic::Response;
use tonic::transport::Channel;

use super::change::{dry_run_mark, planned, show_change};
use super::run::{Done, EventFilter, events, show};
use super::{output, sheet};

/// Maximum number of users in one request.
const BATCH: usize = 1_000;

#[derive(Subcommand)]
pub(super) enum Registrations {
    /// Users with a contact.
    List {
        /// Only users and contacts that contain this, in any letter case.
        #[arg(default_value = "")]
        filter: String,
        /// Maximum number of users; 0 for all.
        #[arg(long, default_value_t = 1_000)]
        limit: u32,
    },
    /// One user with all details of its contacts.
    Show { user: String },
    /// Remove a user's contacts; the devices may register again.
    Remove {
        user: String,
        /// This contact only.
        #[arg(long, default_value = "")]
        contact: String,
    },
    /// Add the registrations that `export` wrote, on this node or another ("-": standard input).
    Import {
        file: PathBuf,
        /// Only check, and say what would change.
        #[arg(long)]
        dry_run: bool,
    },
    /// Print every user's registrations, one JSON object per line.
    Export,
    /// Set the MWI of a user: the number of voice messages that its phones show.
    Waiting {
        user: String,
        /// Number of new messages.
        new: u32,
        /// Number of messages that the user has heard.
        #[arg(default_value_t = 0)]
        old: u32,
    },
    /// Live changes of registrations.
    Watch {
        /// Only users that contain this.
        #[arg(default_value = "")]
        filter: String,
        /// Stop after this number of events.
        #[arg(long, short = 'n')]
        count: Option<u64>,
    },
}

pub(super) async fn run(channel: Channel, command: Registrations, json: bool) -> Done {
    let mut client = client!(RegistrationsClient, channel.clone());
    match command {
        Registrations::List { filter, limit } => {
            show(json, &super::lists::registrations(channel, filter, limit).await?, list)
        }
        Registrations::Show { user } => {
            let request = pb::ShowRegistrationRequest { aor: user };
            show(json, &client.show(request).await?.into_inner(), one)
        }
        Registrations::Remove { user, contact } => {
            let request = pb::RemoveRegistrationRequest { aor: user, contact };
            let reply = client.remove(request).await?;
            show_change(json, &reply, |r| println!("{} removed", r.removed))
        }
        Registrations::Waiting { user, new, old } => {
            let request = pb::SetWaitingRequest { aor: user, new, old };
            show_change(json, &client.set_waiting(request).await?, |_| {})
        }
        Registrations::Export => {
            let request = pb::ExportRegistrationsRequest {};
            let mut all = client.export(request).await?.into_inner();
            while let Some(registration) = all.message().await? {
                output::json_line(&registration)?;
            }
            Ok(())
        }
        Registrations::Import { file, dry_run } => {
            let all = sheet::parse(&file, |bytes| {
                registrations(&Text::certain(bytes).map_err(Faults::whole)?)
            })?;
            let mut total = Response::new(pb::ImportRegistrationsReply::default());
            for registrations in all.chunks(BATCH) {
                let registrations = registrations.to_vec();
                let request = pb::ImportRegistrationsRequest { registrations };
                let reply = match dry_run {
                    true => planned(client.plan_import(request).await)?,
                    false => client.import(request).await?,
                };
                let (metadata, reply, _) = reply.into_parts();
                total.get_mut().added += reply.added;
                total.get_mut().refused += reply.refused;
                *total.metadata_mut() = metadata;
            }
            let mark = dry_run_mark(dry_run);
            show_change(json, &total, |t| {
                println!("{} added, {} refused{mark}", t.added, t.refused)
            })
        }
        Registrations::Watch { filter, count } => {
            let kinds = vec!["registration.".to_owned()];
            events(
                channel,
                EventFilter { kinds, subject: filter, count, ..EventFilter::default() },
                json,
            )
            .await
        }
    }
}

fn list(reply: &pb::ListRegistrationsReply) {
    let mut rows = output::table(&["user", "contact", "by", "from", "nat", "expires"]);
    for user in &reply.registrations {
        for c in &user.contacts {
            let by = format!("{} {}", c.interface, c.transport);
            let nat = if c.natted { "yes" } else { "no" };
            let expires = format!("{}s", c.expires_s);
            rows.add_row([&user.aor, &c.uri, &by, &c.remote, nat, &expires]);
        }
    }
    rows.print();
    println!("{} users online", reply.total);
}

fn one(user: &pb::Registration) {
    println!("{} (shard {})", user.aor, user.shard);
    for c in &user.contacts {
        println!("  {}", c.uri);
        println!("    from      {} by {} {}", c.remote, c.interface, c.transport);
        println!("    expires   {} s, refreshed {} s ago", c.expires_s, c.age_s);
        println!("    nat       {}, connected {}, missed {}", c.natted, c.connected, c.missed);
        println!("    q         {}.{:03}", c.q / 1_000, c.q % 1_000);
        if !c.instance.is_empty() {
            println!("    instance  {} flow {}", c.instance, c.reg_id);
        }
        if !c.path.is_empty() {
            println!("    path      {}", c.path);
        }
    }
}

/// Reads an export: one JSON document per line, or a single one that another tool made of them.
fn registrations(text: &str) -> Result<Vec<pb::Registration>, Faults> {
    if let Ok(Document::Users(users) | Document::Listed { registrations: users }) =
        serde_json::from_str::<Document>(text)
    {
        return Ok(users.into_iter().map(Into::into).collect());
    }
    let (mut users, mut faults) = (Vec::new(), Faults::default());
    for (line, text) in (1..).zip(text.lines()).filter(|(_, text)| !text.trim().is_empty()) {
        match serde_json::from_str::<Exported>(text) {
            Ok(user) => users.push(user.into()),
            Err(error) => {
                let error = error.to_string();
                let reason = error.rsplit_once(" at line ").map_or(error.as_str(), |(r, _)| r);
                faults.add(line, format!("no line of an export: {reason}"));
            }
        }
    }
    faults.or(users)
}

/// A whole file as one document.
#[derive(Deserialize)]
#[serde(untagged)]
enum Document {
    Users(Vec<Exported>),
    Listed { registrations: Vec<Exported> },
}

/// One user of an export. Its other fields only concern the node that wrote them.
#[derive(Deserialize)]
struct Exported {
    aor: String,
    contacts: Vec<Contact>,
}

#[derive(Deserialize)]
struct Contact {
    uri: String,
    interface: String,
    transport: String,
    remote: String,
    expires_s: u32,
    #[serde(default)]
    path: String,
    #[serde(default)]
    instance: String,
    #[serde(default)]
    reg_id: u32,
    #[serde(default)]
    q: u32,
    #[serde(default)]
    natted: bool,
}

impl From<Exported> for pb::Registration {
    fn from(user: Exported) -> Self {
        let contacts = user.contacts.into_iter().map(|c| pb::RegisteredContact {
            uri: c.uri,
            path: c.path,
            instance: c.instance,
            reg_id: c.reg_id,
            q: c.q,
            natted: c.natted,
            interface: c.interface,
            transport: c.transport,
            remote: c.remote,
            expires_s: c.expires_s,
            ..pb::RegisteredContact::default()
        });
        pb::Registration { aor: user.aor, shard: 0, contacts: contacts.collect() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ONE: &str = "{\"aor\":\"a@b\",\"shard\":3,\"contacts\":[{\"uri\":\"sip:a@10.0.0.1\",\
        \"interface\":\"in\",\"transport\":\"udp\",\"remote\":\"10.0.0.1:5060\",\"expires_s\":60}]}";

    #[test]
    fn an_export_is_read_by_lines_or_as_one_document() {
        for text in [
            format!("{ONE}\r\n\r\n{ONE}\r\n"),
            format!("[{ONE},\n{ONE}]"),
            format!("{{\"total\": 2, \"registrations\": [\n{ONE},\n{ONE}]}}"),
        ] {
            assert_eq!(registrations(&text).unwrap().len(), 2, "{text}");
        }
        let wrong = format!("{ONE}\n{}\nalice\n", ONE.replace("60}", "\"60\"}"));
        let errors: Vec<String> = registrations(&wrong).unwrap_err().lines().collect();
        assert_eq!(
            errors,
            [
                "line 2: no line of an export: invalid type: string \"60\", expected u32",
                "line 3: no line of an export: expected value",
            ]
        );
    }
}
