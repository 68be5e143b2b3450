//! The part of every node: it presents the stored certificates, answers challenges, reports
//! failures, and orders while it leads. It follows the configuration, so a reload needs no call.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use sbc_base::alarm::{Alarm, AlarmKind};
use sbc_base::backoff::Backoff;
use sbc_base::supervisor::supervised;
use sbc_files::time::{Utc, unix_ms};
use tokio::time::sleep;
#[cfg(feature = "full")]
use tokio::time::{Instant, sleep_until};

use crate::config::{AcmeConfig, CertificateConfig, ChallengeKind};
use crate::directory::Directory;
#[cfg(feature = "full")]
use crate::leader::Leader;
use crate::order;
use crate::port::{Answers, Port};
use crate::record::{Issued, Record, Stage};
use crate::resolver::Resolver;
use crate::store::{Ledger, Records, Store};

/// The interval at which the configuration, the store and the leadership are read.
const TICK: Duration = Duration::from_millis(200);
/// The pause after a result that could not be stored. It doubles, because the step is taken again and
/// may place an order each time.
const STORE_RETRY: Backoff = Backoff::new(Duration::from_secs(2), Duration::from_secs(900));
const PAUSE_AFTER_PANIC: Duration = Duration::from_secs(60);

/// The node that keeps certificates.
pub trait Host: Resolver {
    /// The settings in force. They count as changed when the `Arc` is another one.
    fn config(&self) -> Option<Arc<AcmeConfig>>;

    /// Called on every node, on a thread that may block.
    fn report(&self, event: Event<'_>);
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Event<'a> {
    /// New handshakes have to use another certificate of this name.
    Renewed {
        name: &'a str,
    },
    Failed {
        name: &'a str,
        reason: &'a str,
    },
}

/// The state of the renewal of one certificate. Its texts are printable lines.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CertificateStatus {
    /// The time of the next attempt; 0 for at once.
    pub next_attempt_ms: u64,
    /// The present step of the order under way.
    pub step: Option<&'static str>,
    /// The attempts that have failed since the last success.
    pub failures: u32,
    /// The time and the reason of the last of them.
    pub last_failure: Option<(u64, String)>,
}

#[derive(Debug, thiserror::Error)]
pub enum RenewError {
    #[error("no [[certificate]] has this name")]
    Unknown,
    #[error("{0}")]
    NotStored(String),
}

/// Keeps the certificates of `[[certificate]]` renewed.
pub struct Keeper {
    /// `None` on a node without a cluster.
    cluster: Option<Arc<Ledger>>,
    lower_priority: fn(),
    answers: Answers,
    /// Locked during a refresh, which may wait for the disk.
    resources: Mutex<Resources>,
    /// Locked only for moments.
    state: Mutex<State>,
}

#[derive(Default)]
struct Resources {
    port: Option<Port>,
    directory: Option<(PathBuf, Arc<Ledger>)>,
    /// The time of the failure that was last reported, by the id of its record.
    reported: BTreeMap<String, u64>,
}

#[derive(Clone, Default)]
struct State {
    ledger: Option<Arc<Ledger>>,
    port_problem: Option<String>,
    store_problem: Option<String>,
}

impl Keeper {
    /// Without the store of a cluster it uses `acme.data`. The threads that draw keys call
    /// `lower_priority` first.
    pub fn new(cluster: Option<Arc<dyn Store>>, lower_priority: fn()) -> Keeper {
        Keeper {
            cluster: cluster.map(|store| Arc::new(Ledger::new(store))),
            lower_priority,
            answers: Answers::default(),
            resources: Mutex::default(),
            state: Mutex::default(),
        }
    }

    /// Presents the stored certificates at once, and then works until the runtime ends. Must be
    /// called inside the runtime, on a thread that may block.
    pub fn start(self: &Arc<Self>, host: Arc<dyn Host>) {
        self.refresh(&*host);
        tokio::spawn(supervised("ACME", Arc::clone(self).follow(Arc::clone(&host))));
        let keeper = Arc::clone(self);
        tokio::spawn(async move {
            // A panic in the library, on an answer that nobody foresaw, must not end all renewals.
            while let Err(error) = tokio::spawn(Arc::clone(&keeper).lead(Arc::clone(&host))).await
                && error.is_panic()
            {
                keeper.state.lock().store_problem = Some("an order has met a bug".to_owned());
                sleep(PAUSE_AFTER_PANIC).await;
            }
        });
    }

