//! The events of the core as the script's `on_event` gets them.

use crate::Event;
use crate::routing::RegistrationState;
use crate::script::Script;

impl dyn Script {
    /// Passes an event for observers to the script too.
    pub fn observe(&mut self, event: &Event) {
        match event {
            Event::Cdr(cdr) => {
                let seconds =
                    cdr.answered_ms.map_or(0, |at| cdr.ended_ms.saturating_sub(at) / 1_000);
                let facts = [
                    ("call", cdr.call.to_string()),
                    ("from", cdr.from.clone()),
                    ("to", cdr.to.clone()),
                    ("status", cdr.status.to_string()),
                    ("seconds", seconds.to_string()),
                ];
                self.event("ended", &facts);
            }
            Event::Peer { trunk, host, up, .. } => {
                let facts = [("trunk", trunk.to_string()), ("host", host.to_string())];
                self.event(if *up { "trunk_up" } else { "trunk_down" }, &facts);
            }
            Event::Registration(changed) => {
                let facts = [("aor", changed.aor.to_string())];
                self.event(
                    if changed.contacts == 0 { "unregistered" } else { "registered" },
                    &facts,
                );
            }
            Event::TrunkRegistration { trunk, aor, state, .. } => {
                let facts = [("trunk", trunk.to_string()), ("aor", aor.to_string())];
                if *state == RegistrationState::Failed {
                    self.event("registration_failed", &facts);
                }
            }
            Event::Answered(_)
            | Event::Unprotected(_)
            | Event::Connected { .. }
            | Event::Audio(_)
            | Event::Quality { .. }
            | Event::Trace(_)
            | Event::TakenOver(_)
            | Event::Refused(_)
            | Event::Proxied(_)
            | Event::ProxiedMessage(_)
            | Event::UserSettings { .. }
            | Event::Watched(_)
            | Event::Agent { .. }
            | Event::Supervision { .. }
            | Event::Recording(_)
            | Event::Drained => {}
        }
    }
}
