//! Services for users besides calls: BLF, presence, MWI and stored messages for users who are offline.
//!
//! Sans-IO and owned by one shard, as the registrar: the shard that owns the bindings of an address
//! of record also owns everything here about it. Other shards send it the requests and the states of
//! calls.
//!
//! ```text
//! presence.subscribe(now, …) -> Answer            // one mutation
//! while let Some(due) = presence.poll() { … }     // then drain: NOTIFYs, rows to replicate
//! presence.deadline()                             // when to call handle_tick(now)
//! ```
//!
//! | file | |
//! |---|---|
//! | `package.rs` | the event packages, and the rules of each |
//! | `watchers.rs`, `packed_dialog.rs` | the table of subscriptions |
//! | `subscription.rs`, `notifier.rs` | their lifetimes, and their NOTIFYs |
//! | `delivery.rs` | the size and the retries of NOTIFYs and stored messages |
//! | `roaming.rs`, `takeover.rs` | their moves to another flow, and to another node |
//! | `revocation.rs` | their end after a new password, a lock or a removal |
//! | `view.rs` | the names and addresses that a watcher may see |
//! | `resource.rs` | the state of one user |
//! | `composed.rs`, `user_documents.rs` | the common form of documents; those for presence and MWI |
//! | `calls.rs`, `dialog_info.rs` | calls of users, for BLF (RFC 4235) |
//! | `appearances.rs` | the appearance states and seizures of shared lines |
//! | `publication.rs`, `pidf.rs` | documents that devices publish (RFC 3903, RFC 3863) |
//! | `mwi.rs` | MWI of an external mailbox (RFC 3842) |
//! | `feature_keys.rs` | the DND and forwarding keys of phones |
//! | `reginfo.rs` | the registered contacts of a user (RFC 3680) |
//! | `inbox.rs` | stored messages for users who are offline |
//! | `list.rs` | subscriptions to several users at once (RFC 4662) |
//! | `rules.rs`, `authorization.rs` | users' rules on who sees their presence (RFC 5025) |
//! | `watcher_info.rs` | the watchers of a user, for the user itself (RFC 3857) |
//! | `replicated.rs` | the state that other nodes need |

mod appearances;
mod authorization;
mod calls;
mod composed;
mod delivery;
mod dialog_info;
mod feature_keys;
mod inbox;
mod list;
mod mwi;
mod notifier;
mod package;
mod packed_dialog;
mod personal_lists;
mod pidf;
mod policy;
mod publication;
mod reginfo;
mod replicated;
mod resource;
mod revocation;
mod roaming;
pub mod rules;
mod stats;
mod subscription;
mod takeover;
mod user_documents;
mod view;
mod watcher_info;
mod watchers;
pub mod xml;

use sbc_line_types as lines;
use sbc_routing::{net, registrar, timer, user_id};
use sbc_sip::sip;
use sbc_transaction as transaction;
use sbc_transaction::{dialog, ids};

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use hashbrown::HashMap;

pub use appearances::{appearance_in, call_info, index_in, without_shared_line};
pub use authorization::RuleChanges;
pub use calls::{CallPhase, UserCall};
pub use delivery::{FRAGMENTS_TIMEOUT, NotifyResult};
pub use feature_keys::KeyChange;
pub use inbox::{Delivery, Envelope};
pub use mwi::Mwi;
pub use notifier::{Notify, WatcherKey};
pub use package::{Audience, Package};
pub use personal_lists::PersonalLists;
pub use pidf::{Document, Tuple};
pub use policy::{Lists, MessagePolicy, Policy};
pub use reginfo::ContactEnd;
pub use replicated::{HeldDocument, HeldWatcher, Row, StoredMessage, Value, Written};
pub use resource::Member;
pub use roaming::Whereabouts;
pub use stats::Stats;

use crate::ids::HintKey;
use crate::lines::{Appearance, LineName, LineReport};
use crate::net::Flow;
use crate::registrar::{PasswordId, Revocation};
use crate::sip::{HeaderName, Message, escape_user};
use crate::timer::TimerWheel;
use authorization::Rulebook;
use reginfo::Contacts;
use resource::Resource;
use rules::Identity;
use view::Outside;
use watchers::{EndReason, RESERVED_MAX, Watcher, Watchers};

