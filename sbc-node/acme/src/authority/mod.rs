//! The requests to the authority. Each reads the order first and does only what it still lacks, so
//! another leader can repeat it.

mod transport;

use std::sync::Arc;
use std::time::Duration;

use instant_acme::{
    Account, AuthorizationStatus, CertificateIdentifier, ChallengeStatus, ChallengeType, Error,
    ExternalAccountKey, Identifier, NewAccount, NewOrder, Order, OrderStatus,
};
use rustls_pki_types::CertificateDer;
use rustls_pki_types::pem::PemObject as _;
use sbc_files::time::unix_ms;
use serde::{Deserialize, Serialize};

use self::transport::{Transport, nonsense, words};
use crate::config::{AcmeConfig, CertificateConfig, ChallengeKind, DOMAINS_MAX, decode_key};
use crate::fault::{Fault, FaultKind};
use crate::keys;
use crate::order::StepResult;
use crate::record::{Challenges, PrivateKey, TOKEN_BYTES_MAX, URL_BYTES_MAX, Window};
use crate::schedule::SECOND_MS;

/// The stored account. It holds a private key: no `Debug`.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct StoredAccount {
    credentials: serde_json::Value,
    /// The contacts that the authority has.
    pub(crate) contacts: Vec<String>,
}

/// The authority, as one account sees it.
#[derive(Clone)]
pub(crate) struct Authority {
    account: Account,
    transport: Transport,
}

impl Authority {
    /// Creates an account (RFC 8555 §7.3).
    pub(crate) async fn register(
        config: &Arc<AcmeConfig>,
        timeout: Duration,
    ) -> Result<(Authority, StoredAccount), Fault> {
        let transport = connect(config, timeout).await?;
        let contacts: Vec<&str> = config.contacts.iter().map(String::as_str).collect();
        let new = NewAccount {
            contact: &contacts,
            terms_of_service_agreed: true,
            only_return_existing: false,
        };
        let binding = config.binding.as_ref().map(|binding| {
            let key = decode_key(binding.secret.expose()).unwrap_or_default();
            ExternalAccountKey::new(binding.id.clone(), &key)
        });
        let builder = Account::builder_with_http(Box::new(transport.clone()));
        let (account, credentials) =
            builder.create(&new, config.directory.clone(), binding.as_ref()).await?;
        check_url(account.id())?;
        let credentials = serde_json::to_value(credentials).map_err(Fault::passing)?;
        let stored = StoredAccount { credentials, contacts: config.contacts.clone() };
        Ok((Authority { account, transport }, stored))
    }

    pub(crate) async fn open(
        config: &Arc<AcmeConfig>,
        stored: &StoredAccount,
        timeout: Duration,
    ) -> Result<Authority, Fault> {
        let credentials =
            serde_json::from_value(stored.credentials.clone()).map_err(|_| Fault {
                kind: FaultKind::NoAccount,
                ..Fault::passing("the stored account cannot be read")
            })?;
        let transport = connect(config, timeout).await?;
        let builder = Account::builder_with_http(Box::new(transport.clone()));
        Ok(Authority { account: builder.from_credentials(credentials).await?, transport })
    }

    pub(crate) async fn set_contacts(&self, contacts: &[String]) -> Result<(), Fault> {
        let contacts: Vec<&str> = contacts.iter().map(String::as_str).collect();
        Ok(self.account.update_contacts(&contacts).await?)
    }

