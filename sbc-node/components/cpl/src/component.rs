//! CPL as a component of a node. It has no task or file unless the configuration has `[cpl]`.

use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use futures_util::future::BoxFuture;
use sbc_base::alarm::{Alarm, AlarmKind};
use sbc_base::metrics::{Sample, Source};
use sbc_base::samples;
use sbc_base::supervisor::supervised;
use sbc_cluster::Handle;
use sbc_config::Config;
use sbc_contract::sip::UriRef;
use sbc_cpl_script::{Fault, compile, decode};
use sbc_edge::shard::shards::Shards;
use sbc_runtime::driver::Driver;
use sbc_runtime::users::{CheckedScript, CplScripts, LocalDocuments};
use sbc_runtime::{Activation, Assembly, Component, InForce};
use sbc_store::feed::Feed;
use sbc_store::lasting_rows::LastingRows;
use sbc_table::item_kinds::CPL_SCRIPTS;
use tonic::Status;

use crate::follower::{Follower, compile_all};
use crate::store::{ScriptRow, Store};

const FILE: &str = "cpl.redb";
/// The longest time for which a start or a reload waits for that file.
const READ_WITHIN: Duration = Duration::from_secs(5);

struct Cpl {
    running: Arc<InForce>,
    shards: Arc<Shards>,
    cluster: Option<Handle>,
    lasting: Arc<LastingRows>,
    /// Set once the task runs.
    store: OnceLock<Arc<Store>>,
    runtime: tokio::runtime::Handle,
}

/// # Errors
/// The thread for the file of a node without a cluster cannot be started.
pub fn assemble(node: &mut Assembly) -> anyhow::Result<()> {
    let file = node.config.state_file(FILE);
    let cpl: Arc<Cpl> = node.add_with_metrics(Cpl {
        running: node.get()?,
        shards: Arc::clone(&node.shards),
        cluster: node.member.clone(),
        lasting: Arc::new(LastingRows::new(node.member.clone(), &[&CPL_SCRIPTS], file)),
        store: OnceLock::new(),
        runtime: tokio::runtime::Handle::current(),
    });
    // The scripts of removed users are also deleted while CPL is off.
    let has_file = cpl.cluster.is_none() && cpl.lasting.may_exist();
    if has_file || is_enabled(&node.config) {
        let (store, feed) = cpl.load()?;
        cpl.follow(store, feed);
    }
    node.put::<Arc<dyn CplScripts>>(cpl);
    Ok(())
}

fn is_enabled(config: &Config) -> bool {
    config.calls.cpl_zone.is_some()
}

impl Cpl {
    /// Reads and compiles all scripts, so that the first calls do not pass without them. It blocks.
    fn load(&self) -> std::io::Result<(Arc<Store>, Feed)> {
        let mut feed = self.lasting.feed("CPL scripts")?;
        let store = Arc::new(Store::new(self.cluster.clone(), Arc::clone(&self.lasting)));
        let deadline = Instant::now() + READ_WITHIN;
        loop {
            let changed = store.rows.lock().take(&feed.updates());
            compile_all(&store, changed);
            if store.rows.lock().are_known || self.cluster.is_some() || Instant::now() >= deadline {
                return Ok((store, feed));
            }
            std::thread::sleep(Duration::from_millis(2));
        }
    }

    /// Starts the task, which then runs as long as the node.
    fn follow(&self, store: Arc<Store>, feed: Feed) {
        self.store.get_or_init(|| {
            let follower = Follower::new(Arc::clone(&store), Arc::clone(&self.running));
            let mut driver = Driver::new(feed, Arc::clone(&self.shards));
            self.runtime
                .spawn(supervised("CPL scripts", async move { driver.run(follower).await }));
            store
        });
    }

    fn current_store(&self) -> Result<&Store, Status> {
        let store = self.store.get().ok_or_else(|| Status::unavailable("CPL is starting"))?;
        store.check_current()?;
        Ok(store)
    }
}

impl Component for Cpl {
    fn prepare(self: Arc<Self>, _: &Config, new: &Config) -> anyhow::Result<Activation> {
        if !is_enabled(new) || self.store.get().is_some() {
            return Ok(Box::new(|| ()));
        }
        let (store, feed) = self.load()?;
        Ok(Box::new(move || self.follow(store, feed)))
    }

    fn alarms(&self) -> Vec<Alarm> {
        let fault = self.lasting.fault().or_else(|| {
            let rows = self.store.get()?.rows.lock();
            let (aor, fault) = rows.faults.first_key_value()?;
            Some(format!(
                "scripts that do not run on this node: {}. The first belongs to {aor}: {fault}",
                rows.faults.len()
            ))
        });
        Vec::from_iter(fault.map(|why| Alarm::new(AlarmKind::Service, "CPL scripts", why)))
    }
}

impl CplScripts for Cpl {
    fn check(&self, file: &[u8]) -> Result<CheckedScript, Status> {
        let invalid = |fault: Fault| Status::invalid_argument(fault.to_string());
        let text = decode(file).map_err(invalid)?;
        let compiled = compile(&text, &mut |name| sbc_config::load_zone(name).map(Arc::new))
            .map_err(invalid)?;
        Ok(CheckedScript {
            targets: compiled.script.locations().map(target_of).collect(),
            warnings: compiled.warnings.iter().map(Fault::to_string).collect(),
            text,
        })
    }

    fn text(&self, aor: &str) -> Result<Option<String>, Status> {
        Ok(self.current_store()?.rows.lock().scripts.get(aor).map(|ScriptRow(text)| text))
    }

    fn sizes(&self) -> Result<Vec<(String, usize)>, Status> {
        let rows = self.current_store()?.rows.lock();
        Ok(rows.scripts.keys_from("").map(|aor| (aor.to_owned(), rows.size_of(aor))).collect())
    }

    fn store<'a>(
        &'a self,
        aor: &'a str,
        text: Option<String>,
    ) -> BoxFuture<'a, Result<(), Status>> {
        Box::pin(async move { self.current_store()?.write(aor, text).await })
    }
}

/// A location in the form of a forwarding: a number, or `user@host`.
fn target_of(uri: UriRef<'_>) -> String {
    match uri.host() {
        "" => uri.user_decoded().into_owned(),
        host => format!("{}@{host}", uri.user_decoded()),
    }
}

impl LocalDocuments for Cpl {
    fn forget<'a>(&'a self, aor: &'a str) -> BoxFuture<'a, ()> {
        Box::pin(async move {
            let Some(store) = self.store.get().filter(|_| self.cluster.is_none()) else { return };
            if store.rows.lock().size_of(aor) == 0 {
                return;
            }
            if let Err(error) = store.write(aor, None).await {
                let error = error.message();
                tracing::warn!(user = aor, error, "the CPL script of a removed user stays stored");
            }
        })
    }
}

impl Source for Cpl {
    fn samples(&self, out: &mut Vec<Sample>) {
        let Some(store) = self.store.get() else { return };
        let rows = store.rows.lock();
        samples! { out;
            /// CPL scripts of the whole cluster.
            gauge "sbc_cpl_scripts" = rows.scripts.len();
            /// The size of all CPL scripts.
            gauge "sbc_cpl_script_bytes" = rows.bytes;
        }
    }
}
