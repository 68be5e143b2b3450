//! Services outside the node for new calls: lookups and applications.
//!
//! ```text
//! shard ─ Query ─▶ channel ─▶ Services ─▶ lookup.rs ─▶ backend.rs: HTTP, SQL, LDAP, Redis, memcached, DNS
//!   ▲                                    ├─▶ control.rs: an application decides
//!   │                                    └─▶ push.rs: wakes a phone
//!   └────────── Reply, within the deadline of each ┘
//! ```
//!
//! Shards ask through a bounded channel and never wait. A reload replaces the services; a lookup
//! whose configuration stays keeps its cache.

mod address;
mod backend;
pub mod control;
pub mod ldap;
pub mod lookup;
pub mod memcached;
#[cfg(not(feature = "full"))]
mod missing;
#[cfg(feature = "full")]
mod pool;
pub mod push;
mod redis;
mod template;

use std::collections::BTreeSet;
use std::sync::Arc;

use arc_swap::ArcSwap;
use futures_util::future::{join_all, join3};
use hashbrown::HashMap;
use sbc_base::alarm::{Alarm, distinct};
use sbc_base::supervisor::supervised;
use sbc_contract::consult::{Consulting, Decision, Findings, LookUp, Reply, ServiceQuery, Subject};
use sbc_contract::routing::LookupAnswer;
use sbc_contract::sip::{UriRef, bare_user};
use sbc_contract::{DynCore, Input, ResolveId};
use serde::Deserialize;
use tokio::sync::mpsc;

pub use self::redis::{RedisConfig, check as is_redis_server};
use crate::stir::{Verifier, VerifierConfig};
pub use backend::{BackendConfig, DnsKind};
use control::{Application, ApplicationConfig};
use lookup::{Lookup, LookupConfig, LookupResult};
use push::{Push, PushConfig};
use sbc_base::metrics::{Sample, Source, samples};
use sbc_edge::resolve::servers::Client;
use sbc_edge::shard::command::Command;
use sbc_edge::shard::queue::Handle;

/// Queries of shards that may wait.
const QUERIES_MAX: usize = 16_384;

/// The use of a lookup's answer for a call.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Use {
    /// The caller's name, by the caller's number.
    CallerName,
    /// The routing number of a ported number, by the called number.
    Portability,
    /// The URI of a number (RFC 6116), by the called number.
    #[serde(rename = "enum")]
    Uri,
}

/// Longest name of a caller.
const NAME_MAX: usize = 128;

impl Use {
    /// The meaning of an answer for a call; `None` if it cannot be used.
    pub fn read(self, answer: &str) -> Option<Box<str>> {
        match self {
            Use::CallerName => {
                let is_name = answer.len() <= NAME_MAX
                    && !answer.contains(char::is_control)
                    && !answer.starts_with(['{', '[', '<']);
                is_name.then(|| answer.into())
            }
            Use::Portability => match UriRef::parse(answer) {
                // ENUM answers with the number and its parameters (RFC 4769).
                Ok(uri) => routing_number(uri.number_params().get("rn")?),
                Err(_) => routing_number(answer),
            },
            Use::Uri => UriRef::parse(answer).is_ok().then(|| answer.into()),
        }
    }
}

/// A routing number (RFC 4694): digits, also hexadecimal ones, after visual separators are removed.
fn routing_number(text: &str) -> Option<Box<str>> {
    let number: String =
        text.chars().filter(|c| !matches!(c, ' ' | '-' | '.' | '(' | ')')).collect();
    let digits = number.strip_prefix('+').unwrap_or(&number);
    let is_number = (3..=24).contains(&digits.len())
        && digits.bytes().all(|b| b.is_ascii_hexdigit())
        && digits.bytes().any(|b| b.is_ascii_digit());
    is_number.then(|| number.into())
}

