//! The state that all requests share, and the checks that need it.

use std::io;
use std::path::PathBuf;
use std::sync::{Arc, Mutex};

use axum::http::{HeaderMap, header};
use tokio::sync::Semaphore;

use super::cookie::Cookies;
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

pub(crate) struct Gate {
    pub(super) cluster: Arc<dyn Cluster>,
    pub(super) sessions: Sessions,
    pub(super) cookies: Cookies,
    pub(super) throttle: Mutex<Throttle>,
    pub(super) sign_on: Option<(SingleSignOn, Provider)>,
    pub(super) pages: Semaphore,
    pub(super) password_checks: Arc<Semaphore>,
    accounts: Option<PathBuf>,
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

    /// Browsers name the page that has sent a form.
    ///
    /// # Errors
    /// A sentence for the person, if that page is not one of this console.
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

    /// The role of a session today; `None` if its account is gone or has a new password.
    pub(super) async fn role_of(&self, session: &Session) -> Option<Role> {
        let Some(password) = &session.password else {
            return self.sign_on.as_ref().map(|_| session.role);
        };
        let accounts = self.accounts().await.ok()?;
        let account = accounts.iter().find(|account| account.name == session.account)?;
        if password.node == self.node_name() && password.mark != account.password_mark() {
            return None;
        }
        // An account of this name may have more rights here than where its password was checked.
        Some(account.role.min(session.role))
    }
}

fn origin_of(url: &str) -> io::Result<String> {
    match reqwest::Url::parse(url) {
        Ok(url) if matches!(url.scheme(), "http" | "https") && url.path() == "/" => {
            Ok(url.origin().ascii_serialization())
        }
        _ => Err(io::Error::new(
            io::ErrorKind::InvalidInput,
            format!(
                "`url` is {url:?}, but has to be like \"https://sbc.example.net\", with no path"
            ),
        )),
    }
}
