//! `sbcctl cluster`: shows and changes the cluster.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::{Subcommand, ValueEnum};
use sbc_cluster::{Damage, Origin, RecoverableState};
use sbc_files::owner::{hand_over, write_as_owner};
use sbc_files::time::Utc;
use sbc_proto::admin::v1 as pb;
use sbc_proto::admin::v1::cluster_client::ClusterClient;
use tonic::transport::Channel;

use super::change::show_change;
use super::drain::{self, DrainOptions};
use super::run::{Done, show};
use super::{Failure, backup, cloud, cluster_status};

#[derive(Subcommand)]
pub(super) enum Cluster {
    /// Show the leader, quorum, nodes and virtual IPs (floating addresses).
    Status,
    /// List only the nodes.
    Members,
    /// Create the data directory for the first node of a new cluster, including the cluster's CA.
    /// Contacts no node.
    Init(NodeLocation),
    /// Create the data directory for a joining node, using a join token and any cluster member. A
    /// node started with this directory is a member.
    Join {
        #[command(flatten)]
        location: NodeLocation,
        /// The join token that a member gave out.
        #[arg(long)]
        token: String,
        /// Seconds to keep trying.
        #[arg(long, default_value_t = 60)]
        within: u64,
        /// Members, `HOST:PORT`.
        #[arg(required = true)]
        seeds: Vec<String>,
    },
    /// Turn a stopped node into a one-node cluster after the majority is permanently lost. Works on
    /// the node's data directory or a backup of it. Without `--the-others-are-lost`, only reports
    /// what would be kept and lost.
    Recover {
        /// The data directory: `[cluster] data`.
        #[arg(long)]
        data: PathBuf,
        /// Confirm that no other member will ever start again with its existing data.
        #[arg(long)]
        the_others_are_lost: bool,
        /// Keep or drop the calls stored in the directory. Calls in a backup are dropped by
        /// default, because they were billed after the backup was made.
        #[arg(long, value_enum)]
        calls: Option<Calls>,
    },
    /// Move this node's calls and virtual IPs to the other nodes, and leave the cluster
    /// permanently.
    Leave {
        /// Maximum wait in seconds. On timeout the exit code is 1.
        #[arg(long, default_value_t = 50)]
        timeout: u64,
    },
    /// Create a single-use token that lets one node join.
    Token {
        /// Seconds until it expires.
        #[arg(long, default_value_t = 3_600)]
        ttl: u64,
    },
    /// Move a node's calls and virtual IPs to the other nodes.
    Drain {
        /// The node's id; this node by default.
        #[arg(default_value_t = 0)]
        node: u64,
        /// Undo the drain.
        #[arg(long)]
        undo: bool,
    },
    /// Move a group of virtual IPs and its calls to a node.
    Move {
        /// The group: `[[cluster.address]] group`.
        group: u32,
        /// The node's name or id.
        node: String,
    },
    /// Test each node's cloud credentials and routes, and report what is missing. Moves no address.
    CheckCloud,
    /// Remove a node that is down, is drained or never started.
    Remove { node: u64 },
    /// Transfer the leadership (the command must go to the leader).
    TransferLeader { node: u64 },
    /// Write a snapshot now and shorten the log.
    Snapshot,
    /// Save the versions of the configuration, the customers, users and certificates. The file holds
    /// secrets.
    Backup {
        /// The backup file, replaced if it exists; - is standard output.
        file: PathBuf,
    },
    /// Restore a backup into a new cluster. After an interruption, run the command again.
    Restore {
        /// The file of `cluster backup`; - is standard input.
        file: PathBuf,
        /// Make all checks and show what the file holds, but restore nothing.
        #[arg(long)]
        dry_run: bool,
        /// Restore even if the cluster has calls, registrations or a changed configuration. The
        /// cluster's existing configuration versions are lost.
        #[arg(long)]
        force: bool,
    },
}

/// The handling of the calls in a recovered directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(super) enum Calls {
    /// Continue them; each gets a CDR.
    Keep,
    /// Forget them; they get no CDR.
    Drop,
}

/// The data directory and addresses of a node that does not run yet.
#[derive(clap::Args)]
pub(super) struct NodeLocation {
    /// Its data directory: `[cluster] data`.
    #[arg(long)]
    data: PathBuf,
    /// Its name: `[node] name`.
    #[arg(long)]
    name: String,
    /// The address on which it will listen for the others: `[cluster] listen`.
    #[arg(long)]
    listen: SocketAddr,
    /// The address at which the other nodes reach this node, if it differs from --listen.
    #[arg(long)]
    advertise: Option<String>,
}

