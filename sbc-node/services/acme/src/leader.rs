//! Carries out the steps of orders, on the node that leads.

use std::sync::Arc;
use std::time::Duration;

use sbc_files::time::unix_ms;

use crate::authority::{self, Authority, Transport};
use crate::config::{AcmeConfig, CertificateConfig, ChallengeKind};
use crate::dns::{Change, Dns};
use crate::fault::{Fault, FaultKind};
use crate::keys;
use crate::order::{self, Action, Moment, StepResult, one_line};
use crate::port::Answers;
use crate::record::{Challenges, Record};
use crate::resolver::Resolver;
use crate::store::{AccountKey, Ledger, Revised, Successor};

/// The longest time for one step, which may take a request for each of 100 names.
const STEP_WITHIN: Duration = Duration::from_secs(600);

/// One term of leadership with one configuration. It may be dropped at any moment.
pub(crate) struct Leader<'a> {
    pub(crate) config: &'a Arc<AcmeConfig>,
    pub(crate) ledger: &'a Ledger,
    pub(crate) term: u64,
    pub(crate) resolver: &'a dyn Resolver,
    pub(crate) answers: &'a Answers,
    pub(crate) lower_priority: fn(),
    /// Kept from one step of an order to the next.
    pub(crate) authority: Option<Authority>,
}

