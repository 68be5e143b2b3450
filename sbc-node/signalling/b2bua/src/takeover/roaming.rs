//! The leg of a phone follows it when it registers from another address. `setup/roaming.rs` handles a
//! phone that is being called.

use std::time::Duration;

use crate::call::{Leg, PeerPath};
use crate::env::{Cx, Purpose};
use crate::media::Side;
use crate::message::wire;
use crate::net::{Destination, Flow, NextHop, Target};
use crate::parts::Bridge;
use crate::registrar::{PhoneMove, Reach};
use crate::setup::users;

/// The time after which a phone in another network is asked for its media address. Most apps send a
/// re-INVITE of their own at once, which ours should not cross.
const ASK_AFTER: Duration = Duration::from_secs(2);

impl Bridge<'_> {
    /// Moves the leg of a side if it still leads to the phone's former address, and repeats what the phone
    /// may have missed.
    pub(crate) fn move_phone_leg(&mut self, cx: &mut Cx<'_>, side: Side, moved: &PhoneMove) {
        let Some(leg) = self.leg_mut(side).filter(|leg| is_left_behind(leg, moved)) else { return };
        let is_fronted = leg.hop.target.transport.is_fronted();
        // The Record-Route of a front names the former flow, and its Path the new one, even at the same address.
        if is_fronted && leg.hop.target.transport.may_change_to(moved.contact.transport) {
            leg.dialog.set_routes(moved.contact.path.clone());
        }
        let Some(hop) = new_path(cx, leg, moved) else { return };
        let former = leg.hop.target;
        if !leg.move_to(hop) {
            return;
        }
        leg.recovery.search_at = None;
        leg.dialog.set_target((*moved.contact.uri).into());
        cx.env.stats.legs_rebound += 1;
        // A call that still rings sends the re-INVITE after its answer.
        if leg.moved {
            leg.dialog.refresh_at(cx.now);
        } else if former.addr.ip() != hop.target.addr.ip() {
            leg.moved = true;
            leg.dialog.refresh_at(cx.now + ASK_AFTER);
        }
        // Open transactions name their transport in Via, and behind a front their flow.
        if former.transport == hop.target.transport && !is_fronted {
            let direct = Flow {
                local: moved.contact.local,
                remote: hop.target.addr,
                conn: None,
                ..moved.former_flow
            };
            self.move_transactions(cx, side, hop.flow.unwrap_or(direct));
        }
        self.send_held_bye(cx, side);
    }

    /// Points the open transactions of a side at the phone's new flow: our responses go there, and our
    /// unanswered requests are sent again.
    fn move_transactions(&mut self, cx: &mut Cx<'_>, side: Side, flow: Flow) {
        if let Some(leg) = self.leg_mut(side) {
            leg.dialog.move_ok(cx.now, Destination::Flow(flow));
        }
        if let Some(setup) = self.phase.setup_mut() {
            if side == Side::A && setup.referred.is_none() {
                setup.flow = flow;
                cx.env.txn.move_server(setup.server, flow);
            }
            return;
        }
        for mut exchange in self.exchanges.take_all() {
            let purpose = Purpose::Exchange { call: self.key, number: exchange.number };
            if exchange.to != side {
                if let Some(pending) = &mut exchange.pending {
                    pending.flow = flow;
                    cx.env.txn.move_server(pending.server, flow);
                }
            } else if let Some(mut agent) = self.agent(side, 0)
                && agent.resend(cx, &mut exchange.request, purpose)
            {
                exchange.conn = flow.conn;
            }
            self.exchanges.push(exchange);
        }
    }
}

/// Whether a leg leads to the former address of a phone. Behind another proxy than a front, that address is
/// not the phone's.
fn is_left_behind(leg: &Leg, moved: &PhoneMove) -> bool {
    let Target { addr, transport, .. } = leg.hop.target;
    if transport.is_fronted() {
        // A front writes one Record-Route for each of its sides. The phone's last request may have moved the leg.
        let is_direct = leg.dialog.routes.len() <= 2 && moved.contact.path.len() == 1;
        let Reach::Flow(new) = moved.contact.reach else { return false };
        return is_direct
            && new.transport.is_fronted()
            && new.interface == leg.hop.interface
            && [moved.former_flow.remote, new.remote].contains(&addr);
    }
    let is_direct = leg.dialog.routes.is_empty() && moved.contact.path.is_empty();
    let by_contact = leg.hop.flow.is_none() && *leg.dialog.target == *moved.former_contact;
    is_direct && (addr == moved.former_flow.remote || by_contact)
}

/// The path to a phone's new contact; `None` if the leg has it already, or cannot take it.
fn new_path(cx: &Cx<'_>, leg: &Leg, moved: &PhoneMove) -> Option<PeerPath> {
    let contact = &moved.contact;
    let NextHop::Address(target) = users::next_hop(contact) else { return None };
    let hop = match contact.reach {
        Reach::Flow(flow) => wire::hop_of_flow(&flow),
        Reach::Uri(interface) => {
            let target = users::expected(target, Some(contact));
            PeerPath { interface, target, flow: None, lost: None }
        }
    };
    // The leg's trunk and media belong to its interface.
    let is_usable = hop.interface == leg.hop.interface && cx.listener(&hop).is_some();
    (is_usable && hop != leg.hop).then_some(hop)
}
