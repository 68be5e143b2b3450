//! The task that keeps a node's copy of the documents, passes writes on, and gives the shards the rules.

use std::collections::{BTreeSet, HashMap, VecDeque};
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use sbc_contract::presence::rules::Rules;
use sbc_contract::presence::{PersonalLists, PresenceUpdate, RuleChanges};
use sbc_contract::registrar::{RegistrarPolicy, Users};
use sbc_contract::{Input, RegistrarConfig};
use sbc_files::time::unix_ms;
use sbc_runtime::driver::{Driver, Machine, Pace};
use sbc_runtime::users::next_record;
use sbc_runtime::{InForce, Running};
use sbc_store::feed::Feed;

use crate::compile::{Author, compile, compile_services, main_address};
use crate::store::{
    LISTS_PREFIX, OpenWrite, OwnerRow, RULES_PREFIX, SERVICES_PREFIX, Store, deletions,
};

/// The time between two looks at the clock and the configuration.
const TICK: Duration = Duration::from_secs(1);
/// The same while the shards wait for all rules.
const EAGER_TICK: Duration = Duration::from_millis(50);
/// The time between two checks of the owners while no user changes.
const REVIEW_EVERY: Duration = Duration::from_secs(3_600);

pub(crate) struct Follower {
    store: Arc<Store>,
    running: Arc<InForce>,
    /// The shards have no rules yet, or are about to get a configuration with which they lose them.
    lack_rules: Arc<AtomicBool>,
    next_tick: Instant,
    /// The writes that have ended in this turn: the name of the item, and whether the write is applied.
    written: VecDeque<(String, bool)>,
    /// By the name of the item.
    open: HashMap<String, OpenWrite>,
    has_all_rows: bool,
    premises: Premises,
    /// The registrar by whose domains and users all rules were compiled.
    compiled_for: Option<RegistrarConfig>,
    /// The users against which all owners were checked, and the time of that.
    reviewed: Option<(Arc<Users>, Instant)>,
}

/// The facts besides its documents on which the compiled rules of each user depend.
#[derive(Default)]
struct Premises {
    until_ms: HashMap<String, u64>,
    spellings: HashMap<String, BTreeSet<Box<str>>>,
}

impl Premises {
    /// The users whose rules name an address that now stands for another user.
    fn outdated(&self, before: &Users, now: &Users) -> Vec<String> {
        let has_moved = |name: &str| main_address(before, name) != main_address(now, name);
        let outdated = self.spellings.iter().filter(|(_, all)| all.iter().any(|it| has_moved(it)));
        outdated.map(|(aor, _)| aor.clone()).collect()
    }
}

/// Whether both read the URIs in rules alike. Only a domain that is an IP address makes a difference.
fn have_same_hosts(one: &RegistrarPolicy, other: &RegistrarPolicy) -> bool {
    let addresses = |policy: &RegistrarPolicy| -> Vec<Box<str>> {
        let is_address = |domain: &str| domain.trim_matches(['[', ']']).parse::<IpAddr>().is_ok();
        policy.domains.iter().filter(|domain| is_address(domain)).cloned().collect()
    };
    std::ptr::eq(one, other)
        || (one.domain_aliases == other.domain_aliases && addresses(one) == addresses(other))
}

pub(crate) fn has_rules(config: &sbc_config::Config) -> bool {
    config.presence.as_ref().is_some_and(|presence| presence.without_rules.is_some())
}

impl Machine for Follower {
    /// The end of a write. Its client learns of it only after the new rules are compiled.
    type Output = (String, bool);

    async fn handle(&mut self, driver: &mut Driver) {
        for (write, open) in self.store.writes.take() {
            self.open.insert(write.name.clone(), open);
            driver.feed.write(write);
        }
        let mut changed = self.read(&mut driver.feed);
        let is_tick = Instant::now() >= self.next_tick;
        if is_tick {
            // A rule with a period of validity is compiled again when that period begins or ends.
            let now_ms = unix_ms();
            let over = self.premises.until_ms.iter().filter(|(_, at_ms)| **at_ms <= now_ms);
            changed.extend(over.map(|(aor, _)| aor.clone()));
        }
        let running = self.running.load_full();
        if self.store.rows.lock().are_known {
            self.review_owners(&mut driver.feed, &running, &changed);
            self.give_rules(driver, &running, changed).await;
        }
        if is_tick {
            let is_awaited = self.lack_rules.load(Ordering::Relaxed);
            self.next_tick = Instant::now() + if is_awaited { EAGER_TICK } else { TICK };
        }
    }

    fn poll(&mut self) -> Option<(String, bool)> {
        self.written.pop_front()
    }

    fn carry_out(&mut self, _: &mut Driver, (name, is_applied): (String, bool)) {
        if let Some(open) = self.open.remove(&name) {
            // The client may have left.
            let _ = open.end.send(is_applied);
        }
    }

    fn end_turn(&mut self) -> Pace {
        if self.open.is_empty() { Pace::Batched } else { Pace::Urgent }
    }

    fn deadline(&self) -> Option<Instant> {
        Some(self.next_tick)
    }

    async fn receive(&mut self) {
        self.store.writes.woken().await;
    }
}

impl Follower {
    pub(crate) fn new(
        store: Arc<Store>,
        running: Arc<InForce>,
        lack_rules: Arc<AtomicBool>,
    ) -> Follower {
        Follower {
            store,
            running,
            lack_rules,
            next_tick: Instant::now(),
            written: VecDeque::new(),
            open: HashMap::new(),
            has_all_rows: false,
            premises: Premises::default(),
            compiled_for: None,
            reviewed: None,
        }
    }

