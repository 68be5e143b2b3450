//! The holders that one node has on one line, and the row that follows from them.

use std::time::Instant;

use sbc_line_types::{Appearance, AppearanceState, Holder, LineUse, PhoneId};

/// One holder's need for an appearance.
#[derive(Debug)]
pub(crate) struct Claim {
    pub(crate) holder: Holder,
    pub(crate) need: Need,
    /// A holder that has lost its appearance gets no other: its phone would not know that one.
    has_had_appearance: bool,
    /// The row lacks its last report. Only then may it replace what another node has written, so two nodes
    /// that both have a call do not take turns for ever.
    is_new: bool,
}

#[derive(Debug)]
pub(crate) enum Need {
    Call(u64, LineUse),
    /// `claimed` is `None` if another node has granted the seizure.
    Seizure {
        claimed: Option<(u8, PhoneId)>,
        until: Instant,
    },
}

impl Claim {
    pub(crate) fn is_of_call(&self, id: u64) -> bool {
        matches!(self.need, Need::Call(call, _) if call == id)
    }

    /// The place of the appearance that passes to this holder.
    fn inherited(&self, row: &[Appearance]) -> Option<usize> {
        let seized = |phone: PhoneId, index: Option<u8>| {
            let is_own = |it: &Appearance| it.state == AppearanceState::Seized(phone);
            row.iter().position(|it| is_own(it) && index.is_none_or(|index| index == it.index))
        };
        match &self.need {
            Need::Call(_, LineUse { succeeds, phone, wanted, .. }) => {
                let of_predecessor = row.iter().position(|it| succeeds.contains(&it.holder));
                of_predecessor
                    .or_else(|| seized((*phone)?, *wanted))
                    .or_else(|| seized((*phone)?, None))
            }
            // A phone that has restarted seizes its appearance again.
            Need::Seizure { claimed, .. } => {
                claimed.and_then(|(index, phone)| seized(phone, Some(index)))
            }
        }
    }

    fn idle_index(&self, row: &[Appearance]) -> Option<u8> {
        let is_idle = |index: &u8| row.iter().all(|it| it.index != *index);
        match &self.need {
            Need::Call(_, LineUse { appearance_count, wanted, .. }) => wanted
                .filter(|it| it <= appearance_count)
                .into_iter()
                .chain(1..=*appearance_count)
                .find(is_idle),
            Need::Seizure { claimed, .. } => claimed.map(|(index, _)| index).filter(is_idle),
        }
    }

    /// `before` is the state that the holder has in the row.
    fn appearance(&self, node: u64, index: u8, before: Option<AppearanceState>) -> Appearance {
        let (call, state, party) = match &self.need {
            Need::Call(call, used) => {
                (Some(*call), used.state.or(before.filter(|it| it.is_held())), used.party.clone())
            }
            Need::Seizure { claimed, .. } => {
                (None, claimed.map(|(_, phone)| AppearanceState::Seized(phone)).or(before), None)
            }
        };
        let state = state.unwrap_or(AppearanceState::Active);
        Appearance { index, state, holder: self.holder, node, call, party }
    }
}

/// All that one node wants of one line.
#[derive(Debug, Default)]
pub(crate) struct Claims {
    /// The oldest first.
    all: Vec<Claim>,
    /// Holders that have ended, whichever node has written them.
    released: Vec<Holder>,
    /// Appearances that no node answers for. One that has changed since is in use again.
    abandoned: Vec<Appearance>,
}

impl Claims {
    pub(crate) fn is_empty(&self) -> bool {
        self.all.is_empty() && self.released.is_empty() && self.abandoned.is_empty()
    }

    pub(crate) fn get(&self, holder: Holder) -> Option<&Claim> {
        self.all.iter().find(|claim| claim.holder == holder)
    }

    pub(crate) fn report(&mut self, holder: Holder, need: Need) {
        self.released.retain(|it| *it != holder);
        match self.all.iter_mut().find(|claim| claim.holder == holder) {
            Some(claim) => {
                claim.need = need;
                claim.is_new = true;
            }
            None => self.all.push(Claim { holder, need, has_had_appearance: false, is_new: true }),
        }
    }

    /// Leaves the holder's appearance to the node or the call in which it may go on.
    pub(crate) fn forget(&mut self, holder: Holder) {
        self.all.retain(|claim| claim.holder != holder);
    }

    pub(crate) fn release(&mut self, holder: Holder) {
        self.forget(holder);
        if !self.released.contains(&holder) {
            self.released.push(holder);
        }
    }

    pub(crate) fn abandon(&mut self, appearance: &Appearance) {
        if !self.abandoned.contains(appearance) {
            self.abandoned.push(appearance.clone());
        }
    }

    /// Takes note of the committed row. Call it only while no write of this node is open.
    pub(crate) fn compare(&mut self, now: Instant, row: &[Appearance]) {
        let has = |holder: Holder| row.iter().any(|it| it.holder == holder);
        self.released.retain(|holder| has(*holder));
        self.abandoned.retain(|appearance| row.contains(appearance));
        self.all.retain_mut(|claim| {
            claim.has_had_appearance |= has(claim.holder);
            let Need::Seizure { claimed, until } = claim.need else { return true };
            let is_lost = !has(claim.holder) && (claim.has_had_appearance || claimed.is_none());
            !is_lost && until > now
        });
    }

    /// The row has all that was reported.
    pub(crate) fn are_written(&mut self) {
        self.all.iter_mut().for_each(|claim| claim.is_new = false);
    }

    /// The row that this node wants in place of `row`, in the order of the indexes.
    pub(crate) fn wanted_row(&self, node: u64, row: &[Appearance]) -> Vec<Appearance> {
        let mut row = row.to_vec();
        // An appearance passes to a successor before its former holder frees it.
        for claim in self.all.iter().filter(|claim| !claim.has_had_appearance) {
            if let Some(former) = claim.inherited(&row).and_then(|at| row.get_mut(at)) {
                *former = claim.appearance(node, former.index, None);
            }
        }
        row.retain(|it| !self.released.contains(&it.holder));
        row.retain(|it| !self.abandoned.contains(it) || self.get(it.holder).is_some());
        for claim in &self.all {
            match row.iter_mut().find(|it| it.holder == claim.holder) {
                Some(own) if claim.is_new || own.node == node => {
                    *own = claim.appearance(node, own.index, Some(own.state));
                }
                Some(_) => {}
                None if claim.has_had_appearance => {}
                None => {
                    let index = claim.idle_index(&row);
                    row.extend(index.map(|index| claim.appearance(node, index, None)));
                }
            }
        }
        row.sort_by_key(|it| it.index);
        row
    }
}
