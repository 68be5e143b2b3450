//! The requests to the authority. Each reads the order first and does only what it still lacks, so
//! another leader can repeat it.

mod account;
mod transport;

use instant_acme::{
    Account, AuthorizationStatus, CertificateIdentifier, ChallengeStatus, ChallengeType, Error,
    Identifier, NewOrder, Order, OrderStatus,
};
use rustls_pki_types::CertificateDer;
use rustls_pki_types::pem::PemObject as _;
use sbc_files::time::unix_ms;

pub(crate) use self::account::register;
pub(crate) use self::transport::Transport;
use self::transport::{check_url, nonsense, words};
use crate::config::{CertificateConfig, ChallengeKind, DOMAINS_MAX};
use crate::fault::{Fault, FaultKind};
use crate::keys;
use crate::order::StepResult;
use crate::record::{Challenges, PrivateKey, TOKEN_BYTES_MAX, Window};
use crate::schedule::SECOND_MS;
use crate::store::StoredAccount;

/// The authority, as one account sees it.
#[derive(Clone)]
pub(crate) struct Authority {
    account: Account,
    transport: Transport,
}

impl Authority {
    pub(crate) async fn open(
        transport: Transport,
        stored: &StoredAccount,
    ) -> Result<Authority, Fault> {
        let credentials =
            serde_json::from_value(stored.credentials.clone()).map_err(|_| Fault {
                kind: FaultKind::NoAccount,
                ..Fault::passing("the stored account cannot be read")
            })?;
        let builder = Account::builder_with_http(Box::new(transport.clone()));
        Ok(Authority { account: builder.from_credentials(credentials).await?, transport })
    }

    pub(crate) async fn set_contacts(&self, contacts: &[String]) -> Result<(), Fault> {
        let contacts: Vec<&str> = contacts.iter().map(String::as_str).collect();
        Ok(self.account.update_contacts(&contacts).await?)
    }

    /// Whether the authority refuses the account itself. An order may be refused just for its names, so
    /// this sends an update that changes nothing.
    pub(crate) async fn is_closed(&self, stored: &StoredAccount) -> bool {
        let kind = self.set_contacts(&stored.contacts).await.err().map(|fault| fault.kind);
        matches!(kind, Some(FaultKind::Unauthorized | FaultKind::NoAccount))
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
                    Ok(fault)
                        if matches!(fault.kind, FaultKind::Refused | FaultKind::Unauthorized) => {}
                    Ok(fault) => return Err(*fault),
                    Err(_) => {}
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
                if matches!(fault.kind, FaultKind::Refused | FaultKind::Unauthorized) {
                    fault.kind = FaultKind::Passing;
                }
                return Err(fault);
            }
        }
        Ok(StepResult::Done)
    }

    /// If the check `is_late`, this also looks for the cause, which costs a request for each name.
    pub(crate) async fn check_validation(
        &self,
        url: &str,
        is_late: bool,
    ) -> Result<StepResult, Fault> {
        let mut order = self.order(url).await?;
        if order.state().status != OrderStatus::Pending {
            return Ok(StepResult::Done);
        }
        let retry_after_ms = self.transport.retry_after_ms();
        // RFC 8555 §8.2: the authority may go on trying a challenge that has failed.
        let cause = if is_late { challenge_error(&mut order).await } else { None };
        let reason = match cause {
            Some(cause) => format!("{cause}; it still tries"),
            None => "the authority has not checked the challenges".to_owned(),
        };
        Ok(StepResult::NotYet { reason, retry_after_ms })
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
            let reason = "the authority has not issued the certificate".to_owned();
            return Ok(StepResult::NotYet {
                reason,
                retry_after_ms: self.transport.retry_after_ms(),
            });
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
        Ok(StepResult::Window { window, retry_after_ms, explanation: info.explanation_url })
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
        let reason = challenge_error(&mut order).await;
        let reason = reason.or_else(|| order.state().error.as_ref().map(words));
        Err(Fault::refused(reason.as_deref().unwrap_or("the authority calls the order invalid")))
    }
}

/// The error of the first name that is not validated and has one.
async fn challenge_error(order: &mut Order) -> Option<String> {
    let mut authorizations = order.authorizations();
    while let Some(Ok(authorization)) = authorizations.next().await {
        let mut challenges = authorization.challenges.iter();
        if authorization.status != AuthorizationStatus::Valid
            && let Some(problem) = challenges.find_map(|challenge| challenge.error.as_ref())
        {
            return Some(format!("for {}, {}", authorization.identifier(), words(problem)));
        }
    }
    None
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

/// RFC 8555 §8.3: a token has only the characters of base64url.
fn checked_token(token: &str) -> Result<String, Fault> {
    let is_plain = token.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte));
    if !is_plain || !(1..=TOKEN_BYTES_MAX).contains(&token.len()) {
        return Err(nonsense("a challenge has no valid token"));
    }
    Ok(token.to_owned())
}
