//! One route: its conditions and its target.
//!
//! Routes are tried in the order of the file; the first one whose conditions all hold decides. A
//! route with a prefix table matches only numbers with a prefix in the table.

use std::sync::Arc;

use regex::Regex;

use super::prefix::PrefixTable;
use super::schedule::Schedule;
use super::{Field, FromNames, Numbers, RedirectWith, RouteQuery, Trunk, translate_number};
use crate::grounds::Barred;
use crate::net::InterfaceId;
use crate::sip::{Method, percent_decode};
use crate::user_id::UserId;
use crate::zone::Zone;

/// A condition on a user part.
#[derive(Clone, Debug)]
pub enum UserMatch {
    /// The user part begins with one of these.
    Prefix(Vec<Box<str>>),
    Regex(Regex),
}

impl UserMatch {
    pub fn holds(&self, user: &str) -> bool {
        match self {
            UserMatch::Prefix(prefixes) => prefixes.iter().any(|p| user.starts_with(&**p)),
            UserMatch::Regex(regex) => regex.is_match(user),
        }
    }

    /// Every user part for which it holds begins with one of these texts, which may be empty.
    pub fn beginnings(&self) -> Vec<String> {
        match self {
            UserMatch::Prefix(prefixes) => prefixes.iter().map(ToString::to_string).collect(),
            UserMatch::Regex(regex) => vec![beginning(regex.as_str())],
        }
    }
}

/// The text that every match of a pattern begins with; empty where that is not obvious.
fn beginning(pattern: &str) -> String {
    let Some(rest) = pattern.strip_prefix('^').filter(|rest| !rest.contains('|')) else {
        return String::new();
    };
    let mut text = String::new();
    let mut chars = rest.chars().peekable();
    while let Some(next) = chars.next() {
        let literal = match next {
            // `\<` and `\>` are the ends of a word.
            '\\' => chars.next().filter(|c| c.is_ascii_punctuation() && !matches!(c, '<' | '>')),
            '+' | '*' | '?' | '{' | '.' | '[' | '(' | ')' | '$' | '^' => None,
            other => Some(other),
        };
        // An optional character may be missing, so it does not count.
        let optional = matches!(chars.peek(), Some('*' | '?' | '{'));
        match literal.filter(|_| !optional) {
            Some(literal) => text.push(literal),
            None => break,
        }
    }
    text
}

/// Conditions that must all hold; an empty one always holds. User parts are compared after inbound
/// translation.
#[derive(Clone, Debug, Default)]
pub struct RouteMatch {
    /// Names of source trunks or of their classes; empty for any.
    pub trunks: Vec<Arc<str>>,
    /// Realms of source interfaces; empty for any.
    pub realms: Vec<Arc<str>>,
    pub ruri: Option<UserMatch>,
    pub from: Option<UserMatch>,
    pub to: Option<UserMatch>,
    /// Empty for any.
    pub methods: Vec<Method>,
    /// Event packages; with one, the route takes only requests that name it in Event.
    pub events: Vec<Box<str>>,
    /// R-URI hosts, compared without case; empty for any.
    pub domains: Vec<Box<str>>,
    /// From hosts, compared without case; empty for any.
    pub from_domains: Vec<Box<str>>,
    /// Registered users that cause the request, each `name` or `name@domain`; empty for any sender.
    pub users: Vec<Box<str>>,
    /// Domains of such users, compared without case; empty for any sender.
    pub tenants: Vec<Box<str>>,
    /// The R-URI names a user of the registrar, or an alias.
    pub for_users: bool,
    pub schedule: Option<Schedule>,
}

impl RouteMatch {
    /// Whether a call may match.
    pub fn takes_calls(&self) -> bool {
        self.takes(&Method::Invite) && self.events.is_empty()
    }

    /// Whether requests with this method may match.
    pub fn takes(&self, method: &Method) -> bool {
        self.methods.is_empty() || self.methods.contains(method)
    }

