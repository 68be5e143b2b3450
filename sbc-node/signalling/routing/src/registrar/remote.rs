//! Users of the user directory, an external system (SQL or RADIUS): which users have to be looked
//! up, and a cache of the answers.
//!
//! ```text
//! request ─▶ Registrar::missing_user ─ Some(AskUser) ─▶ edge ─▶ Found ─▶ Registrar::learned ─▶ request
//!                └ None: no lookup is needed
//! ```
//!
//! A user is looked up only if the credentials have a fresh nonce of the SBC, unless the directory
//! makes the nonces. Then it is queried for each challenge, too (RFC 5090 §2.1). The number of
//! cached users is bounded here, the number of waiting requests in `b2bua/src/waiting/user_lookup.rs`.

use std::collections::VecDeque;
use std::fmt;
use std::sync::Arc;
use std::time::{Duration, Instant};

use hashbrown::HashMap;

use super::Registrar;
use super::aor::aor_of;
use super::auth::{User, Users};
use super::policy::RegistrarPolicy;
use crate::digest::{Algorithm, Credentials};
use crate::sip::{Message, Method};
use crate::user_id::UserId;

/// The policy for the user directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RemotePolicy {
    /// The time for which a user is cached.
    pub keep: Duration,
    /// The time for which the absence of a user is cached.
    pub keep_unknown: Duration,
    /// Maximum number of users that one shard remembers; the oldest is dropped first.
    pub users_max: usize,
    /// Maximum number of requests of one shard that wait; further ones get `unavailable`.
    pub waiting_max: usize,
    /// The status if the directory does not answer: 503 (with Retry-After) or 480.
    pub unavailable: u16,
    /// The directory makes the challenges, and accepts no other nonces.
    pub challenges: bool,
    /// The directory describes a user without its credentials, and so tells its caller ID.
    pub describes: bool,
}

/// A lookup of a user, with the credentials of the request. Without a nonce, it asks for a
/// challenge.
#[derive(Clone, PartialEq, Eq)]
pub struct AskUser {
    pub name: Box<str>,
    /// The address of record that the user wants to act for, `user@host`; empty without one.
    pub aor: Box<str>,
    pub realm: Box<str>,
    /// The realm is a tenant, so users of other domains may have the same name.
    pub is_tenant: bool,
    pub method: Box<str>,
    pub algorithm: Algorithm,
    pub nonce: Box<str>,
    pub uri: Box<str>,
    /// `auth` or `auth-int`; empty without `qop`.
    pub qop: &'static str,
    pub nc: Box<str>,
    pub cnonce: Box<str>,
    pub opaque: Box<str>,
    pub response: Box<str>,
}

impl fmt::Debug for AskUser {
    /// Omits the response, from which a password could be guessed offline.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("AskUser").field("name", &self.name).finish_non_exhaustive()
    }
}

impl AskUser {
    pub(super) fn of(c: &Credentials<'_>, aor: &str, method: &str) -> AskUser {
        AskUser {
            name: c.username.into(),
            aor: aor.into(),
            realm: c.realm.into(),
            is_tenant: false,
            method: method.into(),
            algorithm: c.algorithm,
            nonce: c.nonce.into(),
            uri: c.uri.into(),
            qop: c.qop.map_or("", |qop| qop.as_str()),
            nc: c.nc.into(),
            cnonce: c.cnonce.into(),
            opaque: c.opaque.into(),
            response: c.response().into(),
        }
    }

    /// Asks for a challenge to a request without credentials.
    pub(super) fn for_challenge(realm: &str, aor: &str, message: &Message) -> AskUser {
        AskUser {
            method: message.method().map_or("", |m| m.as_str()).into(),
            uri: message.request_uri_str().into(),
            ..AskUser::for_address(realm, aor)
        }
    }

    /// Asks for the user whose name is that of an address of record.
    pub fn for_address(realm: &str, aor: &str) -> AskUser {
        AskUser {
            name: aor.split('@').next().unwrap_or_default().into(),
            aor: aor.into(),
            realm: realm.into(),
            is_tenant: false,
            method: "".into(),
            algorithm: Algorithm::Md5,
            nonce: "".into(),
            uri: "".into(),
            qop: "",
            nc: "".into(),
            cnonce: "".into(),
            opaque: "".into(),
            response: "".into(),
        }
    }
}

/// The address of record of the sender: To for a REGISTER, From for any other request.
pub(super) fn aor(message: &Message) -> Option<String> {
    let user = match message.method() {
        Some(Method::Register) => message.to(),
        _ => message.from(),
    };
    aor_of(&user.ok()?.uri().ok()?)
}

