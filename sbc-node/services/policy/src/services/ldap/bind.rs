//! Keeps a wrong password from locking its account.
//!
//! A directory locks an account after a few wrong passwords, for all programs that use it, and counts
//! them over all its servers. So a server gets one bind at a time, and none for a long while after it has
//! refused the password. All look-ups of a process with the same account share that knowledge.

use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use anyhow::bail;
use parking_lot::Mutex;
use sbc_base::backoff::Backoff;
use sbc_base::secret::Secret;

use super::connection::{Connection, SUCCESS};

const INVALID_CREDENTIALS: u32 = 49;
/// Active Directory forgets wrong passwords after 30 quiet minutes by default.
const PAUSE: Backoff = Backoff::new(Duration::from_secs(35 * 60), Duration::from_secs(4 * 3_600));
/// One replica may lack a new password, so a second one is asked. A third one is not.
const REFUSING_SERVERS_MAX: usize = 2;
/// A reload ends the pause after so many refusals in a row at most. A portal may cause many reloads.
const RELOADS_MAX: u32 = 2;

static LOGINS: Mutex<Vec<Weak<Login>>> = Mutex::new(Vec::new());

/// One account at one server.
pub(super) struct Login {
    url: String,
    account: (Box<str>, Secret),
    turn: tokio::sync::Mutex<()>,
    bind_state: Mutex<BindState>,
}

enum BindState {
    Untried,
    Accepted { at: Instant },
    Refused { cause: String, count: u32, at: Instant, until: Instant },
}

impl Login {
    pub(super) fn shared(url: String, account: &(Box<str>, Secret)) -> Arc<Login> {
        let mut all = LOGINS.lock();
        all.retain(|login| login.strong_count() > 0);
        let mut known = all.iter().filter_map(Weak::upgrade);
        if let Some(login) = known.find(|login| login.url == url && login.account == *account) {
            return login;
        }
        let (turn, bind_state) = (tokio::sync::Mutex::default(), Mutex::new(BindState::Untried));
        let login = Arc::new(Login { url, account: account.clone(), turn, bind_state });
        all.push(Arc::downgrade(&login));
        login
    }

    /// Fails if no bind may be sent. `replicas` are the logins at all servers of the look-up.
    pub(super) fn check(&self, replicas: &[Arc<Login>], now: Instant) -> anyhow::Result<()> {
        if let Some((_, cause)) = self.refusal(now) {
            bail!("it refuses the bind: {cause}");
        }
        let refusals: Vec<_> =
            replicas.iter().filter_map(|own| Some(own.refusal(now)?.0)).collect();
        // A success before the refusals proves nothing: the password may have been changed since.
        let has_accepted = match *self.bind_state.lock() {
            BindState::Accepted { at } => refusals.iter().any(|refused| *refused < at),
            BindState::Untried | BindState::Refused { .. } => false,
        };
        if !has_accepted && refusals.len() >= REFUSING_SERVERS_MAX {
            bail!("it is not asked, because other servers refuse the password");
        }
        Ok(())
    }

    pub(super) async fn bind(
        &self,
        connection: &mut Connection,
        replicas: &[Arc<Login>],
    ) -> anyhow::Result<()> {
        let _turn = self.turn.lock().await;
        self.check(replicas, Instant::now())?;
        let (name, password) = &self.account;
        let result = connection.bind(name, password.expose()).await?;
        if result.code == SUCCESS {
            *self.bind_state.lock() = BindState::Accepted { at: Instant::now() };
            return Ok(());
        }
        if result.code == INVALID_CREDENTIALS {
            self.note_refusal(result.to_string(), Instant::now());
        }
        bail!("it refuses the bind: {result}")
    }

    /// The operator may have corrected the account in the directory.
    pub(super) fn note_reload(&self, now: Instant) {
        if let BindState::Refused { count: ..=RELOADS_MAX, until, .. } =
            &mut *self.bind_state.lock()
        {
            *until = now;
        }
    }

    fn note_refusal(&self, cause: String, now: Instant) {
        let mut bind_state = self.bind_state.lock();
        let before = match *bind_state {
            BindState::Refused { count, .. } => count,
            BindState::Untried | BindState::Accepted { .. } => 0,
        };
        let pause = PAUSE.nth(before);
        tracing::warn!(
            server = self.url,
            ?pause,
            "a directory refuses the password: no bind follows"
        );
        *bind_state = BindState::Refused { cause, count: before + 1, at: now, until: now + pause };
    }

    /// The time and the words of the refusal whose pause lasts.
    fn refusal(&self, now: Instant) -> Option<(Instant, String)> {
        match &*self.bind_state.lock() {
            BindState::Refused { cause, at, until, .. } if now < *until => {
                Some((*at, cause.clone()))
            }
            BindState::Refused { .. } | BindState::Untried | BindState::Accepted { .. } => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MINUTE: Duration = Duration::from_secs(60);

    fn login(url: &str, password: &str) -> Arc<Login> {
        Login::shared(url.to_owned(), &("sbc".into(), Secret::new(password)))
    }

    #[test]
    fn the_pause_doubles_and_another_password_has_none() {
        let (wrong, mut now) = (login("pauses", "wrong"), Instant::now());
        for minutes in [35, 70, 140, 240, 240] {
            wrong.note_refusal("no".to_owned(), now);
            now += MINUTE * minutes;
            assert!(login("pauses", "wrong").check(&[], now - MINUTE).is_err());
            assert!(login("pauses", "right").check(&[], now - MINUTE).is_ok());
            assert!(wrong.check(&[], now).is_ok());
        }
    }

    #[test]
    fn only_the_first_reloads_end_a_pause() {
        let (wrong, now) = (login("reloads", "wrong"), Instant::now());
        for ends in [true, true, false] {
            wrong.note_refusal("no".to_owned(), now);
            wrong.note_reload(now);
            assert_eq!(wrong.check(&[], now).is_ok(), ends);
        }
    }

    #[test]
    fn after_two_refusals_only_servers_that_have_accepted_since_are_asked() {
        let (all, now) = (["a", "b", "c", "d"].map(|url| login(url, "new")), Instant::now());
        *all[2].bind_state.lock() = BindState::Accepted { at: now };
        *all[3].bind_state.lock() = BindState::Accepted { at: now + MINUTE * 2 };
        let now = now + MINUTE;
        for (at, wanted) in [(0, [false, true, true, true]), (1, [false, false, false, true])] {
            all[at].note_refusal("no".to_owned(), now);
            assert_eq!(all.each_ref().map(|login| login.check(&all, now).is_ok()), wanted);
        }
    }
}