    async fn follow(self: Arc<Self>, host: Arc<dyn Host>) {
        let mut was_configured = true;
        loop {
            sleep(TICK).await;
            let is_configured = host.config().is_some();
            if is_configured || was_configured {
                let (keeper, host) = (Arc::clone(&self), Arc::clone(&host));
                // A panic has been logged, and the next tick tries again.
                let _ = tokio::task::spawn_blocking(move || keeper.refresh(&*host)).await;
            }
            was_configured = is_configured;
        }
    }

    fn refresh(&self, host: &dyn Host) {
        let mut resources = self.resources.lock();
        let Some(config) = host.config() else {
            *resources = Resources::default();
            *self.state.lock() = State::default();
            return;
        };
        let port_problem = self.open_port(&mut resources, &config).err();
        let ledger = self.open_ledger(&mut resources, &config);
        let mut state = self.state.lock();
        state.port_problem = port_problem;
        let had_ledger = std::mem::replace(&mut state.ledger, ledger.clone().ok()).is_some();
        let ledger = match ledger {
            Ok(ledger) => ledger,
            Err(problem) => return state.store_problem = Some(problem),
        };
        if !had_ledger {
            state.store_problem = None;
        }
        drop(state);

        let records = ledger.records();
        self.answers.replace(http_answers(&records));
        let known = std::mem::take(&mut resources.reported);
        for certificate in &config.certificates {
            let (id, name) = (config.id_of(certificate), certificate.name.as_str());
            if let Some(issued) = issued_for(&records, &id, name) {
                match certificate.presented.install(&issued.chain, &issued.key.0) {
                    Ok(true) => host.report(Event::Renewed { name }),
                    Ok(false) => {}
                    Err(error) => self.state.lock().store_problem = Some(error),
                }
            }
            if let Some(failure) = records.get(&id).and_then(|own| own.value.failure.as_ref()) {
                if known.get(&id) != Some(&failure.at_ms) {
                    host.report(Event::Failed { name, reason: &failure.reason });
                }
                resources.reported.insert(id, failure.at_ms);
            }
        }
    }

    fn open_port(&self, resources: &mut Resources, config: &AcmeConfig) -> Result<(), String> {
        resources.port.take_if(|port| Some(port.address) != config.listen);
        if let (None, Some(address)) = (&resources.port, config.listen) {
            let port = Port::open(address, self.answers.clone());
            resources.port = Some(port.map_err(|error| format!("{address}: {error}"))?);
        }
        Ok(())
    }

    fn open_ledger(
        &self,
        resources: &mut Resources,
        config: &AcmeConfig,
    ) -> Result<Arc<Ledger>, String> {
        if let Some(ledger) = &self.cluster {
            return Ok(Arc::clone(ledger));
        }
        let path = config.data.as_ref().ok_or("acme.data is missing")?;
        if let Some((_, ledger)) = resources.directory.as_ref().filter(|(own, _)| own == path) {
            return Ok(Arc::clone(ledger));
        }
        let directory = Directory::open(path);
        let directory = directory.map_err(|error| format!("{}: {error}", path.display()))?;
        let ledger = Arc::new(Ledger::new(Arc::new(directory)));
        resources.directory = Some((path.clone(), Arc::clone(&ledger)));
        Ok(ledger)
    }

    fn ledger(&self) -> Option<Arc<Ledger>> {
        self.state.lock().ledger.clone()
    }

    /// Orders whenever this node leads. The work ends at once with the leadership.
    async fn lead(self: Arc<Self>, host: Arc<dyn Host>) {
        loop {
            sleep(TICK).await;
            let Some(ledger) = self.ledger().filter(|own| own.store.obstacle().is_none()) else {
                continue;
            };
            let Some(term) = ledger.store.term() else { continue };
            let deposed = async {
                let is_in_use = || self.ledger().is_some_and(|now| Arc::ptr_eq(&now, &ledger));
                while ledger.store.term() == Some(term) && is_in_use() {
                    sleep(TICK).await;
                }
            };
            tokio::select! {
                biased;
                () = deposed => {}
                () = self.order_with_retries(&*host, &ledger, term) => {}
            }
            self.state.lock().store_problem = None;
        }
    }

