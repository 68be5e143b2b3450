//! Metrics of the shards' cores: calls, transactions, users and the registration cache.

use sbc_base::metrics::{Sample, samples};
use sbc_contract::{CacheStats, DynCore};

/// The counters of one shard's core.
pub struct CoreStats {
    calls: sbc_contract::Stats,
    transactions: sbc_contract::transaction::Stats,
    users: sbc_contract::registrar::Stats,
    upstream: CacheStats,
    presence: sbc_contract::presence::Stats,
}

impl CoreStats {
    pub fn of(core: &mut DynCore) -> CoreStats {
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
        for (defect, count) in sbc_contract::sip::Defect::ALL.iter().zip(calls.malformed) {
            samples! { out;
                /// Malformed messages, rejected or dropped, by defect: `start-line`, `version`,
                /// `framing` (head lines, control characters, no end), `too-large`,
                /// `missing-header`, `repeated-header`, `header-value`, `content-length`,
                /// `cseq-method`, `request-uri`.
                counter "sbc_malformed_messages" {shard, kind: defect.as_str()} = count;
            }
        }
        for (fault, count) in sbc_contract::fleet::SealFault::ALL.iter().zip(calls.seal_faults) {
            samples! { out;
                /// Datagrams between edge proxy and site cluster that failed authentication:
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
            /// INVITEs rejected before a call existed.
            counter "sbc_calls_refused" {shard} = calls.refused;
            /// INVITEs redirected with 302. They count neither as attempts nor as rejections.
            counter "sbc_calls_redirected" {shard} = calls.redirected;
            /// Calls that ended after an answer.
            counter "sbc_calls_completed" {shard} = calls.completed;
            /// Calls never answered.
            counter "sbc_calls_failed" {shard} = calls.failed;
            /// Failovers to the next target.
            counter "sbc_call_failovers" {shard} = calls.failovers;
            /// Calls answered before they were replicated.
            counter "sbc_calls_unprotected" {shard} = calls.unreplicated;
            /// REGISTERs accepted before their bindings were replicated.
            counter "sbc_registrations_unprotected" {shard} = calls.registers_unreplicated;
            /// Ringing calls too large to be replicated (`early-dialogs`).
            counter "sbc_calls_early_too_large" {shard} = calls.early_too_large;
            /// Calls ended because neither side sent media.
            counter "sbc_call_media_timeouts" {shard} = calls.media_timeouts;
            /// Offers sent without the `transcode` codecs because transcoding was at capacity.
            counter "sbc_call_transcoding_limited" {shard} = calls.transcoding_limited;
            /// DTMF digits dropped because the queue was full or the leg was unreachable.
            counter "sbc_call_keys_dropped" {shard} = calls.digits_dropped;
            /// Calls ended by session timer.
            counter "sbc_call_session_timeouts" {shard} = calls.session_timeouts;
            /// Calls whose 2xx was never ACKed.
            counter "sbc_call_missing_acks" {shard} = calls.no_ack;
            /// 2xx that came when their call was already gone.
            counter "sbc_call_stray_answers" {shard} = calls.stray_answers;
            /// Calls taken over.
            counter "sbc_calls_adopted" {shard} = calls.adopted;
            /// Calls and subscriptions ended at a takeover because this node lacks their interface
            /// or address.
            counter "sbc_calls_adopt_failed" {shard} = calls.adopt_failed;
            /// Legs moved to this node's addresses by re-INVITE after a takeover: two per call.
            counter "sbc_legs_moved" {shard} = calls.legs_moved;
            /// Legs that lost their connection and continued on another connection from the same
            /// peer.
            counter "sbc_legs_rebound" {shard} = calls.legs_rebound;
            /// Takeover re-INVITEs that the peer rejected. The SBC retries them.
            counter "sbc_leg_move_refusals" {shard} = calls.move_refusals;
            /// Subscriptions outside calls.
            gauge "sbc_subscriptions" {shard} = calls.subscriptions;
            /// Subscriptions rejected with 503 because the shard or the user has too many.
            counter "sbc_subscriptions_refused" {shard} = calls.subscriptions_refused;
            /// Subscriptions that nobody renewed.
            counter "sbc_subscriptions_expired" {shard} = calls.subscriptions_expired;
            /// Subscriptions taken over from another node or restored after a restart.
            counter "sbc_subscriptions_adopted" {shard} = calls.subscriptions_adopted;
            /// Out-of-dialog requests relayed.
            counter "sbc_relayed_requests" {shard} = calls.relayed;
            /// Requests answered 481.
            counter "sbc_unknown_dialogs" {shard} = calls.unknown_dialogs;
            /// Requests that the SBC failed to handle and answered with 500: always a bug.
            counter "sbc_unanswered_requests" {shard} = calls.unanswered;
            /// Calls ended by an internal error. Please report it with the log line.
            counter "sbc_bugs" {shard} = calls.bugs;
            /// In-dialog challenges not answered because they came from an address outside the
            /// trunk.
            counter "sbc_credentials_withheld" {shard} = calls.credentials_withheld;
            /// Requests from phones rejected because the user database or RADIUS did not answer.
            counter "sbc_registrar_unasked" {shard} = calls.unasked;
            /// STUN responses that match no keepalive, or come from the wrong address.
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
            /// Requests rejected because the transaction table was full.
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
            /// Contacts that expired.
            counter "sbc_registrations_expired" {shard} = users.expired;
            /// Contacts removed because their connection was lost or keepalives were not answered.
            counter "sbc_registrations_gone" {shard} = users.gone;
            /// Refreshes that needed no replicated write.
            counter "sbc_registrations_coalesced" {shard} = users.coalesced;
            /// Registration writes to the cluster.
            counter "sbc_registrations_stored" {shard} = users.stores;
            /// Keepalives sent to phones.
            counter "sbc_registrar_pings" {shard} = users.pings;
            /// Keepalives that phones answered.
            counter "sbc_registrar_ping_answers" {shard} = users.ping_answers;
            /// Keepalives not answered in time, or impossible to send.
            counter "sbc_registrar_ping_misses" {shard} = users.ping_misses;
            /// Trials of a longer keepalive interval.
            counter "sbc_registrar_ping_trials" {shard} = users.ping_trials;
            /// Trials of a longer keepalive interval that lost the NAT binding.
            counter "sbc_registrar_ping_trials_missed" {shard} = users.ping_trials_missed;
        }
    }

    fn presence(&self, shard: usize, out: &mut Vec<Sample>) {
        let presence = &self.presence;
        samples! { out;
            /// Subscriptions to users that this node serves (`[presence]`).
            gauge "sbc_presence_subscriptions" {shard} = presence.subscriptions;
            /// Subscriptions to users rejected with 503: too many, or too many per second.
            counter "sbc_presence_subscriptions_refused" {shard} = presence.subscriptions_refused;
            /// Subscriptions to users that no phone renewed.
            counter "sbc_presence_subscriptions_expired" {shard} = presence.subscriptions_expired;
            /// Subscriptions to users whose phone rejected a NOTIFY or could not be reached.
            counter "sbc_presence_subscriptions_lost" {shard} = presence.subscriptions_lost;
            /// Subscriptions to users taken over from other nodes.
            counter "sbc_presence_subscriptions_adopted" {shard} = presence.subscriptions_adopted;
            /// NOTIFYs about users.
            counter "sbc_presence_notifies" {shard} = presence.notifies;
            /// DND and forwarding changes from phone buttons that were malformed or rejected.
            counter "sbc_presence_keys_refused" {shard} = presence.keys_refused;
            /// Presence documents of devices.
            gauge "sbc_presence_publications" {shard} = presence.publications;
            /// PUBLISHes rejected: unreadable, too large, too many or outdated.
            counter "sbc_presence_publications_refused" {shard} = presence.publications_refused;
            /// Messages that wait for users who are offline.
            gauge "sbc_kept_messages" {shard} = presence.messages;
            /// Messages stored for users who were offline.
            counter "sbc_messages_kept" {shard} = presence.messages_kept;
            /// Stored messages delivered to a phone.
            counter "sbc_messages_delivered" {shard} = presence.messages_delivered;
            /// Messages rejected because the user's offline store was full.
            counter "sbc_messages_refused" {shard} = presence.messages_refused;
            /// Stored messages that expired or that the phone rejected.
            counter "sbc_messages_dropped" {shard} = presence.messages_dropped;
        }
    }

    fn upstream(&self, shard: usize, out: &mut Vec<Sample>) {
        let upstream = &self.upstream;
        samples! { out;
            /// REGISTERs relayed to an upstream registrar.
            counter "sbc_upstream_registers" {shard} = upstream.forwarded;
            /// Refreshes answered without contacting the upstream registrar.
            counter "sbc_upstream_absorbed" {shard} = upstream.absorbed;
            /// REGISTERs that no upstream registrar answered.
            counter "sbc_upstream_unanswered" {shard} = upstream.unanswered;
            /// Refreshes granted while the upstream registrar was unreachable.
            counter "sbc_upstream_bridged" {shard} = upstream.bridged;
            /// Contacts unregistered from the upstream registrar after they ended here.
            counter "sbc_upstream_withdrawn" {shard} = upstream.withdrawn;
            /// Unregistrations that the upstream registrar rejected.
            counter "sbc_upstream_withdraw_refused" {shard} = upstream.withdraw_refused;
        }
    }
}