/// A lookup for every call of some trunks.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UseConfig {
    pub lookup: Arc<str>,
    pub what: Use,
    pub trunks: Vec<Arc<str>>,
}

/// The configuration of all services.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ServicesConfig {
    pub lookups: Vec<LookupConfig>,
    pub uses: Vec<UseConfig>,
    pub applications: Vec<ApplicationConfig>,
    /// The trunks and groups to which applications may send calls.
    pub targets: BTreeSet<Arc<str>>,
    /// Verifies signed callers.
    pub verifier: Option<VerifierConfig>,
    /// Wakes phones.
    pub push: Option<PushConfig>,
}

impl ServicesConfig {
    /// The calls for which the core consults the services.
    pub fn consulting(&self) -> Consulting {
        let verified = self.verifier.iter().flat_map(|verifier| &verifier.trunks);
        let named = self.uses.iter().flat_map(|one| &one.trunks);
        Consulting {
            screened: named.chain(verified.clone()).cloned().collect(),
            verified: verified.cloned().collect(),
        }
    }
}

/// The services in force.
#[derive(Default)]
struct Set {
    lookups: HashMap<Box<str>, Arc<Lookup>>,
    uses: Vec<UseConfig>,
    applications: HashMap<Arc<str>, Arc<Application>>,
    targets: BTreeSet<Arc<str>>,
    verifier: Option<Arc<Verifier>>,
    push: Option<Arc<Push>>,
}

/// All services of a node.
pub struct Services {
    dns: Arc<Client>,
    set: ArcSwap<Set>,
}

/// Services that are not in force yet.
pub struct PreparedServices(Set);

/// A shard's query.
#[derive(Debug)]
pub struct PendingQuery {
    pub shard: usize,
    pub id: ResolveId,
    pub query: Box<ServiceQuery>,
}

impl Services {
    /// # Errors
    /// The configuration of a service is invalid.
    pub fn new(config: &ServicesConfig, dns: Arc<Client>) -> anyhow::Result<Services> {
        let services = Services { dns, set: ArcSwap::default() };
        services.replace(services.prepare(config)?);
        Ok(services)
    }

    /// Builds the services of a configuration. One that has not changed is shared with those in
    /// force.
    ///
    /// # Errors
    /// The configuration of a service is invalid.
    pub fn prepare(&self, config: &ServicesConfig) -> anyhow::Result<PreparedServices> {
        let before = self.set.load();
        let (uses, targets) = (config.uses.clone(), config.targets.clone());
        let mut set = Set { uses, targets, ..Set::default() };
        for new in &config.lookups {
            let known = before.lookups.get(&*new.name).filter(|known| known.config == *new);
            let lookup = match known {
                Some(known) => Arc::clone(known),
                None => Arc::new(Lookup::new(new, &self.dns)?),
            };
            set.lookups.insert((*new.name).into(), lookup);
        }
        for new in &config.applications {
            let known = before.applications.get(&new.name).filter(|known| known.config == *new);
            let application = match known {
                Some(known) => Arc::clone(known),
                None => Arc::new(Application::new(new)?),
            };
            set.applications.insert(Arc::clone(&new.name), application);
        }
        if let Some(new) = &config.verifier {
            let known = before.verifier.as_ref().filter(|known| known.config == *new);
            set.verifier = Some(match known {
                Some(known) => Arc::clone(known),
                None => Arc::new(Verifier::new(new)?),
            });
        }
        if let Some(new) = &config.push {
            let known = before.push.as_ref().filter(|known| known.config == *new);
            set.push = Some(match known {
                Some(known) => Arc::clone(known),
                None => Arc::new(Push::new(new)?),
            });
        }
        Ok(PreparedServices(set))
    }

    /// Puts prepared services in force.
    pub fn replace(&self, prepared: PreparedServices) {
        prepared.0.lookups.values().for_each(|lookup| lookup.note_reload());
        self.set.store(Arc::new(prepared.0));
    }

