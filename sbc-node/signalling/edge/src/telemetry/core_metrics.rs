//! Metrics of the shards' cores: calls, transactions, users and the registration cache.

use sbc_base::metrics::{Sample, samples};
use sbc_core::b2bua::CacheStats;
use sbc_core::shard::Core;

/// The counters of one shard's core.
pub struct CoreStats {
    calls: sbc_core::b2bua::Stats,
    transactions: sbc_core::transaction::Stats,
    users: sbc_core::registrar::Stats,
    upstream: CacheStats,
    presence: sbc_core::presence::Stats,
}

impl CoreStats {
    pub fn of(core: &mut Core) -> CoreStats {
        CoreStats {
            calls: core.stats(),
            transactions: core.transaction_stats(),
            users: core.registrar().map(|r| r.bindings().stats()).unwrap_or_default(),
            upstream: core.cache_stats(),
            presence: core.presence_stats(),
        }
    }

    pub fn samples(&self, shard: usize, out: &mut Vec<Sample>) {
        self.calls(shard, out);
        self.transactions(shard, out);
        self.users(shard, out);
        self.upstream(shard, out);
        self.presence(shard, out);
        super::proxy_metrics::of_shard(&self.calls.proxy, shard, out);
        super::recording_metrics::of_shard(&self.calls.recording, shard, out);
    }

