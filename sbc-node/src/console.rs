//! Starts the web console, and gives it what it needs of the node: a channel to each member, and
//! the cluster's table for its sessions.

use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use futures_util::future::BoxFuture;
use sbc_admin as admin;
use sbc_config::{ConsoleConfig, OidcConfig};
use sbc_console::{OwnCell, Role, Settings, Shortfall, SingleSignOn, UnauditedChange, oidc};
use sbc_contract::fleet;
use sbc_files::time::unix_ms;
use sbc_files::tls;
use sbc_runtime::Context;
use sbc_runtime::audit::{Actor, Change, ChangeOutcome, Via};
use sbc_store::items::ClusterItems;
use sbc_store::members;
use sbc_store::table::text_row;
use tokio::runtime::Runtime;
use tonic::transport::Channel;

/// Starts the console.
///
/// # Errors
/// If its address cannot be bound, or its certificate cannot be used.
pub(crate) fn start(
    context: &Arc<Context>,
    config: &ConsoleConfig,
    runtime: &Runtime,
) -> anyhow::Result<()> {
    let tls = match &config.tls {
        Some(source) => Some(tls::web_server(context.certificates.open("console", source)?)?),
        None => None,
    };
    let settings = Settings {
        listen: config.listen,
        tls,
        accounts: config.accounts.clone(),
        url: config.url.clone(),
        fleet: config.fleet.clone(),
        oidc: config.oidc.as_ref().map(single_sign_on),
    };
    let host =
        Host { context: Arc::clone(context), own: admin::server::own_channel(context, runtime)? };
    let started = runtime.block_on(sbc_console::start(settings, Arc::new(host)));
    let address = started.with_context(|| format!("console on {}", config.listen))?;
    let scheme = if config.tls.is_some() { "https" } else { "http" };
    tracing::info!("console at {scheme}://{address}/");
    Ok(())
}

fn single_sign_on(config: &OidcConfig) -> SingleSignOn {
    let groups = [
        (&config.view, Role::View),
        (&config.operate, Role::Operate),
        (&config.administer, Role::Administer),
    ];
    let roles = groups
        .into_iter()
        .flat_map(|(groups, role)| groups.iter().map(move |group| (group.clone(), role)));
    SingleSignOn {
        provider: oidc::Settings {
            issuer: config.issuer.clone(),
            client_id: config.client_id.clone(),
            client_secret: config.client_secret.clone(),
            scopes: config.scopes.clone(),
            groups_claim: config.groups_claim.clone(),
            ca: config.ca.clone(),
        },
        label: config.label.clone(),
        roles: roles.collect(),
        recordings: config.recordings.clone(),
    }
}

/// The node that serves the console.
struct Host {
    context: Arc<Context>,
    /// The channel to this node's own admin services.
    own: Channel,
}

impl Host {
    fn items(&self) -> Option<&ClusterItems> {
        self.context.cluster.as_ref().map(|cluster| &cluster.items)
    }
}

text_row! {
    /// A session as the console writes it. Its key is the hash of the cookie.
    Session, SESSIONS
}

impl sbc_console::Cluster for Host {
    fn nodes(&self) -> Vec<sbc_console::Node> {
        let name = self.context.node().to_string();
        let mut nodes =
            vec![sbc_console::Node { name, local: true, channel: Ok(self.own.clone()) }];
        if let Some(cluster) = &self.context.cluster {
            nodes.extend(members::others(&cluster.handle).into_iter().map(|member| {
                sbc_console::Node { name: member.name, local: false, channel: member.channel }
            }));
        }
        nodes.sort_by(|a, b| a.name.cmp(&b.name));
        nodes
    }

    fn audit(&self, change: UnauditedChange) {
        let UnauditedChange { account, source, action, form, shortfall } = change;
        let actor = Actor { via: Via::Console, account, source: source.to_string() };
        let subject = admin::access::subject(&serde_json::json!(form));
        let outcome = match shortfall {
            Shortfall::Refused(reason) => ChangeOutcome::Refused(reason),
            Shortfall::Failed(reason) => ChangeOutcome::Failed(reason),
            Shortfall::Unconfirmed(reason) => ChangeOutcome::Unconfirmed(reason),
        };
        self.context.audit.write(&Change { actor, action, subject }, &outcome);
    }

    fn accounts(&self) -> Vec<sbc_console::accounts::Account> {
        admin::accounts::of_cluster(&self.context)
    }

    fn has_tenant(&self, domain: &str) -> bool {
        admin::access::is_tenant(&self.context, domain)
    }

    fn own_cell(&self) -> Option<OwnCell> {
        Some(match &self.context.running.load().config.routing.fleet.as_ref()?.role {
            fleet::Role::Front => OwnCell::Front,
            fleet::Role::Cell(name) => OwnCell::Named(name.to_string()),
        })
    }

    fn cell_of_tenant(&self, domain: &str) -> Option<String> {
        let running = self.context.running.load();
        running.config.routing.fleet.as_ref()?.cell_of_tenant(domain).map(ToString::to_string)
    }

    fn session(&self, key: &str) -> Option<String> {
        self.items()?.row(key).map(|Session(value)| value)
    }

    fn sessions(&self) -> Vec<(String, String)> {
        let rows = self.items().map(ClusterItems::rows).unwrap_or_default();
        rows.into_iter().map(|(key, Session(value))| (key, value)).collect()
    }

    fn put_session(
        &self,
        key: String,
        value: String,
        until_ms: u64,
    ) -> BoxFuture<'static, Result<(), String>> {
        let items = self.items().cloned();
        Box::pin(async move {
            let items = items.ok_or("this node has no cluster")?;
            let ttl = Duration::from_millis(until_ms.saturating_sub(unix_ms()));
            items.put_row(&key, &Session(value), Some(ttl)).await.map_err(|error| error.to_string())
        })
    }

    fn remove_session(&self, key: String) -> BoxFuture<'static, Result<(), String>> {
        let items = self.items().cloned();
        Box::pin(async move {
            let Some(items) = items else { return Ok(()) };
            items.delete_row::<Session>(&key).await.map_err(|error| error.to_string())
        })
    }
}
