//! Says how the two outcomes of a call differ.

use std::collections::BTreeSet;

use super::outcome::{CallOutcome, End, Leg, Redirection};

/// The kinds of differences, the gravest first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) enum Kind {
    Refused,
    Target,
    Number,
    Source,
    Fallback,
    Request,
    Accepted,
    Refusal,
}

impl Kind {
    pub(super) fn as_str(self) -> &'static str {
        match self {
            Kind::Refused => "refused",
            Kind::Target => "target",
            Kind::Number => "number",
            Kind::Source => "source",
            Kind::Fallback => "fallback",
            Kind::Request => "request",
            Kind::Accepted => "accepted",
            Kind::Refusal => "refusal",
        }
    }
}

/// The meaning of a difference for an emergency call.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Harm {
    None,
    /// The emergency service finds the caller by its number, and calls back to it.
    Caller,
    /// The call may reach another party, or nobody.
    Destination,
}

pub(super) struct Difference {
    pub(super) kind: Kind,
    pub(super) harm: Harm,
    /// It follows "calls would", and is the same for all calls with this cause.
    pub(super) text: String,
    /// The part that is true of this call alone; may be empty.
    pub(super) detail: String,
}

impl Difference {
    fn new(kind: Kind, text: String) -> Difference {
        let harm = match kind {
            Kind::Refused | Kind::Target | Kind::Number | Kind::Fallback => Harm::Destination,
            Kind::Source | Kind::Request | Kind::Accepted | Kind::Refusal => Harm::None,
        };
        Difference { kind, harm, text, detail: String::new() }
    }
}

pub(super) fn between(before: &CallOutcome, after: &CallOutcome) -> Vec<Difference> {
    let one = |kind, text| vec![Difference::new(kind, text)];
    let route =
        if after.route.is_empty() { String::new() } else { format!(" (route {})", after.route) };
    let mut found = match (&before.end, &after.end) {
        (End::Refused(old), End::Refused(new)) if old.status == new.status => return Vec::new(),
        (End::Refused(old), End::Refused(new)) => {
            let (old_status, new_status) = (status(old.status), status(new.status));
            return one(
                Kind::Refusal,
                format!("get {new_status} instead of {old_status}: {}", new.why),
            );
        }
        (End::Sent(_) | End::Served(_) | End::Redirected(_), End::Refused(new)) => {
            let doubt = if new.is_doubtful { ", if its look-up finds nothing" } else { "" };
            return one(Kind::Refused, format!("be refused: {}{doubt}", new.why));
        }
        (End::Refused(_), End::Sent(new)) => {
            return one(
                Kind::Accepted,
                format!("leave by {} instead of being refused{route}", first(new)),
            );
        }
        (End::Refused(_), End::Served(Some(queue))) => {
            return one(
                Kind::Accepted,
                format!("wait in queue {queue} instead of being refused{route}"),
            );
        }
        (End::Refused(_), End::Served(None)) => {
            return one(
                Kind::Accepted,
                "be answered by the SBC instead of being refused".to_owned(),
            );
        }
        (End::Refused(_), End::Redirected(new)) => {
            let text = format!("be redirected to {} instead of being refused{route}", new.trunks);
            return one(Kind::Accepted, text);
        }
        (End::Sent(_) | End::Served(_), End::Redirected(new)) => one(
            Kind::Target,
            format!("be redirected to {} instead of being connected{route}", new.trunks),
        ),
        (End::Redirected(_), End::Sent(new)) => {
            one(Kind::Target, format!("leave by {} instead of being redirected{route}", first(new)))
        }
        (End::Redirected(_), End::Served(new)) => {
            one(Kind::Target, format!("{} instead of being redirected", served(new.as_deref())))
        }
        (End::Redirected(old), End::Redirected(new)) => {
            Vec::from_iter(between_redirections(old, new, &route))
        }
        (End::Served(old), End::Served(new)) if old == new => {
            let mut unrouted = after.unrouted_agents.iter();
            let lost = unrouted.find(|agent| !before.unrouted_agents.contains(agent));
            lost.map_or_else(Vec::new, |agent| {
                let waits = served(new.as_deref());
                one(Kind::Target, format!("{waits}, from which no route leads to agent {agent}"))
            })
        }
        (End::Served(old), End::Served(new)) => {
            let (old, new) = (being_served(old.as_deref()), served(new.as_deref()));
            one(Kind::Target, format!("{new} instead of {old}{route}"))
        }
        (End::Served(old), End::Sent(new)) => one(
            Kind::Target,
            format!("leave by {} instead of {}{route}", first(new), being_served(old.as_deref())),
        ),
        (End::Sent(old), End::Served(new)) => one(
            Kind::Target,
            format!("{} instead of leaving by {}", served(new.as_deref()), first(old)),
        ),
        (End::Sent(old), End::Sent(new)) => between_legs(old, new, &route),
    };
    if before.source != after.source {
        let text = format!("come from trunk {} instead of {}", after.source, before.source);
        found.push(Difference::new(Kind::Source, text));
    }
    if before.is_emergency && !after.is_emergency {
        let text = "no longer be exempt from limits".to_owned();
        // It comes first, because it causes other differences, such as a location that is dropped.
        found.insert(
            0,
            Difference { harm: Harm::Destination, ..Difference::new(Kind::Request, text) },
        );
    }
    found
}

