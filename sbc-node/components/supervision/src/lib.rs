//! A third party in a call: a supervisor listens to an agent or a bot, coaches the agent, or joins the conversation.
//!
//! ```text
//!  caller ◀─▶ the watched call ◀─▶ agent          the waiting room ◀─▶ the third party's call ◀─▶ supervisor
//!                   │  ▲                                                      │  ▲
//!                   ▼  └───────────── voices in the relay (`Mixing`) ─────────┘  │
//!                   └────────────────────────────────────────────────────────────┘
//! ```
//!
//! The watched call keeps its two legs, its SDP and its CDR. The third party gets an ordinary call whose caller is
//! the waiting room, so codecs, encryption, NAT, limits, billing and takeover need nothing new. That call is made on
//! the shard and in the address group of the watched call, and its record holds the only replicated state.
//!
//! The relay does the mixing, so no further dialog has to follow holds, transfers and takeovers.
//!
//! | crate | |
//! |---|---|
//! | `sbc-supervision-call` | the service in the shard: rights, modes, and the link between the two calls |
//! | `sbc-supervision-types` | modes, requests and the policy |
//! | this one | the entries in the audit log |

use std::sync::Arc;

use sbc_contract::{Event, SupervisionEntry, SupervisionStep};
use sbc_runtime::Assembly;
use sbc_runtime::audit::{Actor, AuditLog, Change, ChangeOutcome, Via};

/// Audits the steps that no request to a management API has caused. Those requests have their own entries.
///
/// # Errors
/// If the audit log is not assembled yet.
pub fn assemble(node: &mut Assembly) -> anyhow::Result<()> {
    let audit: Arc<AuditLog> = node.get()?;
    node.on_event(move |event| {
        let Event::Supervision { call, entry } = event else { return };
        let SupervisionEntry { step, party, by, reason, .. } = &**entry;
        let actor = Actor { via: Via::Call, account: Some(by.to_string()), source: String::new() };
        let subject = match call {
            Some(call) => format!("id={call} party={party}"),
            None => format!("party={party}"),
        };
        let outcome = match step {
            SupervisionStep::Refused => {
                ChangeOutcome::Refused(reason.as_deref().unwrap_or_default().to_owned())
            }
            SupervisionStep::Invited | SupervisionStep::Connected(_) | SupervisionStep::Left => {
                ChangeOutcome::Done
            }
        };
        let action = format!("third party: {}", step.as_str());
        audit.write(&Change { actor, action, subject }, &outcome);
    });
    Ok(())
}