    async fn order_with_retries(&self, host: &dyn Host, ledger: &Ledger, term: u64) {
        let mut pause = STORE_RETRY.first;
        while let Err(problem) = self.order(host, ledger, term).await {
            // The end of the leadership is no fault.
            if ledger.store.term() != Some(term) {
                return;
            }
            let is_repeated = self.state.lock().store_problem.replace(problem).is_some();
            pause = if is_repeated { STORE_RETRY.after(pause) } else { STORE_RETRY.first };
            sleep(pause).await;
        }
    }

    #[cfg(not(feature = "full"))]
    async fn order(&self, _: &dyn Host, _: &Ledger, _term: u64) -> Result<(), String> {
        Err("this build orders no certificates".to_owned())
    }

    /// Takes steps until the configuration changes. That interrupts no step, whose result would be
    /// lost.
    #[cfg(feature = "full")]
    async fn order(&self, host: &dyn Host, ledger: &Ledger, term: u64) -> Result<(), String> {
        let Some(config) = host.config() else { return Ok(()) };
        ledger.catch_up().await?;
        let mut leader = Leader {
            config: &config,
            ledger,
            term,
            resolver: host,
            answers: &self.answers,
            lower_priority: self.lower_priority,
            authority: None,
        };
        let is_current = || {
            host.config().is_some_and(|now| Arc::ptr_eq(&now, &config))
                && ledger.store.term() == Some(term)
        };
        while is_current() {
            let requests = ledger.requests();
            let pause = leader.step().await?;
            self.state.lock().store_problem = None;
            // A reload or an operator's request ends the pause.
            let end = Instant::now() + pause.unwrap_or(TICK);
            while Instant::now() < end && is_current() && ledger.requests() == requests {
                sleep_until(end.min(Instant::now() + TICK)).await;
            }
        }
        Ok(())
    }

    /// Asks the leader to order a certificate now, also during a back-off.
    ///
    /// # Errors
    /// The name is unknown, or the request was not stored.
    pub async fn renew(&self, config: &AcmeConfig, name: &str) -> Result<(), RenewError> {
        let certificate = config.certificates.iter().find(|own| own.name == name);
        let id = config.id_of(certificate.ok_or(RenewError::Unknown)?);
        let State { ledger, store_problem, .. } = self.state.lock().clone();
        let Some(ledger) = ledger else {
            let reason = store_problem.unwrap_or_else(|| "the store is not open yet".to_owned());
            return Err(RenewError::NotStored(reason));
        };
        if let Some(obstacle) = ledger.store.obstacle() {
            return Err(RenewError::NotStored(obstacle));
        }
        ledger.put_request(&id, rand::random()).await.map_err(RenewError::NotStored)
    }

    /// Whether this node would leave one of these HTTP challenges unanswered. A node without the
    /// port does not count: the authority cannot reach it.
    pub fn lacks_challenges(&self, config: &AcmeConfig, tokens: &[String]) -> bool {
        let has_port = config.listen.is_some() && self.state.lock().port_problem.is_none();
        has_port && tokens.iter().any(|token| self.answers.get(token).is_none())
    }

    /// The status of each certificate, in the order of the configuration.
    pub fn statuses(&self, config: &AcmeConfig) -> Vec<CertificateStatus> {
        let ledger = self.ledger();
        let records = ledger.as_ref().map(|own| own.records()).unwrap_or_default();
        let requests = ledger.as_ref().map(|own| own.requests()).unwrap_or_default();
        let limited_until_ms = limited_until_ms(config, &records);
        let of = |certificate| {
            let id = config.id_of(certificate);
            let record = records.get(&id).cloned().unwrap_or_default().value;
            status(&record, requests.get(&id).copied(), limited_until_ms)
        };
        config.certificates.iter().map(of).collect()
    }