    /// Answers a query about a call.
    pub async fn answer(&self, query: &ServiceQuery) -> Reply {
        let set = self.set.load_full();
        match query {
            ServiceQuery::Screen(subject) => Reply::Screened(set.screen(subject).await),
            ServiceQuery::LookUp(look_up) => Reply::Found(set.find(look_up).await),
            // The node gives these to another component, if it has one.
            ServiceQuery::Credit(_)
            | ServiceQuery::CreditUnused(_)
            | ServiceQuery::Line(_)
            | ServiceQuery::Chat(_) => query.unanswered(),
            ServiceQuery::Push(wake) => Reply::Pushed(match &set.push {
                Some(push) => push.wake(wake).await,
                None => false,
            }),
            ServiceQuery::Control { application, subject, route } => {
                Reply::Controlled(match set.applications.get(application) {
                    Some(application) => application.decide(subject, route, &set.targets).await,
                    None => Decision::None,
                })
            }
        }
    }

    /// Whether the service with this subject of an alarm has yet to show that it works. A restart
    /// and a change of its configuration clear its counters, but not its fault.
    pub fn is_unproven(&self, subject: &str) -> bool {
        let set = self.set.load();
        set.lookups.values().any(|own| !own.is_working() && own.subject() == subject)
            || set.applications.values().any(|own| !own.has_answered() && own.subject() == subject)
    }

    /// Problems that an operator should know about.
    pub fn alarms(&self) -> Vec<Alarm> {
        let set = self.set.load();
        let lookups = set.lookups.values().filter_map(|lookup| lookup.alarm());
        distinct(lookups.chain(set.applications.values().filter_map(|own| own.alarm())))
    }
}

impl Set {
    async fn find(&self, look_up: &LookUp) -> LookupResult {
        match self.lookups.get(&look_up.name) {
            Some(lookup) => lookup.find(&look_up.arguments).await,
            None => Err(format!("there is no lookup \"{}\"", look_up.name).into()),
        }
    }

    /// Looks up everything that is configured for a call, at the same time.
    async fn screen(&self, subject: &Subject) -> Findings {
        let uses = self.uses.iter().filter(|one| one.trunks.contains(&subject.trunk));
        let found = uses.map(async |one| {
            let argument = match one.what {
                Use::CallerName => subject.asserted.as_ref().unwrap_or(&subject.caller),
                Use::Portability | Use::Uri => &subject.called,
            };
            // Strip the parameters of a ported or verified number.
            let number = bare_user(argument, false).into();
            let look_up = LookUp { name: (*one.lookup).into(), arguments: vec![number] };
            (one, self.find(&look_up).await)
        });
        let verifier = self.verifier.as_ref();
        let verifier = verifier.filter(|one| one.config.trunks.contains(&subject.trunk));
        let identity = async {
            match verifier {
                Some(verifier) => Some(verifier.judge(subject).await),
                None => None,
            }
        };
        let answers = subject.lookups.iter().map(async |look_up| {
            let is_found = self.find(look_up).await.ok()?.is_some();
            let number = look_up.arguments.first()?.clone();
            Some(LookupAnswer { lookup: look_up.name.clone(), number, is_found })
        });
        let (found, identity, answers) = join3(join_all(found), identity, join_all(answers)).await;
        let answers = answers.into_iter().flatten().collect();
        let mut findings = Findings { identity, answers, ..Findings::default() };
        for (one, found) in found {
            let is_portability = one.what == Use::Portability;
            findings.is_portability_known |= is_portability && matches!(found, Ok(None));
            let Ok(Some(found)) = found else { continue };
            let usable = one.what.read(&found);
            // A URI without a routing number says that the number is not ported.
            let is_understood = usable.is_some() || UriRef::parse(&found).is_ok();
            findings.is_portability_known |= is_portability && is_understood;
            if let Some(lookup) = self.lookups.get(&*one.lookup) {
                lookup.note_use(&found, is_understood);
            }
            match one.what {
                Use::CallerName => findings.caller_name = usable,
                Use::Portability => findings.routing_number = usable,
                Use::Uri => findings.uri = usable,
            }
        }
        findings
    }
}