impl NodeLocation {
    fn config(&self, origin: Origin, within: u64) -> sbc_cluster::Config {
        sbc_cluster::Config {
            origin,
            listen: Some(self.listen),
            advertise: self.advertise.clone(),
            software: env!("CARGO_PKG_VERSION").to_owned(),
            join_within: Duration::from_secs(within),
            ..sbc_cluster::Config::new(&self.data, &self.name)
        }
    }
}

/// The service cannot start on files that only root may use.
fn work_for_service(data: &Path) -> std::io::Result<()> {
    let is_empty = std::fs::read_dir(data)
        .is_ok_and(|entries| entries.flatten().all(|entry| entry.file_name() == "lost+found"));
    // A mistyped `--data` must not give away the files of another directory.
    if is_empty || sbc_cluster::log_bytes(data) > 0 {
        hand_over(data)?;
    }
    write_as_owner(data)
}

/// Runs the commands that need no running node; `None` for the others.
pub(super) async fn offline(command: &Cluster, json: bool) -> Option<Done> {
    if let Cluster::Init(NodeLocation { data, .. })
    | Cluster::Join { location: NodeLocation { data, .. }, .. }
    | Cluster::Recover { data, .. } = command
        && let Err(error) = work_for_service(data)
    {
        return Some(Err(Failure::of_file(data, error)));
    }
    let (location, config) = match command {
        Cluster::Init(location) => (location, location.config(Origin::New, 0)),
        Cluster::Join { location, token, within, seeds } => {
            let seeds = sbc_cluster::Discovery::Static(seeds.clone());
            (location, location.config(Origin::Join { token: token.clone(), seeds }, *within))
        }
        Cluster::Recover { data, the_others_are_lost, calls } => {
            let (data, sure, calls) = (data.clone(), *the_others_are_lost, *calls);
            let done = tokio::task::spawn_blocking(move || recover(&data, sure, calls, json)).await;
            return Some(done.unwrap_or_else(|error| Err(Failure::Refused(error.to_string()))));
        }
        Cluster::Status
        | Cluster::Members
        | Cluster::Leave { .. }
        | Cluster::Token { .. }
        | Cluster::Drain { .. }
        | Cluster::Move { .. }
        | Cluster::CheckCloud
        | Cluster::Remove { .. }
        | Cluster::TransferLeader { .. }
        | Cluster::Backup { .. }
        | Cluster::Restore { .. }
        | Cluster::Snapshot => return None,
    };
    let made = tokio::task::spawn_blocking(move || sbc_cluster::Cluster::make(config)).await;
    Some(match made {
        Ok(Ok(node)) => {
            match json {
                true => crate::terminal::json(&serde_json::json!({ "node": node.0 }).to_string()),
                false => println!("node {node} in {}", location.data.display()),
            }
            Ok(())
        }
        Ok(Err(error)) => Err(Failure::Refused(error.to_string())),
        Err(error) => Err(Failure::Refused(error.to_string())),
    })
}

/// Describes the damage of a directory, and the writes that it costs.
fn loss(found: &RecoverableState, Damage { cause, last_seen }: &Damage) -> String {
    let (next, time) = (found.last + 1, Utc(found.last_ms));
    let lost = match *last_seen >= next {
        true => format!("writes {next} to {last_seen} are lost, and any later ones"),
        false => format!("any write from {next} on is lost, but none is known"),
    };
    format!("{cause}: the state of {time} is saved; {lost}")
}

