//! The state that all requests share, and the checks that need it.

use std::io;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use axum::http::{HeaderMap, header};
use tokio::sync::Semaphore;
use tokio::time::MissedTickBehavior;

use super::cookie::Cookies;
use super::passwords::{Passwords, Validity};
use super::sessions::{Session, Sessions};
use super::throttle::Throttle;
use crate::accounts::{self, Account};
use crate::cluster::Cluster;
use crate::oidc::Provider;
use crate::role::Role;
use crate::settings::{Settings, SingleSignOn};

/// Pages that are being made at once. Each one may search the history.
pub(crate) const PAGES_MAX: usize = 32;
/// Passwords that are being checked at once, so that guessing takes one core from calls at most.
const PASSWORD_CHECKS_MAX: usize = 1;
/// Time between two looks at the file of accounts.
const WATCH_EVERY: Duration = Duration::from_secs(1);

pub(crate) struct Gate {
    pub(super) cluster: Arc<dyn Cluster>,
    pub(super) sessions: Sessions,
    pub(super) cookies: Cookies,
    pub(super) throttle: Mutex<Throttle>,
    pub(super) sign_on: Option<(SingleSignOn, Provider)>,
    pub(super) pages: Semaphore,
    pub(super) password_checks: Arc<Semaphore>,
    accounts: Option<PathBuf>,
    passwords: Arc<Mutex<Passwords>>,
    /// The origin of `url`.
    origin: Option<String>,
}

impl Gate {
    pub(crate) fn new(settings: &Settings, cluster: Arc<dyn Cluster>) -> io::Result<Gate> {
        let origin = settings.url.as_deref().map(origin_of).transpose()?;
        let secure = match &origin {
            Some(origin) => origin.starts_with("https:"),
            None => settings.tls.is_some(),
        };
        let mut sign_on = None;
        if let Some(own) = &settings.oidc {
            let provider = Provider::new(own.provider.clone()).map_err(io::Error::other)?;
            sign_on = Some((own.clone(), provider));
        }
        Ok(Gate {
            sessions: Sessions::new(Arc::clone(&cluster)),
            cluster,
            cookies: Cookies { secure },
            throttle: Mutex::default(),
            sign_on,
            pages: Semaphore::new(PAGES_MAX),
            password_checks: Arc::new(Semaphore::new(PASSWORD_CHECKS_MAX)),
            accounts: settings.accounts.clone(),
            passwords: Arc::default(),
            origin,
        })
    }

    /// Scheme, host and port under which the browser has reached the console.
    pub(super) fn origin(&self, headers: &HeaderMap) -> String {
        if let Some(origin) = &self.origin {
            return origin.clone();
        }
        let host = headers.get(header::HOST).and_then(|host| host.to_str().ok());
        let scheme = if self.cookies.secure { "https" } else { "http" };
        format!("{scheme}://{}", host.unwrap_or_default())
    }

    /// Checks the `Origin` header, in which browsers name the site that has sent a form.
    ///
    /// # Errors
    /// A sentence for the person, if that site is not this console.
    pub(super) fn check_origin(&self, headers: &HeaderMap) -> Result<(), String> {
        let own = self.origin(headers);
        match headers.get(header::ORIGIN).and_then(|origin| origin.to_str().ok()) {
            Some(origin) if origin.eq_ignore_ascii_case(&own) => Ok(()),
            Some(origin) => Err(format!(
                "The form was sent from {origin}, but this console is {own}. Behind a proxy, set \
                 `url` in `[console]`."
            )),
            None => Err("The browser did not say which page has sent the form.".to_owned()),
        }
    }

    pub(super) async fn accounts(&self) -> Result<Vec<Account>, String> {
        let Some(path) = self.accounts.clone() else { return Ok(Vec::new()) };
        let read = tokio::task::spawn_blocking(move || accounts::list(&path)).await;
        read.map_err(|error| error.to_string())?.map_err(|error| error.to_string())
    }

    pub(super) fn node_name(&self) -> String {
        let here = self.cluster.nodes().into_iter().find(|node| node.local);
        here.map(|node| node.name).unwrap_or_default()
    }

    /// This node's accounts as they are now; `None` if the file cannot be read.
    async fn passwords(&self) -> Option<Passwords> {
        let path = self.accounts.clone()?;
        let passwords = Arc::clone(&self.passwords);
        // The file is read under the lock, so that an older content never replaces a newer one.
        let read = tokio::task::spawn_blocking(move || {
            let mut passwords = passwords.lock().unwrap_or_else(PoisonError::into_inner);
            passwords.read(&path).ok().map(|()| passwords.clone())
        });
        read.await.ok()?
    }

    /// The current role of a session; `None` if its account is gone or has a new password.
    pub(super) async fn role_of(&self, session: &Session) -> Option<Role> {
        let Some(password) = &session.password else {
            return self.sign_on.as_ref().map(|_| session.role);
        };
        match self.passwords().await?.validity(session, password, &self.node_name()) {
            // An account of this name may have more rights here than where its password was checked.
            Validity::Valid(role) => Some(role.min(session.role)),
            Validity::Unknown | Validity::Revoked => None,
        }
    }

    /// Ends the sessions of changed accounts in the whole cluster, also if only this node's file has
    /// the change. Never returns.
    pub(crate) async fn watch_accounts(self: Arc<Gate>) {
        let mut turns = tokio::time::interval(WATCH_EVERY);
        turns.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            turns.tick().await;
            // Without a majority it fails, and the next turn tries again.
            if let Err(error) = self.end_revoked_sessions().await {
                tracing::debug!(%error, "a revoked session has ended on this node only");
            }
        }
    }

    async fn end_revoked_sessions(&self) -> Result<(), String> {
        // The sessions are read first, so that none is newer than the accounts.
        let sessions = self.sessions.stored();
        let Some(passwords) = self.passwords().await else { return Ok(()) };
        let here = self.node_name();
        for (key, session) in sessions {
            let Some(password) = &session.password else { continue };
            if passwords.validity(&session, password, &here) == Validity::Revoked {
                self.sessions.remove(key).await?;
                let account = session.account;
                tracing::info!(
                    account,
                    "a session of the console has ended: its account has changed"
                );
            }
        }
        Ok(())
    }
}

fn origin_of(url: &str) -> io::Result<String> {
    match sbc_http::Url::parse(url) {
        Ok(url) if matches!(url.scheme(), "http" | "https") && url.path() == "/" => {
            Ok(url.origin().ascii_serialization())
        }
        _ => Err(io::Error::new(
            io::ErrorKind::InvalidInput,
            format!(
                "`url` is {:?}, but has to be like \"https://sbc.example.net\", with no path",
                sbc_core::redact::url(url)
            ),
        )),
    }
}