/// The route by which requests reach a watcher.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WatcherRoute {
    /// The flow of its last SUBSCRIBE, or of a later REGISTER of its phone.
    pub flow: Flow,
    /// The watcher is behind NAT and can be reached only over that flow.
    pub natted: bool,
}

/// A request that the SBC answers for one of its users.
#[derive(Clone, Debug)]
pub struct Ask {
    /// The address of record of the user that it is for.
    pub aor: Box<str>,
    pub message: Message,
    pub flow: Flow,
    /// The address of record of the sender.
    pub sender: Option<Arc<str>>,
    /// The password that the sender has proved, if it is a configured user.
    pub password: Option<PasswordId>,
    /// The names and headers with which a MESSAGE is stored.
    pub envelope: Option<Box<Envelope>>,
    /// A phone has taken the MESSAGE, so it is stored only for the phones that sleep.
    pub is_copy: bool,
}

/// The answer to a request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PresenceReply {
    pub status: u16,
    /// Empty for the standard phrase of the status.
    pub reason: &'static str,
    pub headers: Vec<(HeaderName, String)>,
    /// Our tag, if the request has made a subscription.
    pub tag: Option<Arc<str>>,
}

impl PresenceReply {
    pub fn new(status: u16, reason: &'static str) -> PresenceReply {
        PresenceReply { status, reason, headers: Vec::new(), tag: None }
    }

    fn with(mut self, name: HeaderName, value: impl ToString) -> PresenceReply {
        self.headers.push((name, value.to_string()));
        self
    }
}

/// The refusal of an event package that the SBC does not serve (RFC 6665 §4.2.1.1).
pub fn bad_event() -> PresenceReply {
    PresenceReply::new(489, "").with(HeaderName::AllowEvents, Package::allow_events())
}

/// Work that the owner of the state machine has to carry out.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Due {
    Notify(WatcherKey, Box<Notify>),
    /// Send the MWI state to the user's phones that have no subscription, or only to the one on a flow.
    UnsolicitedMwi {
        aor: Box<str>,
        only: Option<Box<Flow>>,
        /// The number of times that this phone has refused it with 500 or 503.
        retries: u8,
    },
    /// Look up the phones of a user, and pass them to [`Presence::announce`].
    FindPhones {
        aor: Box<str>,
    },
    /// Pass the settings of all watched users to [`Presence::set_do_not_disturb`] and
    /// [`Presence::set_settings`].
    ReadSettings,
    /// Send an update to every shard.
    Broadcast(PresenceUpdate),
    /// Send the stored messages of a user to the phones that have registered at this node.
    Deliver(Arc<str>),
    /// Send the next stored message again to a phone that could not take it, wherever that has registered.
    RetryMessage {
        aor: Arc<str>,
        phone: u64,
    },
    /// Report a seizure to the switchboard of shared lines.
    Line(LineReport),
    /// Write a row to the replicated table.
    Store(Box<Row>),
    /// Send an update to the shard that owns an address of record, which may be an alias.
    SendUpdate {
        aor: Box<str>,
        update: PresenceUpdate,
    },
    /// Send an update to a shard.
    SendUpdateToShard {
        shard: u32,
        aor: Box<str>,
        update: PresenceUpdate,
    },
}

/// An update about a user, from one shard to another.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PresenceUpdate {
    /// A call of the user has changed; `None` if it is over.
    Call { id: Box<str>, call: Option<Box<UserCall>> },
    /// A list on a shard requests the documents about the user for a limited time.
    Follow { package: Package, shard: u32, list: Arc<str>, member: Arc<str> },
    /// The document about a member of the list, at first and after each change.
    Followed { package: Package, member: Box<str>, document: Bytes },
    /// The MWI state of the user's mailbox has been reported.
    Mwi(Mwi),
    /// The user is removed for good: its stored messages and MWI are deleted.
    Forget,
    /// The settings of any users may have changed.
    SettingsChanged,
    /// The presence rules of users have changed. Every shard gets this.
    Rules(Arc<RuleChanges>),
    /// A subscription to the presence of the user or list has begun or ended.
    WatchersChanged,
    /// All watchers of the presence of a list. Every shard gets this.
    ListWatchers { list: Box<str>, watchers: Arc<[Identity]> },
    /// Another node has written a row.
    Written(Box<Written>),
    /// The present row of a subscription is one that this node has written.
    Stored(Box<HeldWatcher>),
    /// The row of the subscription with this tag was not written.
    Unstored { tag: Arc<str> },
    /// A subscription of the user has lost the route to its phone.
    Seek,
    /// The phones of several users, for their subscriptions.
    Whereabouts(Arc<[Whereabouts]>),
}