    fn calls(&self, shard: usize, out: &mut Vec<Sample>) {
        let calls = &self.calls;
        for (defect, count) in sbc_core::sip::Defect::ALL.iter().zip(calls.malformed) {
            samples! { out;
                /// Messages that could not be read, answered or dropped, by what is wrong:
                /// `start-line`, `version`, `framing` (head lines, control characters, no end),
                /// `too-large`, `missing-header`, `repeated-header`, `header-value`,
                /// `content-length`, `cseq-method`, `request-uri`.
                counter "sbc_malformed_messages" {shard, kind: defect.as_str()} = count;
            }
        }
        for (fault, count) in sbc_core::fleet::SealFault::ALL.iter().zip(calls.seal_faults) {
            samples! { out;
                /// Datagrams between the front of a fleet and a cell that were dropped for their seal:
                /// `missing`, `key`, `time`, `replayed`, `claim`.
                counter "sbc_fleet_dropped_datagrams" {shard, reason: fault.as_str()} = count;
            }
        }
        samples! { out;
            /// Calls in any phase.
            gauge "sbc_calls" {shard} = calls.calls;
            /// Calls answered and not ended.
            gauge "sbc_calls_up" {shard} = calls.calls_up;
            /// INVITEs that became a call.
            counter "sbc_call_attempts" {shard} = calls.attempts;
            /// Calls answered.
            counter "sbc_calls_answered" {shard} = calls.answered;
            /// INVITEs refused before a call existed.
            counter "sbc_calls_refused" {shard} = calls.refused;
            /// INVITEs answered with their targets in a 302. They are neither attempts nor refused.
            counter "sbc_calls_redirected" {shard} = calls.redirected;
            /// Calls that ended after an answer.
            counter "sbc_calls_completed" {shard} = calls.completed;
            /// Calls never answered.
            counter "sbc_calls_failed" {shard} = calls.failed;
            /// Targets given up for the next one.
            counter "sbc_call_failovers" {shard} = calls.failovers;
            /// Answers relayed before the cluster held their call.
            counter "sbc_calls_unprotected" {shard} = calls.unreplicated;
            /// REGISTERs that got 200 before the cluster held their contacts.
            counter "sbc_registrations_unprotected" {shard} = calls.registers_unreplicated;
            /// Ringing calls too large to be replicated (`early-dialogs`).
            counter "sbc_calls_early_too_large" {shard} = calls.early_too_large;
            /// Calls ended because neither side sent media.
            counter "sbc_call_media_timeouts" {shard} = calls.media_timeouts;
            /// Offers that got no codecs of `transcode`, because no more calls could be transcoded.
            counter "sbc_call_transcoding_limited" {shard} = calls.transcoding_limited;
            /// DTMF digits that were not sent to a side: too many waited, or it could not be
            /// reached.
            counter "sbc_call_keys_dropped" {shard} = calls.digits_dropped;
            /// Calls ended by session timer.
            counter "sbc_call_session_timeouts" {shard} = calls.session_timeouts;
            /// Calls whose 2xx was never ACKed.
            counter "sbc_call_missing_acks" {shard} = calls.no_ack;
            /// 2xx that came when their call was already gone.
            counter "sbc_call_stray_answers" {shard} = calls.stray_answers;
            /// Calls taken over.
            counter "sbc_calls_adopted" {shard} = calls.adopted;
            /// Calls and subscriptions that ended at a takeover: their interface or address is not here.
            counter "sbc_calls_adopt_failed" {shard} = calls.adopt_failed;
            /// Legs of calls taken over that accepted this node's addresses by re-INVITE: two per
            /// call.
            counter "sbc_legs_moved" {shard} = calls.legs_moved;
            /// Legs that lost their connection and go on over another one of the same peer.
            counter "sbc_legs_rebound" {shard} = calls.legs_rebound;
            /// Refused re-INVITEs that should move a leg after a takeover. They are repeated while
            /// the call lives.
            counter "sbc_leg_move_refusals" {shard} = calls.move_refusals;
            /// Subscriptions outside calls.
            gauge "sbc_subscriptions" {shard} = calls.subscriptions;
            /// Subscriptions refused with 503, because the thread or the phone's user has too many.
            counter "sbc_subscriptions_refused" {shard} = calls.subscriptions_refused;
            /// Subscriptions that nobody renewed.
            counter "sbc_subscriptions_expired" {shard} = calls.subscriptions_expired;
            /// Subscriptions of other nodes, or from before a restart, that were carried on.
            counter "sbc_subscriptions_adopted" {shard} = calls.subscriptions_adopted;
            /// Requests outside dialogs routed on.
            counter "sbc_relayed_requests" {shard} = calls.relayed;
            /// Requests answered 481.
            counter "sbc_unknown_dialogs" {shard} = calls.unknown_dialogs;
            /// Requests answered 500 because nothing else had answered them: always a bug.
            counter "sbc_unanswered_requests" {shard} = calls.unanswered;
            /// Calls ended by an error in the SBC itself; the log names its place. Please report
            /// it.
            counter "sbc_bugs" {shard} = calls.bugs;
            /// Challenges within dialogs from an address outside the trunk: they got no
            /// credentials.
            counter "sbc_credentials_withheld" {shard} = calls.credentials_withheld;
            /// Requests of phones refused because the database or the RADIUS servers did not
            /// answer.
            counter "sbc_registrar_unasked" {shard} = calls.unasked;
            /// STUN responses that match no keepalive, or come from another address than it went
            /// to.
            counter "sbc_stun_stray_responses" {shard} = calls.stray_stun;
            /// Messages dropped unanswered.
            counter "sbc_dropped_messages" {shard} = calls.dropped;
        }
    }

    fn transactions(&self, shard: usize, out: &mut Vec<Sample>) {
        let transactions = &self.transactions;
        samples! { out;
            /// Client transactions.
            gauge "sbc_transactions_client" {shard} = transactions.clients;
            /// Server transactions.
            gauge "sbc_transactions_server" {shard} = transactions.servers;
            /// Requests refused because the table of transactions was full.
            counter "sbc_transactions_refused" {shard} = transactions.refused_full;
            /// Requests received again.
            counter "sbc_retransmissions_in" {shard} = transactions.request_retransmissions;
            /// Requests sent again.
            counter "sbc_retransmissions_out" {shard} = transactions.sent_retransmissions;
            /// Responses that match no transaction.
            counter "sbc_stray_responses" {shard} = transactions.stray_responses;
            /// Messages without a usable Via.
            counter "sbc_unusable_messages" {shard} = transactions.unusable;
        }
    }