/// The answer of the user directory.
#[derive(Clone, PartialEq, Eq)]
pub enum DirectoryReply {
    /// The user's HA1 and addresses.
    User(Arc<User>),
    /// There is no user of that name.
    Nobody,
    /// The credentials are correct; the user has these addresses. The directory does not reveal
    /// HA1.
    Right(Arc<User>),
    /// The credentials are wrong or the user does not exist; the directory does not say which.
    Wrong,
    /// The phone must answer these challenges: values of WWW-Authenticate.
    Challenge(Vec<String>),
    /// No answer in time.
    Unavailable,
}

impl fmt::Debug for DirectoryReply {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            DirectoryReply::User(_) => "User",
            DirectoryReply::Nobody => "Nobody",
            DirectoryReply::Right(_) => "Right",
            DirectoryReply::Wrong => "Wrong",
            DirectoryReply::Challenge(_) => "Challenge",
            DirectoryReply::Unavailable => "Unavailable",
        })
    }
}

/// The cached knowledge about a user's credentials.
pub(super) enum Known<'a> {
    /// The user with its HA1.
    Ha1(&'a Arc<User>),
    /// There is no user of that name.
    Nobody,
    /// The directory checked these very credentials; `None` if they are wrong.
    Checked(Option<&'a Arc<User>>),
}

/// The cached answers of one shard.
pub(super) struct Remote {
    pub(super) policy: RemotePolicy,
    users: HashMap<Box<str>, (Option<Arc<User>>, Instant)>,
    /// Names in the order of their answers, each with the time at which it expires.
    order: VecDeque<(Instant, Box<str>)>,
    /// The verdict on the request that is being handled: its digest response, and the user if the
    /// credentials are correct.
    verdict: Option<(Box<str>, Option<Arc<User>>)>,
    /// The directory's challenges to the request that is being handled.
    pub(super) challenges: Vec<String>,
    /// The directory has not answered about the request that is being handled.
    has_failed: bool,
    /// The domains are tenants, so that several users may have one name.
    pub(super) tenants: bool,
}

impl Remote {
    pub(super) fn new(policy: RemotePolicy) -> Remote {
        Remote {
            policy,
            users: HashMap::new(),
            order: VecDeque::new(),
            verdict: None,
            challenges: Vec::new(),
            has_failed: false,
            tenants: false,
        }
    }

    pub(super) fn known(&self, now: Instant, name: &str, response: &str) -> Option<Known<'_>> {
        if let Some((checked, user)) = &self.verdict
            && **checked == *response
        {
            return Some(Known::Checked(user.as_ref()));
        }
        let (user, until) = self.users.get(name)?;
        (*until > now).then(|| user.as_ref().map_or(Known::Nobody, Known::Ha1))
    }

    /// Takes an answer of the directory, and gives a user without addresses those of its name.
    pub(super) fn learn(
        &mut self,
        policy: &RegistrarPolicy,
        users: &Users,
        now: Instant,
        ask: &AskUser,
        found: &DirectoryReply,
    ) {
        let (DirectoryReply::User(user) | DirectoryReply::Right(user)) = found else {
            return self.learned(now, ask, found);
        };
        // A configured user hides the database's user of its name, also as `name@domain`.
        let is_taken = |aor: &str| aor.eq_ignore_ascii_case(&ask.name) && users.has(aor);
        if self.policy.describes && user.aors.iter().any(|aor| is_taken(aor)) {
            return self.learned(now, ask, &DirectoryReply::Nobody);
        }
        let mut user = (**user).clone();
        if user.aors.is_empty() {
            let every = !policy.tenants;
            let domains = policy.domains.iter().filter(|domain| every || ***domain == *ask.realm);
            user.aors = domains.map(|d| format!("{}@{d}", ask.name).into()).collect();
        }
        let found = match found {
            DirectoryReply::User(_) => DirectoryReply::User(Arc::new(user)),
            _ => DirectoryReply::Right(Arc::new(user)),
        };
        self.learned(now, ask, &found);
    }

    pub(super) fn learned(&mut self, now: Instant, ask: &AskUser, found: &DirectoryReply) {
        let key = match self.tenants {
            true => &*format!("{}@{}", ask.name, ask.realm),
            false => &*ask.name,
        };
        match found {
            DirectoryReply::User(user) => self.keep(now, key, Some(user.clone())),
            DirectoryReply::Nobody => self.keep(now, key, None),
            DirectoryReply::Right(user) => {
                self.verdict = Some((ask.response.clone(), Some(user.clone())))
            }
            DirectoryReply::Wrong => self.verdict = Some((ask.response.clone(), None)),
            DirectoryReply::Challenge(values) => self.challenges.clone_from(values),
            DirectoryReply::Unavailable => self.has_failed = true,
        }
    }

    fn entry(&self, user: &UserId) -> Option<&(Option<Arc<User>>, Instant)> {
        self.users.get(if self.tenants { user.aor() } else { user.name() })
    }

    /// Forgets the verdict or challenges once their request has been handled.
    pub(super) fn forget_verdict(&mut self) {
        self.verdict = None;
        self.challenges.clear();
        self.has_failed = false;
    }

    fn keep(&mut self, now: Instant, name: &str, user: Option<Arc<User>>) {
        let keep = if user.is_some() { self.policy.keep } else { self.policy.keep_unknown };
        let until = now + keep;
        while self.order.len() >= self.policy.users_max.max(1) {
            let Some((at, oldest)) = self.order.pop_front() else { break };
            // A user that was looked up again since has a later entry and stays.
            if self.users.get(&oldest).is_some_and(|(_, until)| *until == at) {
                self.users.remove(&oldest);
            }
        }
        self.order.push_back((until, name.into()));
        self.users.insert(name.into(), (user, until));
    }

    #[cfg(test)]
    pub(super) fn len(&self) -> usize {
        self.users.len()
    }
}