/// A timer of the subscription in this slot. It is cancelled when the subscription is removed.
#[derive(Clone, Copy, Debug)]
enum Alarm {
    /// Nobody has renewed the subscription.
    Expired(u32),
    /// The next NOTIFY may leave.
    Notify(u32),
}

/// BLF, presence, MWI and stored messages of the users of one shard.
pub struct Presence {
    policy: Arc<Policy>,
    /// A reference instant, and the same time in Unix milliseconds.
    clock: (Instant, u64),
    /// Index of this shard.
    shard: u32,
    outside: Outside,
    /// Boxed, because up to half of the table's slots are empty.
    resources: HashMap<Arc<str>, Box<Resource>>,
    /// The contacts of the users that have a watcher of them.
    contacts: HashMap<Arc<str>, Contacts>,
    watchers: Watchers,
    /// The slots of the subscriptions that this node would have inherited if it knew their password.
    suspended: BTreeSet<u32>,
    revocation: Option<Revocation>,
    rulebook: Rulebook,
    /// The watchers of the presence of each list, on whichever shard it is.
    list_watchers: HashMap<Box<str>, Arc<[Identity]>>,
    /// The keys in use on all shared lines of the cluster. Every shard has them, for its calls.
    lines: HashMap<LineName, Arc<[Appearance]>>,
    /// Phones that the shards have not learned of yet, and the earliest time for that.
    announcements: Vec<Whereabouts>,
    next_announcement: Instant,
    /// The time of the first NOTIFY of the subscription that was inherited last.
    next_orphan: Instant,
    /// The same for inherited subscriptions whose state has changed.
    next_changed_orphan: Instant,
    /// Number of the last NOTIFY.
    last: u32,
    /// State of the rate limit for new subscriptions: the rate is used up until this time.
    admitted: Instant,
    wheel: TimerWheel<Alarm>,
    /// The times at which state of a user expires.
    expiries: BTreeSet<(Instant, Arc<str>)>,
    due: VecDeque<Due>,
    /// Bytes of the stored messages.
    kept_bytes: usize,
    personal_lists: Lists,
    stats: Stats,
}

impl Presence {
    /// `unix_ms` is the wall clock at `now`.
    pub fn new(
        policy: Arc<Policy>,
        shard: u32,
        hints: HintKey,
        now: Instant,
        unix_ms: u64,
    ) -> Presence {
        Presence {
            outside: Outside { domains: policy.public_domains.clone(), hints },
            clock: (now, unix_ms),
            shard,
            resources: HashMap::new(),
            contacts: HashMap::new(),
            watchers: Watchers::new(policy.subscriptions_max),
            suspended: BTreeSet::new(),
            revocation: None,
            rulebook: Rulebook::default(),
            list_watchers: HashMap::new(),
            lines: HashMap::new(),
            announcements: Vec::new(),
            next_announcement: now,
            next_orphan: now,
            next_changed_orphan: now,
            last: 0,
            admitted: now.checked_sub(Duration::from_secs(1)).unwrap_or(now),
            wheel: TimerWheel::with_capacity(now, policy.subscriptions_max.min(RESERVED_MAX)),
            expiries: BTreeSet::new(),
            due: VecDeque::new(),
            kept_bytes: 0,
            personal_lists: Lists::new(),
            stats: Stats::default(),
            policy,
        }
    }

    /// Applies a new configuration; subscriptions and messages stay.
    pub fn configure(&mut self, now: Instant, policy: Arc<Policy>) {
        self.outside.domains = policy.public_domains.clone();
        let before = std::mem::replace(&mut self.policy, policy);
        self.lists_changed(now, &before.lists);
        if before.without_rules != self.policy.without_rules {
            self.judge_all_again(now);
        }
        self.due.push_back(Due::ReadSettings);
    }

