//! Every field of a CDR, in the order in which it is written.
//!
//! Three macros read this table: `record.rs` makes the reader's structs of it, `json.rs` of `sbc-cdrs` the
//! writer, and `tests/tidy/call_records.rs` the page `docs/reference/call-records.md`.
//!
//! A released field keeps its name, its place and its meaning. After adding one, run `make docs`.

/// Passes the table of fields to the macro `$then`.
///
/// ```text
/// /// HEADING IN THE MANUAL
/// STRUCT(PATTERN in THE CORE'S TYPE) {
///     /// MEANING
///     [SECTION OF THE MANUAL] KEY: THE READER'S TYPE = THE WRITER'S VALUE,
/// }
/// ```
///
/// Only the writer compiles the core's types and the values, so a change to a call rebuilds no reader.
/// A value in `IfAny` leaves its key out if it is `None`.
#[macro_export]
macro_rules! cdr_fields {
    ($then:ident) => {
        $then! {
            /// One call with all its attempts, from its INVITE to its end.
            CallRecord(&(cdr, node, objects) in (&Cdr, &str, Option<&str>)) {
                /// Cluster-wide call ID, as used in logs, `sbcctl calls show` and traces.
                [routing] call: String = cdr.call,
                /// The node that wrote the record.
                [routing] node: String = node,
                /// The time of the INVITE.
                [times] started: Option<Utc> = Utc(cdr.started_ms),
                /// The time of the first 18x to the caller.
                [times] ringing: Option<Utc> = cdr.ringing_ms.map(Utc),
                /// The time of the answer.
                [billing] answered: Option<Utc> = cdr.answered_ms.map(Utc),
                /// The time of the end.
                [times] ended: Option<Utc> = Utc(cdr.ended_ms),
                /// From the INVITE to the answer.
                [times] setup_ms: Option<u64> = cdr.answered_ms.map(|at| at.saturating_sub(cdr.started_ms)),
                /// From the answer to the end; 0 for a call that nobody answered.
                [billing] duration_ms: u64 = cdr.duration_ms(),
                /// The Request-URI as the caller sent it. A password or push token (`pn-prid`) is replaced by `x`.
                [routing] dialled: String = cdr.dialled,
                /// The From URI, masked like `dialled`.
                [routing] from: String = cdr.from,
                /// The To URI, masked like `dialled`.
                [routing] to: String = cdr.to,
                /// The leg of the caller.
                [routing] a: Leg = cdr.a,
                /// The leg of the target that answered or was tried last; `null` if no target was tried.
                [routing] b: Option<Leg> = cdr.b,
                /// The targets in the order in which they were tried.
                [routing] attempts: Vec<Attempt> = cdr.attempts,
                /// The final status sent to the caller; 200 for an answered call.
                [end] status: u16 = cdr.status,
                /// The reason phrase. It contains `(not sent)` if the SBC sent no response.
                [end] reason: String = cdr.reason,
                /// The party that ended the call.
                [end] ended_by: Option<EndedBy> = cdr.ended_by.as_str(),
                /// The reason, if the SBC ended the call.
                [end] cause: Option<EndCause> = cdr.ended_by.cause().map(|cause| cause.as_str()),
                /// The `Reason` header of the BYE or CANCEL.
                [end] end_reason: Option<String> = cdr.end_reason,
                /// The codecs of the last answer, one for each `m=` line.
                [media] codecs: Vec<String> = cdr.codecs,
                /// An entry for each stream.
                [media] media: Vec<Stream> = cdr.media,
                /// Whether the call was replicated before the caller received the answer.
                [routing] protected: bool = cdr.replicated,
                /// The number as the caller dialled it: user part of the Request-URI.
                [billing] dialled_number: Option<String> = names::number(&cdr.dialled).unwrap_or(""),
                /// The number sent to the last target, after `translate-in`, `strip`, `prepend` and
                /// `translate-out`.
                [billing] called_number: Option<String> = known(&cdr.billing.number),
                /// Name of the matching route; `route-N` if it has no name.
                [billing] route: Option<String> = known(&cdr.billing.route),
                /// The outbound trunk that answered or was tried last.
                [billing] trunk: Option<String> = cdr.last_trunk(),
                /// AOR of the registered user who called, or whose phone forwarded the call to the
                /// last target. `null` for other calls from trunks.
                [billing] user: Option<String> = cdr.billing.user,
                /// Address of record of the registered user who was called first. `null` for other calls.
                [billing] called_user: Option<String> = cdr.billing.called_user,
                /// `duration_ms` in seconds, rounded up.
                [billing] billable_s: Option<u64> = cdr.billable_s(),
                /// The reason for the end, as a sentence: `the caller hung up`, `refused here: every trunk of the
                /// route is down, disabled or full (route out, trunk alpha is disabled)`.
                [end] hangup: Option<String> = cdr.hangup(),
                /// The reason why the SBC rejected the call without trying a target, or could not
                /// forward it.
                [end] refusal: Option<RejectCause> = cdr.refused.as_ref().map(|refused| refused.cause.as_str()),
                /// After a local transfer (`transfers = "carry-out"`): the `call` ID of the
                /// original call.
                [routing] transfer_of: Option<String> = cdr.billing.transfer_of,
                /// The times at which other nodes took the call over.
                [routing] takeovers: Vec<Utc> = List(cdr.billing.takeovers.iter().copied().map(Utc)),
                /// After a takeover: the address of the node that answered the call. RADIUS
                /// receives it as NAS-IP-Address.
                [routing] nas: Option<IpAddr> = cdr.billing.nas,
                /// One entry per recording file or SIPREC session, including failed ones
                /// ([recording.md](recording.md)). A takeover or a restart of the recording adds
                /// entries.
                [recordings] recordings: Vec<Recording> = List(cdr.recordings.iter().map(|part| (part, objects))),
                /// The display name in From; `null` if there is none.
                [routing] from_name: Option<String> = known(&cdr.from_name),
                /// The values that the script has written by `req.record` ([script.md](script.md)), such as
                /// `{"account":"7"}`.
                [billing] fields: BTreeMap<String, String> = cdr.billing.fields,
                /// Source address and port of the INVITE. Absent after a transfer, and for calls
                /// that the SBC originated.
                [routing] source: Option<SocketAddr> = IfAny(cdr.billing.source.map(|(_, address)| address)),
                /// With `source`: `udp`, `tcp`, `tls`, `ws`, `wss` or `sctp`.
                [routing] transport: Option<String> = IfAny(cdr.billing.source.map(|(by, _)| by.as_str())),
                /// `true` if the end time was
                /// [set back to the start of an outage](#after-an-outage). `cause` says how the SBC
                /// cleared the call later. Otherwise absent.
                [end] silent_after_outage: bool = IfAny(cdr.billing.silent_since_ms.map(|_| true)),
                /// The targets in the 302 of a [redirected](redirect-server.md) call, best first. Absent for other
                /// calls.
                [routing] contacts: Vec<Contact> = IfAny(filled(&cdr.billing.contacts)),
                /// Statistics of an answered [voice bot](bots.md) call, counted since the last
                /// takeover. Absent for other calls.
                [bots] bot: Option<Bot> = IfAny(cdr.bot.as_ref()),
                /// The wait in a [queue or park slot](queues.md). The conversation that follows is
                /// a second call, whose `transfer_of` points to this one. Absent for other calls.
                [queues] queue: Option<Queue> = IfAny(cdr.queue()),
                /// The route, trunks or rule that caused `refusal`:
                /// `route out, trunk alpha is full`. Absent if there are no details.
                [end] refusal_detail: Option<String> = IfAny(cdr.grounds().map(ToString::to_string)),
                /// The limit behind `refusal`. Absent if no limit was reached.
                [end] limit: Option<Limit> = IfAny(cdr.grounds().and_then(|about| about.limit.as_ref())),
                /// With the refusal `no-trunk`, each trunk of the route. Otherwise absent.
                [end] unusable_trunks: Vec<UnusableTrunk>
                    = IfAny(cdr.grounds().and_then(|about| filled(&about.unusable_trunks))),
                /// With the refusal `blocked`: the scope of the block. Absent if it applies to all
                /// callers.
                [end] barred: Option<Barred> = IfAny(cdr.grounds().and_then(|about| Some(about.barred?.as_str()))),
                /// `true` if the caller has asked for privacy (RFC 3323). Absent for other calls.
                [routing] withheld: bool = IfAny(cdr.billing.is_withheld.then_some(true)),
                /// `true` if the call reached a user outside the [tenant](tenants.md) of
                /// `called_user`. Otherwise absent.
                [routing] left_tenant: bool = IfAny(cdr.billing.has_left_tenant.then_some(true)),
                /// `icid-value` of the call's [P-Charging-Vector](headers.md#p-charging-vector). Absent for a call
                /// without one.
                [billing] icid: Option<String> = IfAny(cdr.billing.vector.as_ref().map(|it| &*it.icid)),
                /// With `icid`, the operator of the caller's network. Absent if it is unknown.
                [billing] orig_ioi: Option<String> = IfAny(cdr.billing.vector.as_ref().and_then(|it| it.orig_ioi.as_deref())),
                /// With `icid`, the operator of the callee's network. Absent if it is unknown.
                [billing] term_ioi: Option<String> = IfAny(cdr.billing.vector.as_ref().and_then(|it| it.term_ioi.as_deref())),
                /// With `icid`, the networks that the INVITE has crossed: `alpha.1,beta.2`. Absent if it names none.
                [billing] transit_ioi: Option<String>
                    = IfAny(cdr.billing.vector.as_ref().and_then(|it| it.transit_ioi.as_deref())),
                /// The name of the node that answered the call. Absent unless the call was taken over.
                [routing] first_node: Option<String> = IfAny(cdr.billing.first_node.as_deref()),
                /// Present only in the [record of an SMS](sms.md#records).
                [texts] sms: Option<Sms> = IfAny(cdr.billing.sms.as_ref()),
                /// The trunks of the route that were not tried because they were disabled, full or down; 16 at
                /// most. Absent if there were none, with the refusal `no-trunk`, and after a takeover.
                [routing] skipped_trunks: Vec<UnusableTrunk> = IfAny(filled(&cdr.billing.skipped_trunks)),
                /// The caller's asserted number, [signatures](stir-shaken.md) and [screening](screening.md).
                /// Absent for a call without any.
                [routing] identity: Option<Identity> = IfAny(cdr.billing.identity.as_ref()),
                /// In the call to a [third party](supervision.md): the call that it has watched last. Absent
                /// for other calls.
                [routing] third_party_of: Option<String> = IfAny(cdr.billing.third_party().map(|it| it.call)),
                /// The steps of the call's third parties, and the requests for one that were refused; the
                /// first 32, with 8 refusals at most. Absent if there were none.
                [routing] third_parties: Vec<ThirdPartyStep>
                    = IfAny(cdr.billing.supervision.as_ref().and_then(|it| filled(&it.entries))),
            }

            /// The caller's identity
            Identity(identity in CdrIdentity) {
                /// The URI in a trusted trunk's P-Asserted-Identity. Absent if `from` has the same number.
                asserted: Option<String> = IfAny(identity.asserted.as_ref()),
                /// The result of the verification; `null` if the trunk is not verified.
                verstat: Option<String> = identity.verstat,
                /// The signature that came with the call, valid or not.
                received: Option<Signature> = identity.received,
                /// The last signature that the SBC sent or passed on.
                sent: Option<Signature> = identity.sent,
                /// The screening rule that decided.
                rule: Option<String> = identity.rule,
                /// The action of that rule.
                action: Option<String> = identity.action,
            }

            /// A signature
            Signature(signature in Signature) {
                /// `A`, `B` or `C`.
                attestation: Option<String> = signature.attestation.map(String::from),
                /// The signer's identifier for tracebacks.
                origid: Option<String> = signature.origid,
                /// The URL of the signer's certificate.
                certificate: String = signature.certificate,
            }

            /// An SMS
            Sms(text in CdrText) {
                /// The outcome of the SMS.
                fate: DeliveryStatus = text.delivery_status.as_str(),
                /// Billable segments: those that the SMSC accepted or left unconfirmed. 0 for a
                /// receipt or an inbound SMS.
                parts: u32 = text.parts,
                /// The status behind a failure, such as `EsmeRinvdstadr` or `404`. Otherwise `null`.
                said: Option<String> = text.said,
                /// For a delivery receipt: the `call` ID of the original SMS. Otherwise `null`.
                receipt_of: Option<String> = text.receipt_of,
            }

            /// A leg
            Leg(leg in CdrLeg) {
                /// Empty in `a` for an unknown source.
                trunk: String = leg.trunk,
                /// The Call-ID of the dialog.
                call_id: String = leg.call_id,
                /// The SBC's tag.
                local_tag: String = leg.local_tag,
                /// The peer's tag.
                remote_tag: String = leg.remote_tag,
                /// The peer's address and port.
                peer: Option<SocketAddr> = leg.peer,
                /// The address in the peer's SDP.
                media_address: Option<IpAddr> = leg.media,
                /// The address in the SBC's SDP to the peer.
                our_media_address: Option<IpAddr> = leg.our_media,
                /// Retransmissions of the peer's last 200 after the SBC had sent its ACK. Absent if
                /// there were none.
                repeated_answers: Option<u32>
                    = IfAny((leg.repeated_answers > 0).then_some(u32::from(leg.repeated_answers))),
            }

            /// An attempt
            Attempt(attempt @ CdrAttempt { cause, .. } in CdrAttempt) {
                /// The trunk of the target.
                trunk: String = attempt.trunk,
                /// The target's address and port; `null` if no address was found.
                peer: Option<SocketAddr> = attempt.peer,
                /// The target's final status; 408 if it was silent, 503 if it could not be reached.
                status: u16 = attempt.status,
                /// The failure, if it is not the target's own response.
                cause: Option<AttemptCause> = cause.as_ref().map(AttemptCause::as_str),
                /// The reason why the target did not take the call, as a sentence: `the name sip.example.net does
                /// not resolve`, `answered 486 Busy Here`. `null` if it took the call.
                failure: Option<String> = attempt.failure(),
                /// The target's own reason phrase and its `Reason` and `Warning` headers. `null` if
                /// they add nothing to the status.
                said: Option<String> = attempt.said,
                /// With the cause `full`, the limit that was reached. Otherwise absent.
                limit: Option<Limit> = IfAny(cause.as_ref().and_then(AttemptCause::limit)),
                /// With the cause `tls`, the fault. Otherwise absent.
                tls_fault: Option<TlsFault> = IfAny(cause.as_ref().and_then(|own| Some(own.tls_fault()?.as_str()))),
                /// The time at which the target's certificate expired, or becomes valid. Otherwise absent.
                certificate_time: Option<Utc>
                    = IfAny(cause.as_ref().and_then(|own| own.tls_fault()?.certificate_time_ms()).map(Utc)),
                /// In the call of a [ring group](queues.md#ring-groups), the user or number that was tried.
                /// Otherwise absent.
                member: Option<String> = IfAny(attempt.member.as_ref()),
            }

            /// A limit
            Limit(limit in LimitReached) {
                /// The setting, such as `max-calls`.
                setting: String = limit.setting,
                /// The setting's value at that time.
                value: String = limit.value,
                /// This node's share of a cluster-wide limit, if less than the whole value.
                share: Option<String> = limit.share,
                /// The object with that setting, such as `trunk carrier`.
                of: String = limit.of,
            }

            /// A target of a 302
            Contact(contact in CdrContact) {
                /// `null` for the call's own URI.
                trunk: Option<String> = contact.trunk,
                /// The URI, without its headers.
                uri: String = contact.uri,
            }

            /// An unusable trunk
            UnusableTrunk((trunk, state) in (Arc<str>, Unusable)) {
                /// The name of the trunk.
                trunk: String = trunk,
                /// The reason why it could not take the call.
                state: Option<Unusable> = state.as_str(),
            }

            /// A stream
            Stream(stream in StreamStats) {
                /// The media that the caller sent.
                a: Media = stream.a,
                /// The media that the called side sent.
                b: Media = stream.b,
                /// Whether the kernel relayed the stream.
                kernel: bool = stream.kernel,
            }

            /// The media of a side
            Media(sent @ SideStats { quality, .. } in SideStats) {
                /// The packets received from this side.
                packets: u64 = sent.packets,
                /// Their size.
                bytes: u64 = sent.bytes,
                /// Packets that the SBC dropped.
                dropped: u64 = sent.dropped,
                /// Packets that were lost on the way to the SBC. An estimate if nftables relays without RTCP.
                lost: u64 = sent.lost,
                /// Jitter in microseconds.
                jitter_us: u64 = sent.jitter_us,
                /// SSRC of the stream.
                ssrc: u32 = sent.ssrc,
                /// The address that the media came from, if it is not the one in the SDP.
                latched: Option<SocketAddr> = sent.latched,
                /// The encryption between this side and the SBC: `none`, or the scheme and the suite, as in `dtls
                /// AEAD_AES_128_GCM`. The schemes are `sdes`, `dtls` and `end-to-end` (the SBC relayed the packets
                /// unchanged). `null` if the call was not answered.
                encryption: Option<String> = sent.encryption.map(|encryption| encryption.to_string()),
                /// The mean [MOS](audio.md#voice-quality-mos) of the audio from this side; `null` without audio.
                mos: Option<f64> = quality.map(|quality| quality.mean),
                /// The MOS of the worst 10 s.
                mos_worst: Option<f64> = quality.map(|quality| quality.worst.mos),
                /// The end of those 10 s.
                mos_worst_at: Option<Utc> = quality.map(|quality| Utc(quality.worst.at_ms)),
                /// Between the SBC and this side; `null` without RTCP.
                round_trip_ms: Option<u64> = quality.and_then(|quality| quality.round_trip_ms),
                /// The transcoding of this side's audio, as in `opus to PCMA`; `null` without transcoding.
                converted: Option<String> = sent.converted.map(|transcoding| transcoding.to_string()),
                /// On the T.38 side of a fax through the [gateway](audio.md#t38-gateway): the fax
                /// result. Otherwise `null`.
                fax: Option<Fax> = sent.fax,
                /// `true` if this side sent nothing and the last SDPs expected nothing, as in a paging call or on hold.
                /// Otherwise absent.
                receive_only: bool = IfAny(sent.is_receive_only.then_some(true)),
            }

            /// A fax
            Fax(fax in FaxReport) {
                /// `complete` if the last page was confirmed, else `failed`.
                result: String = if fax.is_complete { "complete" } else { "failed" },
                /// The confirmed pages.
                pages: u32 = fax.pages,
                /// The speed of the modem, in bit/s.
                bit_rate: Option<u32> = fax.bit_rate,
                /// Whether error correction was used.
                ecm: bool = fax.ecm,
            }

            /// A bot
            Bot(CdrBot { side, report } in CdrBot) {
                /// `a` if the bot has called, and `b` if it was called.
                side: String = if *side == Side::A { "a" } else { "b" },
                /// The time that the first WebSocket took to open; `null` if none has opened.
                connect_ms: Option<u64> = report.connect_ms,
                /// From `start` to the bot's first audio; `null` if it sent none.
                first_audio_ms: Option<u64> = report.first_audio_ms,
                /// The WebSockets that were opened after a loss.
                reconnections: u64 = report.reconnections,
                /// The audio that was [dropped](bot-protocol.md#audio-in-time), in both directions.
                dropped_ms: u64 = report.dropped_ms,
                /// Close code of the last WebSocket that ended during the call: the bot's own, 1006
                /// for a broken or silent connection, 1002 for an invalid frame, 1009 for an
                /// oversized message. Otherwise `null`.
                close_code: Option<u16> = report.close_code,
                /// Whether the SBC gave up on the bot's connection.
                lost: bool = report.is_lost,
                /// The [error](bot-webhook.md#faults) that ended the call's TwiML, or else the
                /// first error that was skipped. Otherwise absent.
                script_fault: Option<String> = IfAny(report.script_fault.as_ref().map(|it| it.as_str())),
                /// Last result of answering machine detection, such as `human` or
                /// `machine_end_beep`. Otherwise absent.
                answered_by: Option<String> = IfAny(report.answered_by.map(|by| by.as_str())),
                /// The error in the bot's first invalid message; `null` if there was none.
                mistake: Option<String> = report.mistake,
            }

            /// A wait
            Queue((entry, wait_ms) in (QueueEntry, u64)) {
                /// Address of the queue or park slot. After a `fallback` to another queue, the last
                /// queue.
                name: String = entry.queue,
                /// The caller's waiting time, including the greeting; 0 for the outcome `offer`.
                wait_ms: u64 = wait_ms,
                /// The agent or user who answered the caller, or who was rung in an `offer`.
                /// Otherwise `null`.
                agent: Option<String> = entry.agent,
                /// The outcome of the wait.
                outcome: QueueOutcome = entry.outcome.as_str(),
                /// Earlier queues that passed the call on without letting it wait. Absent if there
                /// were none.
                turned_away: Vec<QueueRefusal> = IfAny(filled(&entry.turned_away)),
            }

            /// A step of a third party
            ThirdPartyStep(entry in SupervisionEntry) {
                /// The time of the step.
                at: Option<Utc> = Utc(entry.at_ms),
                /// `invited`; `listen`, `whisper` or `join`, when the third party is connected in that mode;
                /// `left`, also if it never answered; or `refused`.
                step: String = entry.step.as_str(),
                /// The address of record or the number of the third party.
                party: String = entry.party,
                /// The account, user or bot that caused the step, or `sbc`.
                by: String = entry.by,
                /// The reason for a refusal. Absent for other steps.
                reason: Option<String> = IfAny(entry.reason.as_ref()),
            }

            /// A queue that has turned a call away
            QueueRefusal((queue, outcome) in (Arc<str>, QueueOutcome)) {
                /// Address of the queue.
                name: String = queue,
                /// The reason, with the same values as in `queue`.
                outcome: QueueOutcome = outcome.as_str(),
            }

            /// A part of a recording
            Recording(&(part, objects) in (&RecordingPart, Option<&str>)) {
                /// The path below `recording.directory`; `null` for a recorder.
                file: Option<String> = part.target.file().and_then(known),
                /// The name of the recorder; `null` for a file.
                recorder: Option<String> = part.target.recorder().and_then(|[name, _, _]| known(name)),
                /// The trunk that was used for the recorder.
                trunk: Option<String> = part.target.recorder().and_then(|[_, trunk, _]| known(trunk)),
                /// The Call-ID of the dialog with the recorder.
                call_id: Option<String> = part.target.recorder().and_then(|[_, _, call_id]| known(call_id)),
                /// The node that recorded this part, and that has the file.
                node: Option<String> = known(&part.node),
                /// The start of the part.
                from: Option<Utc> = Utc(part.from_ms),
                /// The end of the part; `null` if another node took the call over.
                to: Option<Utc> = part.to_ms.map(Utc),
                /// The intervals without audio.
                gaps: Vec<Gap> = part.gaps,
                /// The SHA-256 of the file in hexadecimal digits; `null` if the file was not finished in time.
                digest: Option<String> = part.digest.map(|digest| HEXLOWER.encode(&digest)),
                /// The reason why the part did not begin or ended early.
                cause: Option<RecordingFailure> = part.failure.map(|failure| failure.as_str()),
                /// That reason as a sentence.
                failure: Option<String> = part.failure.map(|failure| failure.words()),
                /// The status with which a recorder rejected the session.
                status: Option<u16> = part.status,
                /// The object that the file is [moved](recording.md#s3-compatible-storage) to, as
                /// `s3://BUCKET/KEY`; `null` for a recorder, and without `[recording.s3]`.
                object: Option<String>
                    = objects.zip(part.target.file().and_then(known)).map(|(at, file)| format!("{at}{file}")),
            }

            /// A gap
            Gap(gap in Gap) {
                /// From the beginning of the part.
                at_ms: u64 = gap.at_ms,
                /// The length of the gap.
                duration_ms: u64 = gap.duration_ms,
                /// `pause`, or one of the words of a part's `cause`.
                cause: String = gap.fault.map_or("pause", |fault| RecordingFailure::from(fault).as_str()),
            }
        }
    };
}