impl Source for Services {
    fn samples(&self, out: &mut Vec<Sample>) {
        let set = self.set.load();
        for (name, lookup) in &set.lookups {
            let stats = &lookup.stats;
            for (result, count) in [
                ("found", &stats.found),
                ("nothing", &stats.nothing),
                ("cached", &stats.cached),
                ("failed", &stats.failed),
                ("refused", &stats.refused),
            ] {
                samples! { out;
                    /// Queries of a `[[lookup]]`: answered by the service (`found`, `nothing`) or
                    /// the cache, failed, or above `per-second` (`refused`).
                    counter "sbc_lookups" {lookup: name, result} = count;
                }
            }
        }
        if let Some(verifier) = &set.verifier {
            verifier.samples(out);
        }
        if let Some(push) = &set.push {
            for (result, count) in [("sent", &push.sent), ("failed", &push.failed)] {
                samples! { out;
                    /// Push notification requests, by whether the `[registrar.push]` server
                    /// accepted them.
                    counter "sbc_push_notifications" {result} = count;
                }
            }
        }
        for (name, application) in &set.applications {
            for (result, count) in
                [("answered", &application.answered), ("failed", &application.failed)]
            {
                samples! { out;
                    /// Calls submitted to an `[[application]]` for routing. After a failure, the
                    /// call follows its route.
                    counter "sbc_application_calls" {application: name, result} = count;
                }
            }
        }
    }
}

/// Answers the shards' queries until all shards are gone.
async fn serve(
    services: Arc<Services>,
    mut queries: mpsc::Receiver<PendingQuery>,
    shards: Arc<[Handle<DynCore>]>,
) {
    while let Some(PendingQuery { shard, id, query }) = queries.recv().await {
        let (services, handle) = (Arc::clone(&services), shards.get(shard).cloned());
        tokio::spawn(async move {
            let reply = services.answer(&query).await;
            if let Some(handle) = handle {
                // The call waits for this answer, so it must not be dropped.
                handle.put(Command::Input(Input::Answered { id, reply })).await;
            }
        });
    }
}

/// Starts the services on the current runtime; returns the channel for queries.
pub fn start(services: &Arc<Services>, shards: Vec<Handle<DynCore>>) -> mpsc::Sender<PendingQuery> {
    let (sender, queries) = mpsc::channel(QUERIES_MAX);
    tokio::spawn(supervised("services", serve(Arc::clone(services), queries, Arc::from(shards))));
    sender
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_number_is_a_routing_number() {
        let read = |answer| Use::Portability.read(answer);
        for (answer, wanted) in [
            ("+49 30-999", "+4930999"),
            ("2025550199", "2025550199"),
            ("D145030999", "D145030999"),
            ("tel:+4989;npdi;rn=+4930999", "+4930999"),
            ("sip:+4989;npdi;rn=+4930999@d.example;user=phone", "+4930999"),
        ] {
            assert_eq!(read(answer).as_deref(), Some(wanted), "{answer}");
        }
        for answer in
            ["not ported", "{\"rn\": \"+4930\"}", "0", "-1", "false", "Error 500", "tel:+4989;npdi"]
        {
            assert_eq!(read(answer), None, "{answer}");
        }
    }

    #[test]
    fn a_document_is_no_name_of_a_caller() {
        let read = |answer| Use::CallerName.read(answer);
        assert_eq!(read("ACME \"Inc\"").as_deref(), Some("ACME \"Inc\""));
        for answer in ["{\"name\": \"ACME\"}", "two\nlines", "<b>x</b>"] {
            assert_eq!(read(answer), None, "{answer}");
        }
    }
}