    pub fn policy(&self) -> &Arc<Policy> {
        &self.policy
    }

    pub fn stats(&self) -> Stats {
        self.stats
    }

    /// Whether nothing is left to do.
    pub fn is_idle(&self) -> bool {
        self.watchers.is_empty()
            && self.resources.is_empty()
            && self.contacts.is_empty()
            && self.due.is_empty()
    }

    pub fn poll(&mut self) -> Option<Due> {
        self.due.pop_front()
    }

    pub fn deadline(&self) -> Option<Instant> {
        let expiry = self.expiries.first().map(|(at, _)| *at);
        let announcement = self.announcements.first().map(|_| self.next_announcement);
        [self.wheel.deadline(), expiry, announcement].into_iter().flatten().min()
    }

    /// Ends expired state and sends the delayed NOTIFYs that are due.
    pub fn handle_tick(&mut self, now: Instant) {
        self.send_announcements(now);
        while let Some((_, alarm)) = self.wheel.pop(now) {
            match alarm {
                Alarm::Expired(index) => self.expired(now, index),
                Alarm::Notify(index) => self.pause_is_over(now, index),
            }
        }
        while let Some((at, aor)) = self.expiries.pop_first() {
            if at > now {
                self.expiries.insert((at, aor));
                return;
            }
            self.expire(now, &aor);
        }
    }

    /// Applies an update about a user that this shard owns, or about a list.
    pub fn apply_update(&mut self, now: Instant, aor: &str, update: PresenceUpdate) {
        match update {
            PresenceUpdate::Call { id, call } => self.call_changed(now, aor, &id, call),
            PresenceUpdate::Follow { package, shard, list, member } => {
                self.follow(now, aor, package, (shard, list), member)
            }
            PresenceUpdate::Followed { package, member, document } => {
                self.followed(now, aor, package, &member, &document);
            }
            PresenceUpdate::Mwi(waiting) => self.mailbox_reported(now, aor, waiting),
            PresenceUpdate::Forget => self.forget_user(now, aor),
            PresenceUpdate::SettingsChanged => self.due.push_back(Due::ReadSettings),
            PresenceUpdate::Rules(changes) => self.rules_changed(now, &changes),
            PresenceUpdate::WatchersChanged => self.watchers_changed(now, aor),
            PresenceUpdate::ListWatchers { list, watchers } => {
                self.list_watchers_changed(now, &list, watchers);
            }
            PresenceUpdate::Written(written) => self.written(now, *written),
            PresenceUpdate::Stored(held) => self.watcher_stored(now, aor, &held),
            PresenceUpdate::Unstored { tag } => self.watcher_unstored(&tag),
            PresenceUpdate::Seek => self.due.push_back(Due::FindPhones { aor: aor.into() }),
            PresenceUpdate::Whereabouts(users) => {
                for whereabouts in &*users {
                    self.follow_phones(now, whereabouts);
                }
            }
        }
    }

    /// Deletes the publications of a user who has left the configuration, and ends the subscriptions
    /// to it.
    pub fn user_left(&mut self, now: Instant, aor: &str) {
        let Some(resource) = self.resources.get(aor) else { return };
        let watchers = resource.watchers.clone();
        let aor = self.name_of(aor);
        self.drop_publications(&aor);
        self.reject_contacts(now, &aor);
        for index in watchers {
            self.revoke(now, index, EndReason::NoResource);
        }
        self.tidy(&aor);
    }

    fn forget_user(&mut self, now: Instant, aor: &str) {
        self.user_left(now, aor);
        if self.resources.contains_key(aor) {
            let aor = self.name_of(aor);
            self.drop_messages(&aor);
            self.drop_mailbox(&aor);
            self.tidy(&aor);
        }
    }

    /// A phone of the user has registered, or the last one has left.
    pub fn registered(&mut self, now: Instant, aor: &str, registered: bool) {
        let Some(resource) = self.resources.get_mut(aor) else { return };
        if std::mem::replace(&mut resource.registered, registered) != registered {
            self.changed(now, aor, Package::Presence);
        }
    }