impl Registrar {
    /// Whether the directory has not answered about the request that is being handled.
    pub fn has_directory_failed(&self) -> bool {
        self.remote.as_ref().is_some_and(|remote| remote.has_failed)
    }

    /// The lookup that tells the caller ID of a user that forwards or transfers a call. `None` if the
    /// user is known, or no directory can tell.
    pub fn missing_entry(&self, now: Instant, user: &UserId) -> Option<AskUser> {
        let remote = self.remote.as_ref().filter(|remote| remote.policy.describes)?;
        let is_cached = remote.entry(user).is_some_and(|(_, until)| *until > now);
        if is_cached || self.users.has(user.aor()) {
            return None;
        }
        let realm = if remote.tenants { user.domain() } else { &self.policy.auth.as_ref()?.realm };
        Some(AskUser { is_tenant: remote.tenants, ..AskUser::for_address(realm, user.aor()) })
    }

    /// The directory's last answer about a user, however old it is.
    pub fn directory_entry(&self, user: &UserId) -> Option<&User> {
        let (entry, _) = self.remote.as_ref()?.entry(user)?;
        entry.as_deref().filter(|entry| entry.aors.iter().any(|aor| **aor == *user.aor()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ask(name: &str) -> AskUser {
        AskUser {
            name: name.into(),
            aor: "".into(),
            realm: "r".into(),
            is_tenant: false,
            method: "REGISTER".into(),
            algorithm: Algorithm::Md5,
            nonce: "n".into(),
            uri: "sip:r".into(),
            qop: "auth",
            nc: "00000001".into(),
            cnonce: "c".into(),
            opaque: "".into(),
            response: "x".into(),
        }
    }

    #[test]
    fn rfc5090_3_20_the_address_of_record_is_of_to_or_from() {
        for (method, address) in [("REGISTER", "boss@example.com"), ("INVITE", "ann@example.com")] {
            let text = format!(
                "{method} sip:example.com SIP/2.0\r\nVia: SIP/2.0/UDP a;branch=z9hG4bK1\r\n\
                 From: <sip:ann@Example.com:5070>;tag=1\r\nTo: <sip:boss@example.com>\r\n\
                 Call-ID: a\r\nCSeq: 1 {method}\r\nContent-Length: 0\r\n\r\n"
            );
            let message = crate::sip::parse(text.into(), &crate::sip::Limits::default()).unwrap();
            assert_eq!(aor(&message).as_deref(), Some(address));
        }
    }

    #[test]
    fn answers_are_cached_for_their_time_and_in_bounded_number() {
        let policy = RemotePolicy {
            keep: Duration::from_secs(60),
            keep_unknown: Duration::from_secs(10),
            users_max: 3,
            waiting_max: 1,
            unavailable: 503,
            challenges: false,
            describes: true,
        };
        let mut remote = Remote::new(policy);
        let t0 = Instant::now();
        remote.learned(t0, &ask("a"), &DirectoryReply::User(Arc::default()));
        remote.learned(t0, &ask("b"), &DirectoryReply::Nobody);
        assert!(matches!(remote.known(t0, "a", ""), Some(Known::Ha1(_))));
        assert!(matches!(remote.known(t0, "b", ""), Some(Known::Nobody)));
        let later = t0 + Duration::from_secs(20);
        assert!(remote.known(later, "b", "").is_none() && remote.known(later, "a", "").is_some());
        for n in 0..100 {
            remote.learned(later, &ask(&format!("u{n}")), &DirectoryReply::Nobody);
            assert!(remote.len() <= 3);
        }
        // Repeated answers for one user count once.
        for _ in 0..10 {
            remote.learned(later, &ask("a"), &DirectoryReply::User(Arc::default()));
        }
        assert!(remote.known(later, "a", "").is_some());
        remote.learned(later, &ask("z"), &DirectoryReply::Wrong);
        assert!(matches!(remote.known(later, "z", "x"), Some(Known::Checked(None))));
        assert!(remote.known(later, "z", "y").is_none(), "good for one answer only");
        remote.forget_verdict();
        assert!(remote.known(later, "z", "x").is_none());
    }
}