    pub fn alarms(&self, config: &AcmeConfig) -> Vec<Alarm> {
        let State { ledger, port_problem, store_problem } = self.state.lock().clone();
        let mut alarms = Vec::new();
        alarms.extend(port_problem.map(|why| {
            Alarm::new(AlarmKind::Renewal, "acme.listen", format!("cannot listen on {why}"))
        }));
        let obstacle = ledger.as_ref().and_then(|own| own.store.obstacle()).or(store_problem);
        alarms.extend(obstacle.map(|why| {
            Alarm::new(AlarmKind::Renewal, "acme", format!("nothing is ordered: {why}"))
        }));
        let records = ledger.map(|own| own.records()).unwrap_or_default();
        let is_busy = records.values().any(|own| own.value.is_advancing(unix_ms()));
        let limited_until_ms = limited_until_ms(config, &records);
        for certificate in &config.certificates {
            let record = records.get(&config.id_of(certificate)).cloned().unwrap_or_default().value;
            let due_ms = record.due_with_limit_ms(limited_until_ms);
            // A leader whose file lacks the certificate would let it expire in silence.
            let is_overdue = !is_busy && unix_ms() > due_ms + record.patience_ms();
            if record.issued.is_none() || record.failure.is_some() || is_overdue {
                alarms.push(alarm(certificate, &record, due_ms));
            }
        }
        alarms
    }
}

/// The challenges of all records: the leader's file may have a certificate that this node's lacks.
fn http_answers(records: &Records) -> BTreeMap<String, String> {
    let mut answers = BTreeMap::new();
    let all = records.values().filter_map(|record| record.value.challenges.as_ref());
    for challenges in all.filter(|challenges| challenges.kind == ChallengeKind::Http) {
        for (_, token) in &challenges.tokens {
            answers.insert(token.clone(), challenges.key_authorization(token));
        }
    }
    answers
}

/// The certificate to present. After a change of the settings, that is the newest one of the same
/// name until the right one has arrived.
fn issued_for<'a>(records: &'a Records, id: &str, name: &str) -> Option<&'a Issued> {
    if let Some(issued) = records.get(id).and_then(|record| record.value.issued.as_ref()) {
        return Some(issued);
    }
    let namesakes = records.values().filter(|record| record.value.name == name);
    namesakes.filter_map(|record| record.value.issued.as_ref()).max_by_key(|own| own.received_ms)
}

fn limited_until_ms(config: &AcmeConfig, records: &Records) -> u64 {
    let own = config.certificates.iter().filter_map(|own| records.get(&config.id_of(own)));
    order::limited_until_ms(own.map(|record| &*record.value))
}

fn status(record: &Record, request: Option<u64>, limited_until_ms: u64) -> CertificateStatus {
    let due_ms = record.due_with_limit_ms(limited_until_ms);
    let failure = record.failure.as_ref();
    CertificateStatus {
        next_attempt_ms: if record.is_requested(request) { 0 } else { due_ms },
        step: record.order.as_ref().map(|_| step(record)),
        failures: failure.map_or(0, |failure| failure.count),
        last_failure: failure.map(|failure| (failure.at_ms, failure.reason.clone())),
    }
}

fn step(record: &Record) -> &'static str {
    match record.placed().map(|placed| placed.stage) {
        None => "placing the order",
        Some(Stage::ReadChallenges | Stage::Publish | Stage::AwaitSpread) => {
            "publishing the challenges"
        }
        Some(Stage::ReportReady | Stage::AwaitValidation) => "waiting for the authority's check",
        Some(Stage::Finalize | Stage::AwaitChain) => "waiting for the certificate",
    }
}

fn alarm(certificate: &CertificateConfig, record: &Record, due_ms: u64) -> Alarm {
    let state = match (&record.issued, certificate.presented.details()) {
        (Some(_), _) => "not renewed",
        (None, Some(_)) => "not issued for the changed settings, so the former one is presented",
        (None, None) => "not issued yet, so TLS handshakes are refused",
    };
    let cause = match (&record.failure, &record.order) {
        (Some(failure), _) => {
            format!("{}; next attempt at {}", failure.reason, Utc(due_ms))
        }
        (None, Some(_)) => step(record).to_owned(),
        (None, None) if due_ms > unix_ms() => {
            format!("the authority limits the account until {}", Utc(due_ms))
        }
        (None, None) => "no order has begun; is it in the leader's file too?".to_owned(),
    };
    let subject = format!("certificate {}", certificate.name);
    Alarm::new(AlarmKind::Renewal, subject, format!("{state}: {cause}"))
}