    /// Applies a row that another node has written.
    fn written(&mut self, now: Instant, written: Written) {
        let Written { row, node, orphan, gone } = written;
        let aor = row.aor;
        match row.value {
            Value::Watcher { tag, held } => self.watcher_written(now, &aor, &tag, held, orphan),
            Value::Calls(calls) => self.calls_written(now, &aor, node, calls, gone),
            Value::Publication { id, held } => self.publication_written(now, &aor, &id, held),
            Value::Mwi(waiting) => self.mailbox_written(now, &aor, waiting, gone),
            Value::Message { id, held } => self.message_written(now, &aor, id, held),
        }
    }

    /// Queues a row for the replicated table.
    fn store(&mut self, aor: &Arc<str>, value: Value, ttl: Option<Duration>) {
        if self.policy.replicated {
            self.due.push_back(Due::Store(Box::new(Row { aor: aor.clone(), value, ttl })));
        }
    }

    /// Removes the entry of a user if it has no state left.
    fn tidy(&mut self, aor: &str) {
        if self.resources.get(aor).is_some_and(|resource| resource.is_empty()) {
            self.resources.remove(aor);
        }
    }

    /// Calls [`Presence::expire`] for a user at that time.
    fn expires_at(&mut self, at: Instant, aor: &Arc<str>) {
        self.expiries.insert((at, aor.clone()));
    }

    /// Removes the expired state of a user.
    fn expire(&mut self, now: Instant, aor: &Arc<str>) {
        self.expire_publications(now, aor);
        self.expire_messages(now, aor);
        self.retry_messages(now, aor);
        self.expire_calls(now, aor);
        self.expire_mailbox(now, aor);
        self.retry_mwi(now, aor);
        self.review_contacts(now, aor);
        if let Some(resource) = self.resources.get_mut(&**aor) {
            resource.followers.retain(|follower| follower.until > now);
        }
        self.renew_members(now, aor);
        self.tidy(aor);
    }

    pub fn step_clock(&mut self, correct: impl Fn(&mut u64)) {
        let (_, unix_ms) = &mut self.clock;
        correct(unix_ms);
        for watcher in self.watchers.iter_mut() {
            let Watcher { until_ms, stored_until_ms, sent_ms, .. } = watcher;
            [until_ms, stored_until_ms, sent_ms].into_iter().for_each(&correct);
        }
        for resource in self.resources.values_mut() {
            resource.publications.iter_mut().for_each(|it| correct(&mut it.published_ms));
        }
    }

    fn unix_ms(&self, at: Instant) -> u64 {
        let (then, unix_ms) = self.clock;
        let after = at.saturating_duration_since(then).as_millis();
        unix_ms.saturating_add(u64::try_from(after).unwrap_or(u64::MAX))
    }

    fn instant(&self, unix_ms: u64) -> Instant {
        let (then, at_then) = self.clock;
        then + Duration::from_millis(unix_ms.saturating_sub(at_then).min(YEAR_MS))
    }
}

/// Times in replicated rows are capped at this distance.
const YEAR_MS: u64 = 365 * 24 * 3_600_000;

/// The SIP URI of an address of record.
pub fn uri_of(aor: &str) -> String {
    match aor.rsplit_once('@') {
        Some((user, host)) => format!("sip:{}@{host}", escape_user(user)),
        None => format!("sip:{aor}"),
    }
}

/// The expiry in seconds that a request asks for, capped at the maximum.
///
/// # Errors
/// 423 if it is below the minimum.
fn expires(policy: &Policy, message: &Message) -> Result<u32, PresenceReply> {
    let requested = message.number(HeaderName::Expires).ok().flatten();
    if Package::of(message) == Some(Package::LineSeize) {
        return Ok(appearances::seizure_s(requested));
    }
    match requested.unwrap_or(policy.expires_default) {
        0 => Ok(0),
        s if s < policy.expires_min => {
            Err(PresenceReply::new(423, "").with(HeaderName::MinExpires, policy.expires_min))
        }
        s => Ok(s.min(policy.expires_max)),
    }
}
