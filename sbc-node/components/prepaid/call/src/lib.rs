//! Prepaid calls as a service of a call: the part that runs in the shard.
//!
//! The service asks for credit before an INVITE leaves (`credit.rs`), and reports each call that may have credit
//! (`reports.rs`). It keeps no balance and no timer. `sbc-prepaid` keeps the sessions with the charging server,
//! renews the credit, and commands the end of a call whose credit is used up.
//!
//! ```text
//! an INVITE is due ── ServiceQuery::Credit ──────▶ sbc-prepaid ── Reply::Credited ─▶ the INVITE leaves, or the call fails
//! a call changes ──── WatchReport::Charged ──▶ sbc-prepaid ── NoCredit ────────▶ the call ends
//! ```
//!
//! Credit follows a leg through transfers and to other nodes, and only `sbc-prepaid` knows which legs have some.
//! So every call that a transfer has made, and every adopted call, is reported too.

mod credit;
mod reports;

use hashbrown::HashMap;
use sbc_b2bua::service::{
    AdoptedRecord, CallKey, CallService, Command, FindCall, OutgoingInvite, Progress, ServedCall,
    ServiceContext, ShardCommand,
};
use sbc_contract::consult::{Reply, ServiceQuery};
use sbc_contract::{ChargedCall, ComponentCommand, Config, EndCause, EndedBy, WatchReport};

use crate::credit::Credit;

/// The Reason header with which a call ends when its credit is used up.
const NO_CREDIT: &str = "SIP;cause=402;text=\"No credit\"";

/// The calls of a shard that may have credit.
#[derive(Debug, Default)]
pub struct Prepaid {
    calls: HashMap<CallKey, PrepaidCall>,
}

#[derive(Debug, Default)]
struct PrepaidCall {
    credit: Credit,
    /// `None` before the first report.
    reported: Option<ChargedCall>,
}

impl CallService for Prepaid {
    /// An adopted call may have credit even if no trunk of this node is prepaid.
    fn follows_calls(&self, _: &Config) -> bool {
        true
    }

    fn is_idle(&self) -> bool {
        self.calls.is_empty()
    }

    fn take_command(
        &mut self,
        _: &mut dyn ServiceContext,
        find: FindCall<'_, '_>,
        command: &ComponentCommand,
    ) -> Option<Vec<ShardCommand>> {
        let ComponentCommand::NoCredit(id) = command else { return None };
        let by = EndedBy::Sbc(EndCause::NoCredit);
        let hang_up = Command::HangUp { by, reason: Some(NO_CREDIT) };
        Some(vec![ShardCommand::Call(find(*id)?.key(), vec![hang_up])])
    }

    fn before_invite(
        &mut self,
        cx: &dyn ServiceContext,
        invite: OutgoingInvite<'_>,
    ) -> Option<ServiceQuery> {
        // A call whose payer has dropped out by a redirection still has credit to give back.
        let is_concerned = credit::has_payer(invite) || self.calls.contains_key(&invite.call);
        if !is_concerned || credit::is_free(invite) {
            return None;
        }
        self.calls.entry(invite.call).or_default().credit.next_query(cx, invite)
    }

    fn invite_reply(&self, call: CallKey, reply: &Reply) -> Result<(), (u16, EndCause)> {
        let status = match reply {
            Reply::Credited(Ok(())) => return Ok(()),
            Reply::Credited(Err(status)) => *status,
            _ => 503,
        };
        // The caller must not learn about the account of a party that forwards its call.
        let is_told = self.calls.get(&call).is_some_and(|it| it.credit.is_caller_told);
        Err((if is_told { status } else { 480 }, EndCause::NoCredit))
    }

    fn adopted(&mut self, _: &dyn ServiceContext, call: CallKey, _: AdoptedRecord<'_>) {
        self.calls.entry(call).or_default();
    }

    fn after_event(&mut self, cx: &mut dyn ServiceContext, call: ServedCall<'_>) -> Vec<Command> {
        let is_ending = call.progress() == Progress::Ending;
        // The credit for a leg follows it through a transfer.
        if call.billing().transfer_of.is_some() && !is_ending {
            self.calls.entry(call.key()).or_default();
        }
        let Some(known) = self.calls.get_mut(&call.key()) else { return Vec::new() };
        let state = reports::state_of(cx, call, known.reported.as_ref());
        if known.reported.as_ref() == Some(&state) {
            return Vec::new();
        }
        if is_ending {
            // This is the last report, although the call has further events until its BYEs are answered.
            self.calls.remove(&call.key());
        } else {
            known.reported = Some(state.clone());
        }
        cx.report(WatchReport::Charged(call.id(), state, cx.clock()));
        Vec::new()
    }

    fn after_outage(&mut self, cx: &mut dyn ServiceContext, call: ServedCall<'_>) {
        self.after_event(cx, call);
    }
}
