//! The call of a ring group in a record: its next node goes on with the members that are left, and then
//! with the fallback.

use std::time::Duration;

use crate::call::{Contact, Initiation, Member, Redirection, Setup};
use crate::contract::GroupProgress;
use crate::env::Cx;

impl Setup {
    /// `None` unless members of a ring group are the targets.
    pub(crate) fn group_progress(&self, cx: &Cx<'_>) -> Option<GroupProgress> {
        let redirections = &self.search.redirections;
        let ring = redirections.member_ring?;
        let left = |initiation| {
            redirections.left.iter().rev().filter_map(move |next| match next {
                Redirection::Contact(next) => {
                    (next.initiation == initiation).then(|| next.uri.to_string())
                }
                Redirection::Plan(_) => None,
            })
        };
        let rings_until = self.attempts().filter_map(|attempt| attempt.ring_until).max();
        Some(GroupProgress {
            ring_ms: u64::try_from(ring.as_millis()).ok()?,
            rings_until_ms: rings_until.map(|until| cx.env.clock.unix_ms(until)),
            members: left(Initiation::Member).collect(),
            fallback: left(Initiation::GroupFallback).next(),
        })
    }

    /// Makes the restored attempts those of members. The group is the call's forwarder already.
    pub(crate) fn resume_group(&mut self, cx: &Cx<'_>, progress: &GroupProgress) {
        let search = &mut self.search;
        let forwarder = search.redirections.forwarder.as_ref();
        let Some(group) = forwarder.and_then(|owner| owner.user.clone()) else { return };
        let ring = Duration::from_millis(progress.ring_ms);
        // Each contact adds the group to the diversions itself.
        let diverted = std::mem::take(&mut search.redirections.diverted);
        let member = Some(Member { ring, is_together: false });
        let members = progress.members.iter().filter_map(|uri| {
            let contact =
                search.contact_of(cx, Initiation::Member, &group, uri.clone(), "unconditional")?;
            Some(Contact { member, ..contact })
        });
        let fallback = progress.fallback.clone().and_then(|uri| {
            search.contact_of(cx, Initiation::GroupFallback, &group, uri, "no-answer")
        });
        let contacts = members.chain(fallback).map(|it| Redirection::Contact(Box::new(it)));
        let left: Vec<Redirection> = contacts.rev().collect();
        // Voicemail behind the phones would answer for a member that is away.
        search.plan.targets.truncate(1);
        search.plan.fallback = None;
        let redirections = &mut search.redirections;
        redirections.members = redirections.members.max(left.len());
        redirections.left = left;
        redirections.diverted = diverted;
        redirections.member_ring = Some(ring);
        // The next contact takes the place of these members in the group's limits.
        redirections.counted = (true, false);

        let left_ms = progress.rings_until_ms.map(|until_ms| until_ms.saturating_sub(cx.unix_ms()));
        let until = cx.now + left_ms.map_or(ring, Duration::from_millis).min(ring);
        for attempt in self.trying_mut().into_iter().flat_map(|trying| &mut trying.attempts) {
            attempt.ring_until = Some(until);
        }
    }
}
