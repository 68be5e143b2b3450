//! The events that a tenant sees.

use sbc_proto::admin::v1 as pb;

use super::Tenant;
use super::calls::Parties;

/// The details that name neither a party nor anything of the operator.
const DETAILS: &[&str] = &[
    "answered-ms",
    "call",
    "caller",
    "contacts",
    "ended-by",
    "outcome",
    "state",
    "status",
    "talked-ms",
    "wait-ms",
];
/// The details that a tenant sees if they name one of its users.
const USER_DETAILS: &[&str] = &["agent", "called-user", "user"];

impl Tenant {
    /// An event as the tenant sees it. It has no id and no count of missed events: both count those of all
    /// tenants.
    pub(crate) fn event(&self, event: pb::NodeEvent) -> Option<pb::NodeEvent> {
        let mut details = event.details.clone();
        details.retain(|key, value| {
            DETAILS.contains(&&**key) || (USER_DETAILS.contains(&&**key) && self.has(value))
        });
        match event.kind.as_str() {
            "missed" | "resync" => {}
            "call.up" | "call.answered" | "call.ended" => details.extend(self.parties(&event)?),
            "call.missed" if self.has(&event.subject) => details.extend(self.parties(&event)?),
            "queue.agent"
            | "queue.callback"
            | "queue.joined"
            | "queue.left"
            | "registration.expired"
            | "registration.gone"
            | "registration.registered"
            | "registration.removed"
                if self.has(&event.subject) => {}
            _ => return None,
        }
        let pb::NodeEvent { at_ms, kind, subject, .. } = event;
        Some(pb::NodeEvent { at_ms, kind, subject, details, ..Default::default() })
    }

    /// The details about the parties of a call; `None` if the call is not the tenant's.
    fn parties(&self, event: &pb::NodeEvent) -> Option<[(String, String); 4]> {
        let detail = |key: &str| event.details.get(key).map(String::as_str);
        let share = self.share(&Parties {
            user: detail("user"),
            called_user: detail("called-user"),
            from: detail("from").unwrap_or_default(),
            dialled: detail("dialled").unwrap_or_default(),
            trunk_a: detail("trunk-a").unwrap_or_default(),
            trunk_b: detail("trunk-b").unwrap_or_default(),
            called_number: "",
            is_transfer: detail("transfer-of").is_some(),
            is_withheld: detail("withheld").is_some(),
            has_left_tenant: false,
        })?;
        let [a, b] = share.trunks();
        let details =
            [("from", &*share.from), ("dialled", &*share.dialled), ("trunk-a", a), ("trunk-b", b)];
        Some(details.map(|(key, value)| (key.to_owned(), value.to_owned())))
    }
}