/// Shows what the data directory has. If confirmed, makes the node a cluster of one.
fn recover(data: &Path, sure: bool, calls: Option<Calls>, json: bool) -> Done {
    let refused = |error: sbc_cluster::StartError| Failure::Refused(error.to_string());
    let found = sbc_cluster::inspect(data).map_err(refused)?;
    let keep_calls = calls.map_or(!found.is_backup, |calls| calls == Calls::Keep);
    if !json {
        println!("node {} knows {} calls, up to write {}", found.node, found.dialogs, found.last);
        if let Some(damage) = &found.damage {
            println!("{}", loss(&found, damage));
        }
        if found.is_backup {
            println!(
                "this is a copy or an old state: the cluster may have billed these calls since"
            );
        }
        if keep_calls {
            println!("the calls are continued; --calls drop forgets them without a CDR");
        } else {
            println!("the calls are forgotten without a CDR; --calls keep continues them");
        }
        println!("members that recovery removes permanently: {}", found.others.join(", "));
        println!(
            "lost: what the others wrote after {} and this node never got; if they still run, both sides",
            found.last
        );
        println!("will serve the same addresses and calls");
    }
    if !sure {
        let why = "nothing was changed: confirm with --the-others-are-lost";
        return Err(Failure::Refused(why.to_owned()));
    }
    let kept = sbc_cluster::recover(data, keep_calls).map_err(refused)?;
    let damage = found.damage.as_ref().map(|damage| loss(&found, damage));
    match json {
        true => crate::terminal::json(
            &serde_json::json!({
                "node": found.node.0,
                "kept": kept,
                "calls_kept": keep_calls,
                "damage": damage,
            })
            .to_string(),
        ),
        false => {
            println!(
                "node {} is a cluster of one; the former files are in {}",
                found.node,
                kept.display()
            );
            println!("other machines join it with an empty data directory");
        }
    }
    Ok(())
}

pub(super) async fn run(channel: Channel, command: Cluster, json: bool) -> Done {
    let mut client = client!(ClusterClient, channel.clone());
    let done = |what: String| move |_: &pb::ClusterDone| println!("{what}");
    match command {
        Cluster::Status => {
            let reply = client.status(pb::ClusterStatusRequest {}).await?.into_inner();
            show(json, &reply, cluster_status::print)
        }
        Cluster::Members => {
            let reply = client.status(pb::ClusterStatusRequest {}).await?.into_inner();
            show(json, &reply.nodes, |_| cluster_status::members(&reply).print())
        }
        Cluster::Leave { timeout } => {
            let status = client.status(pb::ClusterStatusRequest {}).await?.into_inner();
            if !status.has_other_node_up(status.id) {
                let why =
                    "no other node is up: nobody would be left to hold the log and take calls";
                return Err(Failure::Refused(why.to_owned()));
            }
            if !status.quorum {
                return Err(Failure::Refused(drain::NO_MAJORITY.to_owned()));
            }
            if let Some(why) = status.removal_obstacle(status.id) {
                return Err(Failure::Refused(why));
            }
            let wait = Duration::from_secs(timeout);
            drain::run(channel, DrainOptions { wait, leave: true, json }).await
        }
        // `offline` has handled these.
        Cluster::Init(_) | Cluster::Join { .. } | Cluster::Recover { .. } => Ok(()),
        Cluster::Token { ttl } => {
            let request = pb::CreateTokenRequest { ttl_s: ttl };
            let reply = client.create_token(request).await?.into_inner();
            show(json, &reply, |reply| println!("{}", reply.token))
        }
        Cluster::Drain { node, undo } => {
            let request = pb::ClusterDrainRequest { node, undo };
            let reply = client.drain(request).await?;
            show_change(
                json,
                &reply,
                done(if undo { "not draining" } else { "draining" }.to_owned()),
            )
        }
        Cluster::Move { group, node } => {
            let request = pb::MoveAddressesRequest { group, node: node.clone() };
            let reply = client.move_addresses(request).await?.into_inner();
            show(json, &reply, done(format!("group {group} is at node {node}")))
        }
        Cluster::CheckCloud => {
            let reply = client.check_cloud(pb::CheckCloudRequest {}).await?;
            cloud::report(&reply.into_inner(), json)
        }
        Cluster::Remove { node } => {
            let reply = client.remove(pb::RemoveNodeRequest { node }).await?.into_inner();
            show(json, &reply, done(format!("node {node} removed")))
        }
        Cluster::TransferLeader { node } => {
            let request = pb::TransferLeaderRequest { node };
            let reply = client.transfer_leader(request).await?.into_inner();
            show(json, &reply, done(format!("node {node} leads")))
        }
        Cluster::Backup { file } => backup::create(channel, &file, json).await,
        Cluster::Restore { file, dry_run, force } => {
            let request = pb::RestoreBackupRequest { dry_run, force, ..Default::default() };
            backup::restore(channel, &file, request, json).await
        }
        Cluster::Snapshot => {
            let reply = client.snapshot(pb::SnapshotRequest {}).await?.into_inner();
            show(json, &reply, done("snapshot written".to_owned()))
        }
    }
}
