//! XCAP as a component of a node. It has no task, file or listener unless the configuration needs them.

use std::net::TcpListener;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use anyhow::Context as _;
use futures_util::future::BoxFuture;
use sbc_base::alarm::{Alarm, AlarmKind};
use sbc_base::metrics::{Sample, Source};
use sbc_base::samples;
use sbc_base::supervisor::supervised;
use sbc_cluster::Handle;
use sbc_config::{Config, XcapConfig};
use sbc_edge::shard::shards::Shards;
use sbc_files::tls;
use sbc_runtime::certificates::Certificates;
use sbc_runtime::driver::Driver;
use sbc_runtime::users::LocalDocuments;
use sbc_runtime::{Activation, Assembly, Component, InForce};
use sbc_store::feed::Feed;
use sbc_store::lasting_rows::LastingRows;
use sbc_table::item_kinds::XCAP_DOCUMENTS;

use crate::follower::{Follower, has_rules};
use crate::server::{HEAD_BYTES_MAX, LIMITS, Server};
use crate::store::{Store, deletions};

const FILE: &str = "xcap.redb";

struct Xcap {
    server: Arc<Server>,
    running: Arc<InForce>,
    shards: Arc<Shards>,
    cluster: Option<Handle>,
    lasting: Arc<LastingRows>,
    lack_rules: Arc<AtomicBool>,
    runtime: tokio::runtime::Handle,
}

/// # Errors
/// The address of `[xcap]` cannot be bound, or its certificate cannot be used.
pub fn assemble(node: &mut Assembly) -> anyhow::Result<()> {
    let server = Arc::new(Server::new(node.get()?, node.find()));
    let file = node.config.state_file(FILE);
    let xcap: Arc<Xcap> = node.add_with_metrics(Xcap {
        server: Arc::clone(&server),
        running: node.get()?,
        shards: Arc::clone(&node.shards),
        cluster: node.member.clone(),
        lasting: Arc::new(LastingRows::new(node.member.clone(), &[&XCAP_DOCUMENTS], file)),
        lack_rules: Arc::new(AtomicBool::new(has_rules(&node.config))),
        runtime: tokio::runtime::Handle::current(),
    });
    // The documents of removed users are also deleted while the rules are off.
    let has_file = xcap.cluster.is_none() && xcap.lasting.may_exist();
    if has_file || has_rules(&node.config) {
        xcap.follow(xcap.feed()?);
    }
    node.put::<Arc<dyn LocalDocuments>>(xcap);
    match node.config.xcap.clone() {
        Some(config) => listen(node, &config, server),
        None => Ok(()),
    }
}

fn listen(node: &mut Assembly, config: &XcapConfig, server: Arc<Server>) -> anyhow::Result<()> {
    let certificates: Arc<Certificates> = node.get()?;
    let tls = match &config.tls {
        Some(source) => Some(tls::web_server(certificates.open("xcap", source)?)?.into()),
        None => None,
    };
    let listener =
        TcpListener::bind(config.listen).with_context(|| format!("XCAP on {}", config.listen))?;
    listener.set_nonblocking(true)?;
    let server = sbc_listen::http::Server {
        limits: LIMITS,
        head_bytes_max: HEAD_BYTES_MAX,
        keep_alive: true,
        tls,
        router: server.router(),
    };
    node.spawn(
        "XCAP",
        sbc_listen::http::serve(tokio::net::TcpListener::from_std(listener)?, server),
    );
    Ok(())
}

impl Xcap {
    fn feed(&self) -> std::io::Result<Feed> {
        self.lasting.feed("XCAP documents")
    }

    /// Starts the task, which then runs as long as the node.
    fn follow(&self, feed: Feed) {
        self.server.store.get_or_init(|| {
            let store = Arc::new(Store::new(self.cluster.clone(), Arc::clone(&self.lasting)));
            let follower = Follower::new(
                Arc::clone(&store),
                Arc::clone(&self.running),
                Arc::clone(&self.lack_rules),
            );
            let mut driver = Driver::new(feed, Arc::clone(&self.shards));
            let task = async move { driver.run(follower).await };
            self.runtime.spawn(supervised("XCAP documents", task));
            store
        });
    }
}

impl Component for Xcap {
    fn prepare(self: Arc<Self>, old: &Config, new: &Config) -> anyhow::Result<Activation> {
        if has_rules(old) || !has_rules(new) {
            return Ok(Box::new(|| ()));
        }
        let feed = self.server.store.get().is_none().then(|| self.feed()).transpose()?;
        Ok(Box::new(move || {
            self.lack_rules.store(true, Ordering::Relaxed);
            if let Some(feed) = feed {
                self.follow(feed);
            }
        }))
    }

    fn alarms(&self) -> Vec<Alarm> {
        Vec::from_iter(
            self.lasting.fault().map(|why| Alarm::new(AlarmKind::Service, "file of XCAP", why)),
        )
    }
}

impl LocalDocuments for Xcap {
    fn forget<'a>(&'a self, aor: &'a str) -> BoxFuture<'a, ()> {
        Box::pin(async move {
            let Some(store) = self.server.store.get().filter(|_| self.cluster.is_none()) else {
                return;
            };
            let lane = store.lane(aor).await;
            let has_none = {
                let rows = store.rows.lock();
                rows.are_known && !rows.has_documents(aor)
            };
            if has_none {
                return;
            }
            for write in deletions(aor) {
                let is_deleted = match &lane {
                    Some(lane) => store.write(lane, write).await,
                    None => false,
                };
                if !is_deleted {
                    tracing::warn!(user = aor, "a document of a removed user stays stored");
                }
            }
        })
    }
}

impl Source for Xcap {
    fn samples(&self, out: &mut Vec<Sample>) {
        for (status, count) in self.server.responses.lock().clone() {
            samples! { out;
                /// Responses of the XCAP server.
                counter "sbc_xcap_responses" {status} = count;
            }
        }
        let Some(store) = self.server.store.get() else { return };
        let rows = store.rows.lock();
        samples! { out;
            /// Presence rules and resource lists of the whole cluster.
            gauge "sbc_xcap_documents" = rows.documents.len();
            /// The size of all XCAP documents.
            gauge "sbc_xcap_document_bytes" = rows.bytes;
        }
    }
}
