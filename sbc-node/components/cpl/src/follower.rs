//! The task that keeps a node's copy of the scripts, compiles them, and passes writes on.

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;
use std::time::{Duration, Instant};

use sbc_contract::registrar::Users;
use sbc_contract::zone::Zone;
use sbc_contract::{ComponentCommand, SharedState};
use sbc_cpl_script::compile;
use sbc_runtime::InForce;
use sbc_runtime::driver::{Driver, Machine, Pace};
use sbc_runtime::users::next_record;
use sbc_store::feed::Feed;
use tokio::sync::oneshot;

use crate::store::{OwnerRow, ScriptRow, Store};

/// The time between two looks at the users, on a node without a cluster.
const TICK: Duration = Duration::from_secs(1);
/// The time between two checks of the owners while no user changes.
const REVIEW_EVERY: Duration = Duration::from_secs(3_600);

pub(crate) struct Follower {
    store: Arc<Store>,
    running: Arc<InForce>,
    has_shared: bool,
    /// The writes that have ended in this turn: the name of the item, and whether the write is applied.
    written: VecDeque<(String, bool)>,
    /// By the name of the item.
    open: HashMap<String, oneshot::Sender<bool>>,
    /// The users against which all owners were checked, and the time of that.
    reviewed: Option<(Arc<Users>, Instant)>,
}

impl Machine for Follower {
    /// The end of a write. Its client learns of it only after the script is compiled.
    type Output = (String, bool);

    async fn handle(&mut self, driver: &mut Driver) {
        if !std::mem::replace(&mut self.has_shared, true) {
            let table = SharedState::new(Arc::clone(&self.store.compiled));
            driver.command_all(|| ComponentCommand::Share(table.clone()));
        }
        for (write, end) in self.store.writes.take() {
            self.open.insert(write.name.clone(), end);
            driver.feed.write(write);
        }
        let updates = driver.feed.updates();
        let changed = self.store.rows.lock().take(&updates);
        self.written.extend(updates.written);
        if self.store.cluster.is_none() {
            self.review_owners(&mut driver.feed, changed.clone());
        }
        if changed.is_empty() {
            return;
        }
        let store = Arc::clone(&self.store);
        if tokio::task::spawn_blocking(move || compile_all(&store, changed)).await.is_err() {
            tracing::error!("changed CPL scripts are not applied");
        }
    }

    fn poll(&mut self) -> Option<(String, bool)> {
        self.written.pop_front()
    }

    fn carry_out(&mut self, _: &mut Driver, (name, is_applied): (String, bool)) {
        if let Some(end) = self.open.remove(&name) {
            // The client may have left.
            let _ = end.send(is_applied);
        }
    }

    fn end_turn(&mut self) -> Pace {
        if self.open.is_empty() { Pace::Batched } else { Pace::Urgent }
    }

    fn deadline(&self) -> Option<Instant> {
        self.store.cluster.is_none().then(|| Instant::now() + TICK)
    }

    async fn receive(&mut self) {
        self.store.writes.woken().await;
    }
}

impl Follower {
    pub(crate) fn new(store: Arc<Store>, running: Arc<InForce>) -> Follower {
        Follower {
            store,
            running,
            has_shared: false,
            written: VecDeque::new(),
            open: HashMap::new(),
            reviewed: None,
        }
    }

    /// Records the owners of scripts on a node without a cluster, so that it notices a user that leaves or is
    /// replaced while the node is stopped. A cluster has such records for all data of users.
    fn review_owners(&mut self, feed: &mut Feed, mut aors: Vec<String>) {
        let running = self.running.load_full();
        let rows = self.store.rows.lock();
        let Some(registrar) = running.config.registrar.as_ref().filter(|_| rows.are_known) else {
            return;
        };
        let is_reviewed = self.reviewed.as_ref().is_some_and(|(users, at)| {
            Arc::ptr_eq(users, &registrar.users) && at.elapsed() < REVIEW_EVERY
        });
        if !is_reviewed {
            self.reviewed = Some((Arc::clone(&registrar.users), Instant::now()));
            aors.extend(
                rows.scripts.keys_from("").chain(rows.owners.keys_from("")).map(str::to_owned),
            );
            aors.sort_unstable();
            aors.dedup();
        }
        for aor in aors {
            if rows.size_of(&aor) == 0 {
                feed.write(rows.owners.delete(&aor));
                continue;
            }
            let record = rows.owners.get(&aor).map(|OwnerRow(owner)| owner);
            match next_record(&running.config, &aor, record.unwrap_or_default()) {
                Some(next) if Some(next) == record => {}
                Some(next) => feed.write(rows.owners.put(&aor, &OwnerRow(next), None)),
                None => feed.write(rows.scripts.delete(&aor)),
            }
        }
    }
}

/// Gives the shards the present scripts of these addresses. It reads the files of time zones, so it may block.
pub(crate) fn compile_all(store: &Store, aors: Vec<String>) {
    let mut zones: HashMap<String, Arc<Zone>> = HashMap::new();
    let mut load_zone = |name: &str| {
        if let Some(zone) = zones.get(name) {
            return Ok(Arc::clone(zone));
        }
        let zone = Arc::new(sbc_config::load_zone(name)?);
        zones.insert(name.to_owned(), Arc::clone(&zone));
        Ok(zone)
    };
    for aor in aors {
        let row = store.rows.lock().scripts.get(&aor);
        match row.map(|ScriptRow(text)| compile(&text, &mut load_zone)).transpose() {
            Ok(compiled) => {
                store.compiled.set(&aor, compiled.map(|it| it.script));
                store.rows.lock().faults.remove(&aor);
            }
            Err(fault) => {
                store.compiled.set(&aor, None);
                store.rows.lock().faults.insert(aor, fault);
            }
        }
    }
}