    /// Brings the copy up to date, and returns the addresses whose documents have changed.
    fn read(&mut self, feed: &mut Feed) -> BTreeSet<String> {
        // A member that has just started has old rows until it has a lease.
        let was_current = self.store.is_current();
        let updates = feed.updates();
        // A file that cannot be read has no rows, which would show everybody's presence.
        let is_readable = self.store.lasting.fault().is_none();
        self.has_all_rows |= updates.are_all && is_readable;
        let mut rows = self.store.rows.lock();
        rows.are_known |= self.has_all_rows && was_current;
        let changed = rows.take(&updates).into_iter().collect();
        self.written.extend(updates.written);
        changed
    }

    /// Records the owners of documents on a node without a cluster, so that it notices a user that leaves or
    /// is replaced while the node is stopped. A cluster has such records for all data of users.
    fn review_owners(&mut self, feed: &mut Feed, running: &Running, changed: &BTreeSet<String>) {
        let (None, Some(registrar)) = (&self.store.cluster, &running.config.registrar) else {
            return;
        };
        let rows = self.store.rows.lock();
        let mut aors = changed.clone();
        let is_reviewed = self.reviewed.as_ref().is_some_and(|(users, at)| {
            Arc::ptr_eq(users, &registrar.users) && at.elapsed() < REVIEW_EVERY
        });
        if !is_reviewed {
            self.reviewed = Some((Arc::clone(&registrar.users), Instant::now()));
            aors.extend(rows.aors().chain(rows.owners.keys_from("").map(str::to_owned)));
        }
        for aor in aors {
            if !rows.has_documents(&aor) {
                feed.write(rows.owners.delete(&aor));
                continue;
            }
            let record = rows.owners.get(&aor).map(|OwnerRow(owner)| owner);
            match next_record(&running.config, &aor, record.unwrap_or_default()) {
                Some(next) if Some(next) == record => {}
                Some(next) => feed.write(rows.owners.put(&aor, &OwnerRow(next), None)),
                None => deletions(&aor).into_iter().for_each(|it| feed.write(it)),
            }
        }
    }

    async fn give_rules(
        &mut self,
        driver: &mut Driver,
        running: &Running,
        mut aors: BTreeSet<String>,
    ) {
        if !has_rules(&running.config) {
            return;
        }
        let Some(registrar) = running.config.registrar.clone() else { return };
        let before = self.compiled_for.replace(registrar.clone());
        let before = before.filter(|before| have_same_hosts(&before.policy, &registrar.policy));
        let are_all = self.lack_rules.swap(false, Ordering::Relaxed) || before.is_none();
        let former_users =
            before.map(|it| it.users).filter(|it| !Arc::ptr_eq(it, &registrar.users));
        if aors.is_empty() && !are_all && former_users.is_none() {
            return;
        }
        let (store, mut premises) = (Arc::clone(&self.store), std::mem::take(&mut self.premises));
        let work = move || {
            if are_all {
                aors.extend(store.rows.lock().aors());
            } else if let Some(former) = former_users {
                aors.extend(premises.outdated(&former, &registrar.users));
            }
            let lists = aors.iter().map(|aor| personal_lists(&store, &registrar, aor)).collect();
            let compile = |aor: String| {
                let rules = compile_user(&store, &registrar, &aor, &mut premises);
                (Arc::from(aor), rules)
            };
            let users = aors.into_iter().map(compile).collect();
            (RuleChanges { users, lists, are_all }, premises)
        };
        let Ok((changes, premises)) = tokio::task::spawn_blocking(work).await else {
            return tracing::error!("changed presence rules are not applied");
        };
        debug_assert!(
            premises.until_ms.len() <= premises.spellings.len(),
            "deleted rules have a timer"
        );
        self.premises = premises;
        let changes = Arc::new(changes);
        for shard in 0..driver.shards().len() {
            let update = Box::new(PresenceUpdate::Rules(Arc::clone(&changes)));
            driver.give(shard, Input::PresenceUpdate { aor: "".into(), update });
        }
    }
}

fn personal_lists(store: &Store, registrar: &RegistrarConfig, aor: &str) -> PersonalLists {
    let [services, lists] = [SERVICES_PREFIX, LISTS_PREFIX]
        .map(|key_prefix| store.rows.lock().value(key_prefix, aor).unwrap_or_default());
    let author = Author { aor, policy: &registrar.policy, users: &registrar.users };
    compile_services(author, &String::from_utf8_lossy(&services), &String::from_utf8_lossy(&lists))
}

/// `None` if the user has no rules.
fn compile_user(
    store: &Store,
    registrar: &RegistrarConfig,
    aor: &str,
    premises: &mut Premises,
) -> Option<Arc<Rules>> {
    premises.until_ms.remove(aor);
    premises.spellings.remove(aor);
    let rules = store.rows.lock().value(RULES_PREFIX, aor)?;
    let lists = store.rows.lock().value(LISTS_PREFIX, aor).unwrap_or_default();
    let author = Author { aor, policy: &registrar.policy, users: &registrar.users };
    let (rules, lists) = (String::from_utf8_lossy(&rules), String::from_utf8_lossy(&lists));
    let compiled = compile(author, &rules, &lists, unix_ms());
    premises.until_ms.extend(compiled.until_ms.map(|until_ms| (aor.to_owned(), until_ms)));
    premises.spellings.insert(aor.to_owned(), compiled.spellings);
    Some(Arc::new(compiled.rules))
}
