//! The orders of the components beside the core.

use sbc_bot_types::BotReport;

use super::CallTable;
use crate::call::{DialogRef, FORK_OVER};
use crate::contract::{CdrBot, ComponentOrder, EndCause, EndedBy};
use crate::env::Cx;
use crate::served::agents::take_sign;
use crate::view::CallViews;

const NO_CREDIT: &str = "SIP;cause=402;text=\"No credit\"";

impl CallTable {
    pub fn component_order(&mut self, cx: &mut Cx<'_>, order: ComponentOrder) {
        match order {
            ComponentOrder::Queue(id, order) => self.queue_order(cx, id, &order),
            ComponentOrder::Sign(sign) => take_sign(cx, &sign),
            ComponentOrder::Line(line, appearances) => {
                if let Some(presence) = &mut cx.users.presence {
                    presence.line_changed(cx.now, &line, appearances);
                }
            }
            ComponentOrder::NoCredit(id) => {
                let Some(key) = self.key_of(id) else { return };
                let by = EndedBy::Sbc(EndCause::NoCredit);
                self.with(cx, key, |call, cx| call.end(cx, by, None, Some(NO_CREDIT)));
            }
            ComponentOrder::WatchDialog(tag) => cx.env.watch_dialog(tag),
            ComponentOrder::Bot(tag, report) => {
                if let Some(dialog) = cx.env.dialogs.find(&tag) {
                    self.bot_report(dialog, report);
                }
            }
        }
    }

    fn bot_report(&mut self, dialog: DialogRef, report: BotReport) {
        let DialogRef { call: key, side, fork } = dialog;
        let call = self.slots.get_mut(key.index as usize).filter(|call| call.key() == key);
        if let Some(call) = call.filter(|call| fork != FORK_OVER && call.phase.up().is_some()) {
            call.facts.bot_reported(CdrBot { side, report });
        }
    }
}
