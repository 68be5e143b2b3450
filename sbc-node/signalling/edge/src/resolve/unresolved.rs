//! Names that the last lookup did not resolve, for the log and for operators.

use std::sync::Arc;

use hashbrown::HashMap;
use parking_lot::Mutex;
use sbc_contract::ResolveError;

use super::DnsAnswer;

/// Maximum number of names that are remembered, because unknown senders can cause lookups of any
/// name. The name that was looked up longest ago is dropped first. The names of trunks stay, as
/// they are looked up all the time.
const NAMES_MAX: usize = 1_000;

/// Shared by the resolver, which adds names, and the management API, which reads them.
#[derive(Clone, Debug, Default)]
pub struct Unresolved(Arc<Mutex<Names>>);

#[derive(Debug, Default)]
struct Names {
    /// Each with the number of its last lookup.
    failed: HashMap<Arc<str>, (ResolveError, u64)>,
    lookups: u64,
}

impl Unresolved {
    /// Notes the result of a lookup, and logs each change.
    pub fn note(&self, answer: &DnsAnswer) {
        let host = &answer.key.host;
        let mut names = self.0.lock();
        let Names { failed, lookups } = &mut *names;
        *lookups += 1;
        match &answer.result {
            Ok(_) => {
                if failed.remove(host).is_some() {
                    tracing::info!(%host, "the name resolves again");
                }
            }
            Err(error) => {
                let full = failed.len() >= NAMES_MAX && !failed.contains_key(host);
                if full {
                    let oldest = failed.iter().min_by_key(|(_, (_, at))| *at);
                    let oldest = oldest.map(|(host, _)| host.clone());
                    oldest.and_then(|host| failed.remove(&host));
                }
                let before = failed.insert(host.clone(), (*error, *lookups));
                // Unknown senders must not fill the log. The alarms still name the trunks
                // concerned.
                if !full && before.is_none_or(|(before, _)| before != *error) {
                    tracing::warn!(%host, "the name {}", why(*error));
                }
            }
        }
    }

    /// The reason why a name cannot be used, as text that follows the name.
    pub fn why(&self, host: &str) -> Option<&'static str> {
        let names = self.0.lock();
        let host = host.trim_end_matches('.').to_ascii_lowercase();
        names.failed.get(host.as_str()).map(|(error, _)| why(*error))
    }
}

/// Describes an error, as text that follows the name.
pub fn why(error: ResolveError) -> &'static str {
    match error {
        ResolveError::NotFound => "does not resolve",
        ResolveError::Timeout => "cannot be resolved: no name server answers",
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::super::plan::Plan;
    use super::super::{Key, Usable};
    use super::*;

    fn answer(host: &str, result: Result<Plan, ResolveError>) -> DnsAnswer {
        let (host, usable) = (Arc::from(host), Usable::default());
        let key = Key { host, port: None, transport: None, sips: false, usable };
        DnsAnswer { key, result, ttl: Duration::ZERO }
    }

    #[test]
    fn names_are_known_while_they_do_not_resolve_and_are_bounded() {
        let names = Unresolved::default();
        names.note(&answer("sip.example", Err(ResolveError::NotFound)));
        assert_eq!(names.why("SIP.example."), Some("does not resolve"));
        names.note(&answer("sip.example", Ok(Plan::default())));
        assert_eq!(names.why("sip.example"), None);
        for n in 0..NAMES_MAX * 2 {
            names.note(&answer(&format!("{n}.example"), Err(ResolveError::Timeout)));
        }
        assert_eq!(names.0.lock().failed.len(), NAMES_MAX);
        names.note(&answer("trunk.example", Err(ResolveError::NotFound)));
        assert_eq!(names.why("trunk.example"), Some("does not resolve"), "however many there are");
        assert_eq!(names.0.lock().failed.len(), NAMES_MAX);
    }
}