    /// Places an order that replaces the certificate of `old_chain` (RFC 9773 §5).
    pub(crate) async fn place(
        &self,
        certificate: &CertificateConfig,
        old_chain: Option<&str>,
    ) -> Result<StepResult, Fault> {
        let names: Vec<_> = certificate.domains.iter().cloned().map(Identifier::Dns).collect();
        let new = || match &certificate.profile {
            Some(profile) => NewOrder::new(&names).profile(profile),
            None => NewOrder::new(&names),
        };
        if let Some(old) = old_chain.and_then(identifier) {
            match self.account.new_order(&new().replaces(old)).await {
                Ok(order) => return placed(&order),
                // The authority may lack renewal windows, or count the certificate as replaced by an
                // earlier attempt. Only its absence and its limits hold for a plain order too.
                Err(Error::Other(error)) => match error.downcast::<Fault>() {
                    Ok(fault) if fault.kind != FaultKind::Refused => return Err(*fault),
                    Ok(_) | Err(_) => {}
                },
                Err(_) => {}
            }
        }
        placed(&self.account.new_order(&new()).await?)
    }

    pub(crate) async fn challenges(
        &self,
        url: &str,
        certificate: &CertificateConfig,
    ) -> Result<StepResult, Fault> {
        let kind = certificate.challenge;
        let mut order = self.order(url).await?;
        let mut tokens = Vec::new();
        let mut authorizations = order.authorizations();
        while let Some(authorization) = authorizations.next().await {
            let authorization = authorization?;
            if authorization.status != AuthorizationStatus::Pending {
                continue;
            }
            let name = authorization.identifier().to_string();
            let domains = &certificate.domains;
            let domain = domains.iter().position(|domain| domain.eq_ignore_ascii_case(&name));
            let domain = domain.ok_or_else(|| nonsense(format!("it asks about {name}")))?;
            let (wanted, label) = challenge_type(kind);
            let challenge = authorization.challenges.iter().find(|own| own.r#type == wanted);
            let challenge = challenge.ok_or_else(|| {
                Fault::refused(format!("the authority offers no {label} challenge for {name}"))
            })?;
            tokens.push((domain, checked_token(&challenge.token)?));
        }
        let thumbprint = self.account.key_thumbprint().to_owned();
        Ok(StepResult::Challenges(Challenges { kind, thumbprint, tokens }))
    }

    /// Asks the authority to check the challenges (RFC 8555 §7.5.1).
    pub(crate) async fn report_ready(
        &self,
        url: &str,
        kind: ChallengeKind,
    ) -> Result<StepResult, Fault> {
        let mut order = self.order(url).await?;
        let mut authorizations = order.authorizations();
        while let Some(authorization) = authorizations.next().await {
            let mut authorization = authorization?;
            if authorization.status != AuthorizationStatus::Pending {
                continue;
            }
            if let Some(mut challenge) = authorization.challenge(challenge_type(kind).0)
                && challenge.status == ChallengeStatus::Pending
                && let Err(error) = challenge.set_ready().await
            {
                // The check that an earlier leader asked for may have ended just now. If not, the
                // repetition shows the same words.
                let mut fault = Fault::from(error);
                if fault.kind == FaultKind::Refused {
                    fault.kind = FaultKind::Passing;
                }
                return Err(fault);
            }
        }
        Ok(StepResult::Done)
    }

    pub(crate) async fn check_validation(&self, url: &str) -> Result<StepResult, Fault> {
        if self.order(url).await?.state().status == OrderStatus::Pending {
            return Ok(self.not_yet("the authority has not checked the challenges"));
        }
        Ok(StepResult::Done)
    }

    /// Sends the certificate signing request, unless the order has one already.
    pub(crate) async fn finalize(&self, url: &str, request: &[u8]) -> Result<StepResult, Fault> {
        let mut order = self.order(url).await?;
        if order.state().status == OrderStatus::Ready {
            order.finalize_csr(request).await?;
        }
        Ok(StepResult::Done)
    }

    pub(crate) async fn chain(
        &self,
        url: &str,
        key: &PrivateKey,
        domains: &[String],
    ) -> Result<StepResult, Fault> {
        let mut order = self.order(url).await?;
        if order.state().status != OrderStatus::Valid {
            return Ok(self.not_yet("the authority has not issued the certificate"));
        }
        let chain = order.certificate().await?.unwrap_or_default();
        let not_after_ms = keys::check_chain(&chain, key, domains, unix_ms())?;
        Ok(StepResult::Chain { chain, not_after_ms })
    }

    /// The renewal window of a certificate; [`StepResult::Done`] if the authority has no such service.
    pub(crate) async fn window(&self, chain: &str) -> Result<StepResult, Fault> {
        let Some(identifier) = identifier(chain) else { return Ok(StepResult::Done) };
        let (info, retry_after) = match self.account.renewal_info(&identifier).await {
            Err(Error::Unsupported(_)) => return Ok(StepResult::Done),
            answer => answer?,
        };
        let ms = |unix_s: i64| u64::try_from(unix_s).unwrap_or(0).saturating_mul(SECOND_MS);
        let window = Window {
            start_ms: ms(info.suggested_window.start.unix_timestamp()),
            end_ms: ms(info.suggested_window.end.unix_timestamp()),
        };
        let retry_after_ms = retry_after.as_secs().saturating_mul(SECOND_MS);
        Ok(StepResult::Window { window, retry_after_ms })
    }

    /// Reads an order that may still succeed.
    async fn order(&self, url: &str) -> Result<Order, Fault> {
        let mut order = self.account.order(url.to_owned()).await?;
        if order.state().authorizations.len() > DOMAINS_MAX {
            return Err(nonsense("the order has too many authorizations"));
        }
        if order.state().status != OrderStatus::Invalid {
            return Ok(order);
        }
        // A failed challenge says more than its order.
        let mut authorizations = order.authorizations();
        while let Some(Ok(authorization)) = authorizations.next().await {
            let mut challenges = authorization.challenges.iter();
            if let Some(problem) = challenges.find_map(|challenge| challenge.error.as_ref()) {
                let name = authorization.identifier();
                return Err(Fault::refused(format!("for {name}, {}", words(problem))));
            }
        }
        let reason = order.state().error.as_ref().map(words);
        Err(Fault::refused(reason.as_deref().unwrap_or("the authority calls the order invalid")))
    }

    fn not_yet(&self, reason: &str) -> StepResult {
        let retry_after_ms = self.transport.retry_after_ms();
        StepResult::NotYet { reason: reason.to_owned(), retry_after_ms }
    }
}

async fn connect(config: &Arc<AcmeConfig>, timeout: Duration) -> Result<Transport, Fault> {
    let config = Arc::clone(config);
    let transport = tokio::task::spawn_blocking(move || Transport::new(&config, timeout));
    transport.await.map_err(Fault::passing)?
}

fn challenge_type(kind: ChallengeKind) -> (ChallengeType, &'static str) {
    match kind {
        ChallengeKind::Http => (ChallengeType::Http01, "HTTP"),
        ChallengeKind::Dns => (ChallengeType::Dns01, "DNS"),
    }
}

/// The name of a certificate in RFC 9773; `None` if it lacks the identifier of its issuer's key.
fn identifier(chain: &str) -> Option<CertificateIdentifier<'static>> {
    let leaf = CertificateDer::from_pem_slice(chain.as_bytes()).ok()?;
    Some(CertificateIdentifier::try_from(&leaf).ok()?.into_owned())
}

fn placed(order: &Order) -> Result<StepResult, Fault> {
    check_url(order.url())?;
    Ok(StepResult::Placed { url: order.url().to_owned() })
}

fn check_url(url: &str) -> Result<(), Fault> {
    if url.len() > URL_BYTES_MAX || sbc_http::check(url).is_err() {
        return Err(nonsense("its Location is not a usable URL"));
    }
    Ok(())
}

/// RFC 8555 §8.3: a token has only the characters of base64url.
fn checked_token(token: &str) -> Result<String, Fault> {
    let is_plain = token.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte));
    if !is_plain || !(1..=TOKEN_BYTES_MAX).contains(&token.len()) {
        return Err(nonsense("a challenge has no valid token"));
    }
    Ok(token.to_owned())
}
