//! The table's part in caller identity: the numbers that a caller presents and owns, and the peers of a
//! signing service.

use std::time::Instant;

use smallvec::SmallVec;

use super::Table;
use crate::routing::request::{IDENTITIES_MAX, in_context};
use crate::routing::screening::{PresentedNumber, Screening};
use crate::routing::{Field, Hop, Numbers, TrunkConfig, translate_number};
use crate::servers::Precedence;
use crate::sip::value::FromValue;
use crate::sip::{HeaderName, Message, NameAddr, UriRef, bare_user};

impl Table {
    pub fn screening(&self) -> &Screening {
        &self.screening
    }

    /// Whether the callers of a trunk own a number: the trunk lists it, or the table of numbers sends its
    /// calls there.
    pub fn owns_number(&self, source: &TrunkConfig, number: &str) -> bool {
        if source.callers.as_ref().is_some_and(|callers| callers.contains(number)) {
            return true;
        }
        // The trunk of the phones serves all users, so a row for it says nothing about one of them.
        if source.users {
            return false;
        }
        let numbers = &self.rows.numbers;
        let row = numbers.lookup(number).or_else(|| match number.strip_prefix('+') {
            Some(digits) => numbers.lookup(digits),
            None => numbers.lookup(&format!("+{number}")),
        });
        row.is_some_and(|(_, row)| row.to == source.name || self.leads_to(&row.to, &source.name))
    }

    /// The usable peers of a signing service, best first, for a request with these numbers.
    pub fn service_hops(&self, now: Instant, service: &str, mut numbers: Numbers) -> Vec<Hop> {
        let Some(trunk) = self.trunk_by_name(service).filter(|trunk| trunk.is_enabled()) else {
            return Vec::new();
        };
        numbers.translate(&trunk.config.translate_out);
        let mut peers = self.peers(now, trunk, Precedence::OrdinaryCall);
        peers.sort_by_key(|(availability, _)| *availability);
        let hop = |(_, peer)| Hop {
            trunk: trunk.clone(),
            peer,
            numbers: numbers.clone(),
            plain: None,
            chosen: None,
            together: false,
            affinity: None,
            ims: None,
        };
        peers.into_iter().map(hop).collect()
    }
}

/// The user part of a caller that withholds its number (RFC 3323 §4.1.1.3).
const NOBODY: &str = "anonymous";

impl PresentedNumber {
    /// The distinct numbers in From and P-Asserted-Identity of a request that `translate-in` has not
    /// changed yet. A caller without any presents the name `anonymous`.
    pub fn all_of(
        request: &Message,
        source: &TrunkConfig,
        owns: impl Fn(&str) -> bool,
    ) -> SmallVec<[PresentedNumber; 2]> {
        let from = request.from().ok().and_then(|from| from.uri().ok());
        let asserted = request.values(HeaderName::PAssertedIdentity).take(IDENTITIES_MAX);
        let asserted = asserted.filter_map(uri_of).map(|uri| (Field::Pai, uri));
        // A customer that forwards a call presents the number of its own caller.
        let is_forwarded = diverting_uri(request)
            .is_some_and(|uri| owns(&number_in(source, Field::Diversion, uri)));
        let mut numbers = SmallVec::<[PresentedNumber; 2]>::new();
        for (field, uri) in from.map(|uri| (Field::From, uri)).into_iter().chain(asserted) {
            let text = number_in(source, field, uri);
            let is_nobody = text.is_empty() || text.eq_ignore_ascii_case(NOBODY);
            if !is_nobody && numbers.iter().all(|known| known.text != text) {
                let is_own = is_forwarded || owns(&text);
                numbers.push(PresentedNumber { text, is_own });
            }
        }
        if numbers.is_empty() {
            numbers.push(PresentedNumber { text: NOBODY.to_owned(), is_own: is_forwarded });
        }
        numbers
    }
}

fn uri_of(value: &str) -> Option<UriRef<'_>> {
    NameAddr::from_value(value).ok()?.uri().ok()
}

/// The user part of a URI in its international form.
fn number_in(source: &TrunkConfig, field: Field, uri: UriRef<'_>) -> String {
    let mut number = bare_user(uri.user().unwrap_or(""), uri.is_phone()).into_owned();
    translate_number(&source.translate_in, field, &mut number);
    if number.starts_with('+') {
        return number;
    }
    in_context(uri).map_or(number, |global| bare_user(&global, true).into_owned())
}

/// The party that has last diverted a call: the first Diversion (RFC 5806 §5), or the History-Info before
/// that of the current target (RFC 7044 §5).
fn diverting_uri(request: &Message) -> Option<UriRef<'_>> {
    if let Some(latest) = request.values(HeaderName::Diversion).next() {
        return uri_of(latest);
    }
    let entries = request.values(HeaderName::HistoryInfo);
    let (before, _) = entries.fold((None, None), |(_, last), entry| (last, Some(entry)));
    uri_of(before?)
}