    /// The first condition that does not hold, by its key in the configuration.
    fn obstacle(
        &self,
        source: &Trunk,
        query: &RouteQuery<'_>,
        numbers: &Numbers,
        zone: &Zone,
    ) -> Option<&'static str> {
        let user = |m: &Option<UserMatch>, user: &str| m.as_ref().is_none_or(|m| m.holds(user));
        let event = |package: &str| self.events.iter().any(|e| e.eq_ignore_ascii_case(package));
        if !self.takes_trunk(source) {
            Some("source")
        } else if !self.takes(query.method.unwrap_or(&Method::Invite)) {
            Some("methods")
        } else if !self.events.is_empty() && !query.event.is_some_and(event) {
            Some("events")
        } else if !self.takes_realm(source) {
            Some("realm")
        } else if !is_among(&self.domains, query.ruri_host) {
            Some("domain")
        } else if !is_among(&self.tenants, query.sender_domain()) {
            Some("tenant")
        } else if !self.takes_user(query.user) {
            Some("user")
        } else if !self.takes_from_domain(query) {
            Some("from-domain")
        } else if !user(&self.ruri, &numbers.ruri) {
            Some("ruri")
        } else if self.for_users && !names_user(query, numbers) {
            Some("for-users")
        } else if !self.takes_from(source, query, numbers) {
            Some("from")
        } else if !user(&self.to, &numbers.to) {
            Some("to")
        } else if self.schedule.is_some_and(|schedule| !schedule.holds(zone, query.unix_s)) {
            Some("hours")
        } else {
            None
        }
    }

    pub(super) fn takes_trunk(&self, source: &Trunk) -> bool {
        // The table has sorted the sources.
        let has = |name: &Arc<str>| self.trunks.binary_search(name).is_ok();
        self.trunks.is_empty()
            || has(&source.config.name)
            || source.config.class.as_ref().is_some_and(has)
    }

    pub(super) fn takes_realm(&self, source: &Trunk) -> bool {
        self.realms.is_empty() || self.realms.contains(&source.config.realm)
    }

    fn takes_user(&self, user: Option<&UserId>) -> bool {
        if self.users.is_empty() {
            return true;
        }
        user.is_some_and(|user| {
            is_among(&self.users, user.aor()) || is_among(&self.users, user.name())
        })
    }

    fn takes_from_domain(&self, query: &RouteQuery<'_>) -> bool {
        // A phone must not get past a barring by writing an alias of its domain.
        let takes = |host: &str| {
            let domain = query.known_users.map_or(host, |k| k.policy.domain_aliases.domain(host));
            is_among(&self.from_domains, host) || is_among(&self.from_domains, domain)
        };
        let Some(user) = query.user else { return takes(query.from_host) };
        match query.from_names {
            // Match the tenant, not From, so that a PBX with foreign callers cannot pose as another
            // tenant.
            FromNames::Sender => takes(query.tenant.unwrap_or(query.from_host)),
            FromNames::Nobody => takes(user.domain()) || takes(query.from_host),
            FromNames::Other => takes(user.domain()),
        }
    }

    fn takes_from(&self, source: &Trunk, query: &RouteQuery<'_>, numbers: &Numbers) -> bool {
        let Some(condition) = &self.from else { return true };
        let Some(user) = query.user else { return condition.holds(&numbers.from) };
        let holds_for_user = || {
            let mut name = user.name().to_owned();
            translate_number(&source.config.translate_in, Field::From, &mut name);
            condition.holds(&name)
        };
        match query.from_names {
            FromNames::Sender => condition.holds(&numbers.from),
            FromNames::Nobody => holds_for_user() || condition.holds(&numbers.from),
            FromNames::Other => holds_for_user(),
        }
    }
}

fn names_user(query: &RouteQuery<'_>, numbers: &Numbers) -> bool {
    let user = percent_decode(&numbers.ruri);
    let tenant = query.tenant.or(query.scope);
    query.known_users.is_some_and(|known| known.has(tenant, &user, query.ruri_host))
}