    fn users(&self, shard: usize, out: &mut Vec<Sample>) {
        let users = &self.users;
        samples! { out;
            /// Users with a contact.
            gauge "sbc_registered_users" {shard} = users.aors;
            /// Contacts of all users.
            gauge "sbc_registered_contacts" {shard} = users.bindings;
            /// Contacts that ran out.
            counter "sbc_registrations_expired" {shard} = users.expired;
            /// Contacts removed because their connection was lost or keepalives were not answered.
            counter "sbc_registrations_gone" {shard} = users.gone;
            /// Refreshes that needed no replicated write.
            counter "sbc_registrations_coalesced" {shard} = users.coalesced;
            /// Replicated writes of users.
            counter "sbc_registrations_stored" {shard} = users.stores;
            /// Keepalives sent to phones.
            counter "sbc_registrar_pings" {shard} = users.pings;
            /// Keepalives that phones answered.
            counter "sbc_registrar_ping_answers" {shard} = users.ping_answers;
            /// Keepalives not answered in time, or impossible to send.
            counter "sbc_registrar_ping_misses" {shard} = users.ping_misses;
            /// Longer gaps between keepalives that were tried.
            counter "sbc_registrar_ping_trials" {shard} = users.ping_trials;
            /// Longer gaps between keepalives that lost the phone's NAT binding.
            counter "sbc_registrar_ping_trials_missed" {shard} = users.ping_trials_missed;
        }
    }

    fn presence(&self, shard: usize, out: &mut Vec<Sample>) {
        let presence = &self.presence;
        samples! { out;
            /// Subscriptions to users that this node serves (`[presence]`).
            gauge "sbc_presence_subscriptions" {shard} = presence.subscriptions;
            /// Subscriptions to users refused with 503: too many, or too many per second.
            counter "sbc_presence_subscriptions_refused" {shard} = presence.subscriptions_refused;
            /// Subscriptions to users that no phone renewed.
            counter "sbc_presence_subscriptions_expired" {shard} = presence.subscriptions_expired;
            /// Subscriptions to users whose phone refused a NOTIFY or could not be reached.
            counter "sbc_presence_subscriptions_lost" {shard} = presence.subscriptions_lost;
            /// Subscriptions to users taken over from other nodes.
            counter "sbc_presence_subscriptions_adopted" {shard} = presence.subscriptions_adopted;
            /// NOTIFYs about users.
            counter "sbc_presence_notifies" {shard} = presence.notifies;
            /// Changes by DND and forwarding keys that were unreadable or refused.
            counter "sbc_presence_keys_refused" {shard} = presence.keys_refused;
            /// Presence documents of devices.
            gauge "sbc_presence_publications" {shard} = presence.publications;
            /// PUBLISHes refused: unreadable, too large, too many or outdated.
            counter "sbc_presence_publications_refused" {shard} = presence.publications_refused;
            /// Messages that wait for users who are offline.
            gauge "sbc_kept_messages" {shard} = presence.messages;
            /// Messages stored for users who were offline.
            counter "sbc_messages_kept" {shard} = presence.messages_kept;
            /// Stored messages that a phone has taken.
            counter "sbc_messages_delivered" {shard} = presence.messages_delivered;
            /// Messages refused because too many wait for the user.
            counter "sbc_messages_refused" {shard} = presence.messages_refused;
            /// Stored messages dropped: the user did not come back in time, or the phone refused
            /// them.
            counter "sbc_messages_dropped" {shard} = presence.messages_dropped;
        }
    }

    fn upstream(&self, shard: usize, out: &mut Vec<Sample>) {
        let upstream = &self.upstream;
        samples! { out;
            /// REGISTERs passed on to a core registrar.
            counter "sbc_upstream_registers" {shard} = upstream.forwarded;
            /// Refreshes answered without the core registrar.
            counter "sbc_upstream_absorbed" {shard} = upstream.absorbed;
            /// REGISTERs that no core registrar answered.
            counter "sbc_upstream_unanswered" {shard} = upstream.unanswered;
            /// Refreshes granted while the core registrar was away.
            counter "sbc_upstream_bridged" {shard} = upstream.bridged;
            /// Contacts that ended here and were removed from the core registrar.
            counter "sbc_upstream_withdrawn" {shard} = upstream.withdrawn;
            /// Removals of contacts that the core registrar refused.
            counter "sbc_upstream_withdraw_refused" {shard} = upstream.withdraw_refused;
        }
    }
}