fn served(queue: Option<&str>) -> String {
    queue.map_or_else(|| "be a feature code".to_owned(), |queue| format!("wait in queue {queue}"))
}

fn being_served(queue: Option<&str>) -> String {
    queue.map_or_else(
        || "being a feature code".to_owned(),
        |queue| format!("waiting in queue {queue}"),
    )
}

fn status(status: u16) -> String {
    if status == 0 { "no answer".to_owned() } else { status.to_string() }
}

fn first(legs: &[Leg]) -> &str {
    legs.first().map_or("", |leg| &leg.trunk)
}

fn between_redirections(old: &Redirection, new: &Redirection, route: &str) -> Option<Difference> {
    let trunks = &new.trunks;
    if old.trunks != new.trunks {
        let text = format!("be redirected to {trunks} instead of {}{route}", old.trunks);
        return Some(Difference::new(Kind::Target, text));
    }
    if old.uris != new.uris {
        let text = format!("be redirected to {trunks} with other Contacts");
        let detail = format!("{} instead of {}", new.uris.join(", "), old.uris.join(", "));
        return Some(Difference { detail, ..Difference::new(Kind::Number, text) });
    }
    let text = format!("be redirected to {trunks} with changes in Identity");
    (old.signed != new.signed).then(|| Difference::new(Kind::Request, text))
}

fn between_legs(old: &[Leg], new: &[Leg], route: &str) -> Vec<Difference> {
    let (Some((before, old_rest)), Some((after, new_rest))) =
        (old.split_first(), new.split_first())
    else {
        return Vec::new();
    };
    if !before.has_target_of(after) {
        let text = match before.trunk == after.trunk {
            true => {
                format!("go to {} instead of {} on trunk {}", after.peer, before.peer, after.trunk)
            }
            false => format!("leave by {} instead of {}{route}", after.trunk, before.trunk),
        };
        return vec![Difference::new(Kind::Target, text)];
    }
    let mut found = between_invites(before, after, "be sent to");
    let pairs = || old_rest.iter().zip(new_rest);
    if old_rest.len() == new_rest.len() && pairs().all(|(old, new)| old.has_target_of(new)) {
        // A difference at the first target usually repeats at the others, so only a graver one counts.
        let first = found.iter().map(|first| first.harm).max();
        let later = pairs().flat_map(|(old, new)| between_invites(old, new, "fail over to"));
        found.extend(later.filter(|later| first.is_none_or(|first| later.harm > first)));
        return found;
    }
    // Peers are named only where the names of the trunks would not show the difference.
    let trunks = |legs: &[Leg]| legs.iter().map(|leg| leg.trunk.clone()).collect::<BTreeSet<_>>();
    let by_peer = trunks(old) == trunks(new);
    let [old, new] = [old_rest, new_rest].map(|legs| targets(legs, by_peer));
    let text = format!("fail over from {} to {new} instead of {old}{route}", after.trunk);
    found.push(Difference::new(Kind::Fallback, text));
    found
}

fn targets(legs: &[Leg], by_peer: bool) -> String {
    let names = legs.iter().map(|leg| if by_peer { &*leg.peer } else { &*leg.trunk });
    let mut names: Vec<&str> = names.collect();
    names.dedup();
    if names.is_empty() { "nothing".to_owned() } else { names.join(", ") }
}

/// The gravest difference between two INVITEs to the same target, and one that may misdirect the call.
fn between_invites(old: &Leg, new: &Leg, verb: &str) -> Vec<Difference> {
    let trunk = &new.trunk;
    let other = |kind, harm, what: &str, old: &str, new: &str| {
        let text = format!("{verb} {trunk} with another {what}");
        Difference { kind, harm, text, detail: format!("{new} instead of {old}") }
    };
    if old.called != new.called {
        return vec![other(
            Kind::Number,
            Harm::Destination,
            "called number",
            &old.called,
            &new.called,
        )];
    }
    let mut found = Vec::new();
    if old.caller != new.caller {
        found.push(other(Kind::Number, Harm::Caller, "calling number", &old.caller, &new.caller));
    } else if old.media != new.media {
        found.push(other(Kind::Request, Harm::None, "offer", &old.media, &new.media));
    }
    let headers = old.other_headers(new).join(", ");
    let harm = if old.is_misaddressed_in(new) { Harm::Destination } else { Harm::None };
    if harm == Harm::Destination || (found.is_empty() && !headers.is_empty()) {
        let text = format!("{verb} {trunk} with changes in {headers}");
        found.push(Difference { harm, ..Difference::new(Kind::Request, text) });
    }
    found
}
