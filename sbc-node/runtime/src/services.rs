//! The subsystems that `sbc-edge` and `sbc-policy` implement: transports, DNS, scripts, and the services
//! that are asked about calls and users.

use std::sync::Arc;

use anyhow::Context as _;
use sbc_config::succession::Made;
use sbc_contract::{script, stir};
use sbc_edge::resolve::servers::Client;
use sbc_edge::resolve::{self, DnsAnswer};
use sbc_edge::shard::command::Command;
use sbc_edge::telemetry::log::LogControl;
use sbc_edge::transport::connection_policy::ConnectionPolicies;
use sbc_edge::transport::stun_server;
use sbc_policy::script::{LuaSource, Shared, replicate};
use sbc_policy::services::{self, PendingQuery, Services};
use sbc_policy::stir::{KeyRing, SignerStats};
use sbc_policy::users::lookup::{self, Lookup};
use tokio::sync::mpsc::error::TrySendError;
use tokio::sync::mpsc::{self};

use crate::adapters::RateDecks;
use crate::assembly::Assembly;
use crate::caller_identity::CallerIdentity;
use crate::ports::Port;

/// Lets the log's level follow the configuration.
pub fn log_level(node: &mut Assembly) -> anyhow::Result<()> {
    let log: LogControl = node.get()?;
    node.add(log);
    Ok(())
}

/// The script and the signer of STIR/SHAKEN, which become a part of the shards' configuration.
pub fn script(node: &mut Assembly) -> anyhow::Result<()> {
    let variables: Arc<Shared> = node.metrics.with(Arc::default());
    let script = node.config.script.clone().map(|config| {
        Arc::new(LuaSource::new(config, Arc::clone(&variables))) as Arc<dyn script::Source>
    });
    let signatures: Arc<SignerStats> = node.metrics.with(Arc::default());
    let key = node.config.signer.as_ref().map(|key| KeyRing::read(key, Arc::clone(&signatures)));
    let signer = key.transpose()?.map(|key| Arc::new(key) as Arc<dyn stir::Signer>);
    if let Some(member) = node.member.clone() {
        node.spawn("variables of the script", replicate(Arc::clone(&variables), member));
    }
    node.put(variables);
    node.put(signatures);
    node.put(Made { script, signer });
    Ok(())
}

/// The settings of the shards' sockets, and the STUN server on its own ports.
pub fn transport(node: &mut Assembly) -> anyhow::Result<()> {
    let settings = node.config.transport_settings();
    if let Some(stun) = &node.config.stun {
        stun_server::start(stun, &settings, &node.metrics)?;
    }
    node.add::<ConnectionPolicies>(Arc::clone(&settings.policies));
    node.put(settings);
    Ok(())
}

pub fn dns(node: &mut Assembly) -> anyhow::Result<()> {
    let client = resolve::client(&node.config.dns)?;
    let shards = Arc::clone(&node.shards);
    let deliver = move |shard: usize, answer: DnsAnswer| {
        let handle = shards.handles.get(shard).cloned();
        async move {
            if let Some(handle) = handle {
                // Calls wait for this answer, so it must not be dropped.
                handle.put(Command::Resolved(answer)).await;
            }
        }
    };
    let (resolver, unresolved) = resolve::start(Arc::clone(&client), deliver);
    node.put(resolver);
    node.put(client);
    node.put(unresolved);
    Ok(())
}

/// Lookups and applications that are asked about new calls, the rate decks, and the screening lists.
pub fn for_calls(node: &mut Assembly) -> anyhow::Result<()> {
    let dns: Arc<Client> = node.get()?;
    let all = Services::new(&node.config.services, dns).context("services")?;
    let all: Arc<Services> = node.add_with_metrics(all);
    let queries = services::start(&all, node.shards.handles.clone());
    node.add_port(Arc::new(QueryPort(queries)));
    node.add(RateDecks);
    let in_force = node.get()?;
    node.add_with_metrics::<CallerIdentity>(CallerIdentity::new(in_force));
    Ok(())
}

/// Takes the queries that no later subsystem has taken.
struct QueryPort(mpsc::Sender<PendingQuery>);

impl Port for QueryPort {
    fn ask(&self, query: PendingQuery) -> Option<PendingQuery> {
        self.0.try_send(query).err().map(TrySendError::into_inner)
    }
}

/// The database or the RADIUS servers that know further users.
pub fn for_users(node: &mut Assembly) -> anyhow::Result<()> {
    let Some(config) = &node.config.lookup else { return Ok(()) };
    let users = Lookup::new(config)?;
    let users: Arc<Lookup> = node.add(users);
    node.put(lookup::start(&users, node.shards.handles.clone(), &node.metrics));
    Ok(())
}