impl Leader<'_> {
    /// Takes one step and commits its result. Returns the pause before the next; `None` if there is
    /// nothing to do.
    ///
    /// # Errors
    /// The result was not stored, so the step is taken again.
    pub(crate) async fn step(&mut self) -> Result<Option<Duration>, String> {
        let (config, ledger) = (self.config, self.ledger);
        let (mut records, requests) = (ledger.records(), ledger.requests());
        let own = config.certificates.iter().map(|certificate| {
            let id = config.id_of(certificate);
            (records.remove(&id).unwrap_or_default(), requests.get(&id).copied(), id)
        });
        let own: Vec<(Revised<Arc<Record>>, _, _)> = own.collect();
        let candidates: Vec<_> =
            own.iter().map(|(record, request, _)| (&*record.value, *request)).collect();
        let Some((index, action)) = order::choose(&candidates, unix_ms()) else {
            self.authority = None;
            for (id, _) in records.iter().filter(|(_, other)| other.value.is_abandoned(unix_ms())) {
                ledger.delete_record(id).await?;
            }
            return Ok(None);
        };
        let certificate = &config.certificates[index];
        let (Revised { revision, value: record }, request, id) = &own[index];

        let result = tokio::time::timeout(STEP_WITHIN, self.perform(action, certificate, record));
        let result = result.await.unwrap_or_else(|_| Err(Fault::passing("a step takes too long")));
        let result = result.map_err(|fault| {
            self.authority = None;
            let reason = config.conceal(&fault.reason);
            let name = &certificate.name;
            tracing::info!(certificate = %name, "a step has failed: {}", one_line(&reason));
            Fault { reason, ..fault }
        });

        if let Ok(StepResult::Window { window, explanation: Some(url), .. }) = &result
            && record.issued.as_ref().is_some_and(|issued| issued.window != Some(*window))
        {
            let (name, url) = (&certificate.name, one_line(url));
            tracing::warn!(certificate = %name, "the authority explains its renewal window at {url}");
        }

        let patience_ms = order::patience_ms(&candidates);
        let moment =
            Moment { now_ms: unix_ms(), random: rand::random(), request: *request, patience_ms };
        let (mut next, pause_ms) = record.advance(action, result, moment);
        next.name.clone_from(&certificate.name);
        if next != **record {
            let successor = Successor { of: *revision, term: self.term };
            ledger.put_record(id, successor, &next).await?;
        }
        Ok(Some(Duration::from_millis(pause_ms)))
    }

    /// Registers a new account if the authority has lost or deactivated the stored one.
    async fn perform(
        &mut self,
        action: Action<'_>,
        certificate: &CertificateConfig,
        record: &Record,
    ) -> Result<StepResult, Fault> {
        let fault = match self.act(action, certificate, record).await {
            Err(fault) if action == Action::Place && fault.kind.is_final() => fault,
            result => return result,
        };
        let Revised { revision, value: account } = self.ledger.account(&self.config.account_id());
        let is_gone = match (fault.kind, &self.authority, &account) {
            (FaultKind::NoAccount, _, Some(_)) => true,
            (_, Some(authority), Some(account)) => authority.is_closed(account).await,
            (_, _, _) => false,
        };
        if !is_gone {
            return Err(fault);
        }
        let registered = self.register(revision, record).await.map_err(|refusal| {
            let reason = format!("no new account: {refusal}; about the old one, {fault}");
            Fault { reason, ..refusal }
        });
        self.authority = Some(registered?);
        self.act(action, certificate, record).await
    }

    async fn act(
        &mut self,
        action: Action<'_>,
        certificate: &CertificateConfig,
        record: &Record,
    ) -> Result<StepResult, Fault> {
        let domains = &certificate.domains;
        match action {
            Action::DrawKey => {
                let key_type = certificate.key_type;
                self.on_own_thread(move || keys::draw(key_type)).await.map(StepResult::Key)
            }
            Action::Resume => Ok(StepResult::Done),
            Action::Place => {
                let old_chain = record.issued.as_ref().map(|issued| issued.chain.as_str());
                self.authority(record).await?.place(certificate, old_chain).await
            }
            Action::ReadChallenges { url } => {
                self.authority(record).await?.challenges(url, certificate).await
            }
            Action::Publish(challenges) => {
                self.dns().await?.change(Change::Present, challenges, domains).await
            }
            Action::CheckSpread(challenges) => match challenges.kind {
                ChallengeKind::Http => Ok(self.check_nodes(challenges).await),
                ChallengeKind::Dns => self.dns().await?.check_spread(challenges, domains).await,
            },
            Action::ReportReady { url } => {
                // The settings may have changed since the challenges were published.
                let kind = record.challenges.as_ref().map_or(certificate.challenge, |own| own.kind);
                self.authority(record).await?.report_ready(url, kind).await
            }
            Action::CheckValidation { url, is_late } => {
                self.authority(record).await?.check_validation(url, is_late).await
            }
            Action::Finalize { url, key } => {
                let (domains, key) = (domains.clone(), key.clone());
                let request = self.on_own_thread(move || keys::request(&domains, &key)).await?;
                self.authority(record).await?.finalize(url, &request).await
            }
            Action::FetchChain { url, key } => {
                self.authority(record).await?.chain(url, key, domains).await
            }
            Action::Withdraw(challenges) => {
                self.dns().await?.change(Change::Remove, challenges, domains).await
            }
            Action::AskWindow { chain } => self.authority(record).await?.window(chain).await,
        }
    }

    async fn dns(&self) -> Result<Dns<'_>, Fault> {
        Dns::new(self.config.dns.as_ref(), self.resolver).await
    }

    /// The authority may reach any node, so all must answer before it is asked to check.
    async fn check_nodes(&self, challenges: &Challenges) -> StepResult {
        let tokens: Vec<String> = challenges.tokens.iter().map(|(_, own)| own.clone()).collect();
        let laggard = if tokens.iter().all(|token| self.answers.get(token).is_some()) {
            self.ledger.store.laggard(&tokens).await
        } else {
            Some("the leader lacks the challenges".to_owned())
        };
        laggard
            .map_or(StepResult::Done, |reason| StepResult::NotYet { reason, retry_after_ms: None })
    }

    async fn authority(&mut self, record: &Record) -> Result<Authority, Fault> {
        let authority = match self.authority.take() {
            Some(authority) => authority,
            None => self.log_in(record).await?,
        };
        Ok(self.authority.insert(authority).clone())
    }

    async fn log_in(&self, record: &Record) -> Result<Authority, Fault> {
        let id = self.config.account_id();
        let Revised { revision, value } = self.ledger.account(&id);
        let Some(mut account) = value else { return self.register(revision, record).await };
        let authority = Authority::open(self.transport(record).await?, &account).await?;
        if account.contacts != self.config.contacts {
            // A refused contact must not hold up a renewal.
            if let Err(fault) = authority.set_contacts(&self.config.contacts).await {
                let reason = one_line(&self.config.conceal(&fault.reason));
                tracing::warn!("acme.contact is not changed: {reason}");
                return Ok(authority);
            }
            account.contacts.clone_from(&self.config.contacts);
            let successor = Successor { of: revision, term: self.term };
            self.ledger.put_account(&id, successor, &account).await.map_err(Fault::passing)?;
        }
        Ok(authority)
    }

    /// The account of `revision` stays until its successor is registered.
    async fn register(&self, revision: u64, record: &Record) -> Result<Authority, Fault> {
        let (id, ledger) = (self.config.account_id(), self.ledger);
        let successor = Successor { of: revision, term: self.term };
        let key = match ledger.next_key(&id, revision) {
            Some(key) => key,
            None => {
                let key = AccountKey::draw()?;
                ledger.put_next_key(&id, successor, &key).await.map_err(Fault::passing)?;
                key
            }
        };
        let transport = self.transport(record).await?;
        let account = match authority::register(self.config, &transport, &key).await {
            Ok(account) => account,
            Err(failure) => {
                if failure.is_key_refused {
                    ledger.delete_next_key(&id).await.map_err(Fault::passing)?;
                }
                return Err(failure.fault);
            }
        };
        ledger.put_account(&id, successor, &account).await.map_err(Fault::passing)?;
        tracing::info!("an account with the certificate authority is registered");
        ledger.delete_next_key(&id).await.map_err(Fault::passing)?;
        Authority::open(transport, &account).await
    }

    async fn transport(&self, record: &Record) -> Result<Transport, Fault> {
        Transport::open(self.config, Duration::from_millis(record.timeout_ms())).await
    }

    /// Runs work with keys on a thread of low priority, which no lease or call needs.
    async fn on_own_thread<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> Result<T, Fault> + Send + 'static,
    ) -> Result<T, Fault> {
        let (sender, result) = tokio::sync::oneshot::channel();
        let lower_priority = self.lower_priority;
        let thread = std::thread::Builder::new().name("acme-key".to_owned()).spawn(move || {
            lower_priority();
            // The leadership may have ended meanwhile.
            let _ = sender.send(work());
        });
        thread.map_err(Fault::passing)?;
        result.await.map_err(Fault::passing)?
    }
}