/// Whether a name is in a list, without regard to case. An empty list stands for all names.
fn is_among(list: &[Box<str>], name: &str) -> bool {
    list.is_empty() || list.iter().any(|listed| listed.eq_ignore_ascii_case(name))
}

/// The target of a route.
#[derive(Clone, Debug)]
pub enum RouteTarget {
    /// A group or trunk by name.
    To(Arc<str>),
    /// The longest matching prefix of the R-URI user selects the target.
    Table(Arc<PrefixTable>),
    /// The table of numbers selects the target. A number that is not in it does not match.
    Numbers,
    /// Refuses the call with this status.
    Reject(u16),
    /// The request's own URI, in a 302 or by [`ProxyOptions::relay`]. A request that cannot go there does
    /// not match.
    OwnUri,
}

/// The way in which a proxy forwards the requests of a route.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ProxyOptions {
    /// No transaction is kept (RFC 3261 §16.11), so only the first target gets the request.
    pub stateless: bool,
    /// The proxy stays in the path of the dialog.
    pub record_route: bool,
    /// All targets get the request at once.
    pub parallel: bool,
    /// A REGISTER gets a Path (RFC 3327).
    pub path: bool,
    /// The Contacts of a REGISTER are replaced by URIs of the proxy, for a registrar that ignores Path.
    pub rewrite_contact: bool,
    /// The seconds between the OPTIONS that keep the NAT of a registered phone open; 0 for none.
    pub nat_ping_s: u16,
    /// The request goes to the host in its Request-URI, by this interface. Needs [`RouteTarget::OwnUri`].
    pub relay: Option<InterfaceId>,
}

impl Default for ProxyOptions {
    fn default() -> ProxyOptions {
        ProxyOptions {
            stateless: false,
            record_route: true,
            parallel: false,
            path: false,
            rewrite_contact: false,
            nat_ping_s: 0,
            relay: None,
        }
    }
}

/// A route as configured.
#[derive(Clone, Debug)]
pub struct RouteConfig {
    /// For logs and CDRs.
    pub name: Arc<str>,
    pub matches: RouteMatch,
    pub target: RouteTarget,
    /// Number of characters to remove from the front of the R-URI user.
    pub strip: usize,
    /// Text to prepend afterwards.
    pub prefix: Box<str>,
    /// An application that may choose another target for each call.
    pub control: Option<Arc<str>>,
    /// Set if callers get the targets in a 302.
    pub redirect: Option<RedirectWith>,
    /// Applies to requests from the trunks of a proxy.
    pub proxy: ProxyOptions,
}

impl RouteConfig {
    /// The first condition that keeps a request from this route, by its key in the configuration.
    pub(super) fn obstacle(
        &self,
        source: &Trunk,
        query: &RouteQuery<'_>,
        numbers: &Numbers,
        zone: &Zone,
    ) -> Option<&'static str> {
        // Another tenant is reachable only by a route for its domain. Routes that bar calls still
        // apply.
        if query.leaves_tenant && self.matches.domains.is_empty() {
            let is_call = query.method.is_none_or(|method| *method == Method::Invite);
            if !is_call || !matches!(self.target, RouteTarget::Reject(_)) {
                return Some("domain");
            }
        }
        self.matches.obstacle(source, query, numbers, zone)
    }

    /// The calls that the route blocks when it refuses one; `None` if it takes those of any caller.
    pub(super) fn barred(&self) -> Option<Barred> {
        let RouteMatch { from, from_domains, users, tenants, .. } = &self.matches;
        if from.is_none() && from_domains.is_empty() && users.is_empty() && tenants.is_empty() {
            return None;
        }
        let RouteMatch { ruri, to, domains, for_users, .. } = &self.matches;
        let takes_any_number = ruri.is_none() && to.is_none() && domains.is_empty() && !for_users;
        if takes_any_number && matches!(self.target, RouteTarget::Reject(_)) {
            Some(Barred::Caller)
        } else {
            Some(Barred::CallerAndNumber)
        }
    }
}
