//! The identifiers by which messages name a dialog of another call (Replaces, RFC 3891).

use std::sync::Arc;

use super::{Billing, InheritedPosition, QueueEntry, ReplicatedCall, ReplicatedLeg};
use crate::routing::{Trunk, TrunkConfig};
use crate::sip::Params;
use crate::user_id::UserId;

/// A dialog as one of its ends names it in Replaces: Call-ID, its own tag (`to-tag`) and the other
/// end's.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DialogName {
    pub call_id: String,
    pub to_tag: String,
    pub from_tag: String,
    pub early_only: bool,
}

impl DialogName {
    /// Reads a Replaces value: `callid;to-tag=…;from-tag=…[;early-only]`.
    pub fn parse(value: &str) -> Option<DialogName> {
        let (call_id, params) = value.split_at(value.find(';')?);
        let params = Params(params);
        Some(DialogName {
            call_id: call_id.trim().to_owned(),
            to_tag: params.get("to-tag")?.to_owned(),
            from_tag: params.get("from-tag")?.to_owned(),
            early_only: params.has("early-only"),
        })
    }

    /// The value for a Replaces header.
    pub fn value(&self) -> String {
        let early = if self.early_only { ";early-only" } else { "" };
        let DialogName { call_id, to_tag, from_tag, .. } = self;
        format!("{call_id};to-tag={to_tag};from-tag={from_tag}{early}")
    }
}

/// The call that a dialog belongs to: for each leg the name of its trunk, and the dialog as the
/// leg's peer names it. `near` is the leg that was asked for. A leg that has not been answered is
/// `None`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Replaced {
    pub near: Option<(Arc<str>, DialogName)>,
    pub far: Option<(Arc<str>, DialogName)>,
    /// Our name in the dialog that a request has named: the party that its peer talks to.
    pub partner: Option<Arc<str>>,
    /// The registered users that take part in the call.
    pub users: Vec<UserId>,
    /// Set if `near` is the caller's leg of a call that nobody has answered.
    pub ringing: Option<RingingCall>,
    /// The shard of this node that has the call, if it was found there.
    pub shard: Option<u32>,
    /// For a call of another node: [`ReplicatedLeg::supported`] of the leg with the partner.
    pub partner_supports: u32,
    /// For a call of another node whose caller was asked for: the queue or slot in which it waits.
    pub waits_in: Option<Box<(Arc<str>, InheritedPosition)>>,
    /// Set if a queue has given the call to an agent.
    pub offer: Option<Box<QueueEntry>>,
    /// The number that the call goes to, if the dialog that a request has named is that of its caller.
    pub called: Option<Box<CalledNumber>>,
}

/// The number that a call goes to, before and after routing.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CalledNumber {
    /// The URI that its caller has dialled.
    pub dialled: Box<str>,
    /// The number as its target has received it.
    pub sent: Box<str>,
}

impl CalledNumber {
    pub fn new(dialled: &str, billing: &Billing) -> CalledNumber {
        CalledNumber { dialled: dialled.into(), sent: billing.number.clone() }
    }
}

/// The place where a call rings.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RingingCall {
    /// The URI that its caller has dialled.
    pub dialled: Box<str>,
    /// The trunk and the early dialog, if it rings at a server and not at a registered phone.
    pub server: Option<(Arc<str>, DialogName)>,
}

impl Replaced {
    /// Whether the dialog is an early one with a target of the call, so that only the caller's is known.
    pub fn is_pickup(&self) -> bool {
        self.near.is_none()
    }

    /// Finds a dialog in the record of an answered call.
    pub fn in_record(record: &ReplicatedCall, name: &DialogName) -> Option<Replaced> {
        let is = |leg: &ReplicatedLeg| {
            let tags = (&*leg.dialog.local_tag, &*leg.dialog.remote_tag);
            let to = &*name.to_tag;
            let from = &*name.from_tag;
            *leg.dialog.call_id == *name.call_id && (tags == (to, from) || tags == (from, to))
        };
        let of = |leg: &ReplicatedLeg| {
            let dialog = DialogName {
                call_id: leg.dialog.call_id.to_string(),
                to_tag: leg.dialog.remote_tag.to_string(),
                from_tag: leg.dialog.local_tag.to_string(),
                early_only: name.early_only,
            };
            Some((Arc::from(&*leg.trunk), dialog))
        };
        let (near, far) = match (is(&record.a), is(&record.b)) {
            (true, _) => (&record.a, &record.b),
            (false, true) => (&record.b, &record.a),
            (false, false) => return None,
        };
        // Records of earlier releases name users only for billing.
        let billed = [&record.billing.user, &record.billing.called_user];
        let billed = billed.into_iter().flatten().map(|aor| UserId::new(&**aor));
        let users = near.user.iter().chain(&far.user).cloned().chain(billed).collect();
        let waits = is(&record.a) && *record.b.trunk == *TrunkConfig::WAITING_ROOM;
        let waits_in = if waits && let Some(entry) = &record.billing.queue {
            let since_ms = entry.since_ms(record.answered_ms);
            let position = InheritedPosition { call: record.id, since_ms };
            Some(Box::new((entry.queue.clone(), position)))
        } else {
            None
        };
        record.early.is_none().then(|| Replaced {
            near: of(near),
            far: of(far),
            partner: Some(Arc::from(&*near.dialog.local)),
            users,
            ringing: None,
            shard: None,
            partner_supports: far.supported,
            waits_in,
            offer: record.billing.offer(),
            called: is(&record.a)
                .then(|| Box::new(CalledNumber::new(&record.dialled, &record.billing))),
        })
    }
}

impl Replaced {
    /// Whether a queue or a slot is a side of the call.
    pub fn is_waiting(&self) -> bool {
        self.near.iter().chain(&self.far).any(|(trunk, _)| **trunk == *TrunkConfig::WAITING_ROOM)
    }

    /// The caller's dialog, if the call still rings. A phone lets only an early dialog that it has begun
    /// itself be replaced (RFC 3891 §3), so a transfer cancels such a call and makes a new one.
    pub fn ringing_caller(&self) -> Option<Box<DialogName>> {
        self.ringing.as_ref()?;
        self.near.as_ref().map(|(_, caller)| Box::new(caller.clone()))
    }

    /// The dialog as the INVITE's target trunk knows it. If both legs are on that trunk, the leg
    /// named in Replaces is used, because its identifiers were translated when they were given out.
    pub fn on(&self, trunk: &Trunk) -> Option<&DialogName> {
        let mut sides = [&self.near, &self.far].into_iter().flatten();
        sides.find(|(name, _)| *name == trunk.config.name).map(|(_, dialog)| dialog)
    }
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]

    use super::*;

    #[test]
    fn rfc3891_6_1_values() {
        let value = "98732@sip.example.com;from-tag=r33th4x0r;to-tag=ff87ff";
        let name = DialogName::parse(value).unwrap();
        assert_eq!(name.to_tag, "ff87ff");
        assert_eq!(name.value(), "98732@sip.example.com;to-tag=ff87ff;from-tag=r33th4x0r");
        assert_eq!(DialogName::parse("98732@sip.example.com;from-tag=x"), None);
        let early = DialogName::parse("a;to-tag=b;from-tag=c;early-only").unwrap();
        assert!(early.value().ends_with(";early-only"));
    }
}
