//! Every word of a CDR, with its meaning for the manual and its phrase for operators.
//!
//! A released word never changes. After adding one, run `make docs`.

use crate::LimitReached;
use crate::declare::words;

words! {
    /// The party that ended the call.
    #[derive(Copy)]
    EndedBy {
        /// The side that sent the INVITE (BYE or CANCEL).
        Caller = "caller",
        /// The side that was called (BYE or a final failure).
        Callee = "callee",
        /// The SBC, for the reason in `cause`.
        Sbc(_cause: EndCause) = "sbc",
    }

    /// The fate of an SMS.
    #[derive(Copy)]
    DeliveryStatus -> &'static str {
        /// The SMSC accepted all segments.
        Submitted = "submitted" => "the message centre has taken the text",
        /// The SMSC did not respond to a segment, but may have sent it.
        Unconfirmed = "unconfirmed" => "the message centre has not confirmed the text",
        /// The SMSC rejected a segment permanently or repeatedly.
        Refused = "refused" => "the message centre has refused the text",
        /// The SMS waited too long for the SMSC or the recipient.
        Expired = "expired" => "the text has waited too long",
        /// The charging system granted no credit, so the SMS was rejected.
        NoCredit = "no-credit" => "the text had no credit",
        /// Delivery receipts confirm all segments.
        Delivered = "delivered" => "the text was delivered",
        /// A delivery receipt reports a failed segment.
        Undelivered = "undelivered" => "the text was not delivered",
        /// An inbound SMS was delivered to a phone or trunk, or stored for its user.
        Received = "received" => "the text was received",
        /// The target rejected an inbound SMS.
        Dropped = "dropped" => "the text has found no user",
    }

    /// The reason why the SBC ended or refused a call by itself.
    #[derive(Copy)]
    EndCause -> &'static str {
        /// Rejected before any target was tried: `hangup` says why (unknown source, no route, a
        /// limit, wrong password, a bad request).
        Refused = "refused" => "refused here",
        /// The answer was never acknowledged: no ACK within 64·T1.
        NoAck = "no-ack" => "the caller never acknowledged the answer (no ACK)",
        /// A side stopped refreshing the session timer (RFC 4028 §10).
        SessionExpired = "session-expired" => "a side stopped refreshing the session timer",
        /// Neither side sent media for `calls.media-timeout`.
        MediaTimeout = "media-timeout" => "no media from either side",
        /// The call reached `max-duration`.
        DurationLimit = "duration-limit" => "the longest allowed duration was reached",
        /// An in-dialog request was answered with 481 or 408, or timed out.
        PeerGone = "peer-gone" => "a side no longer knows the call or does not answer",
        /// `sbcctl calls hangup`, or the same by gRPC.
        Operator = "operator" => "ended by an operator",
        /// The node was stopped and its drain time was over.
        Shutdown = "shutdown" => "the node was stopped",
        /// The call's virtual IP moved to another node, and the call could not follow.
        AddressMoved = "address-moved" => "its address moved to another node, and it could not follow",
        /// Nobody answered in time.
        SetupTimeout = "setup-timeout" => "nobody answered in time",
        /// No target could be reached: names that do not resolve, refused connections.
        Unreachable = "unreachable" => "no target could be reached",
        /// The two sides have no media in common, or no port was left.
        Media = "media" => "the two sides have no media in common",
        /// Media encryption failed: a peer's certificate did not match its SDP fingerprint, or the
        /// SRTP keys were lost while all nodes were down.
        MediaSecurity = "media-security" => "a side's media could not be encrypted as agreed",
        /// A side transferred the call. The CDR whose `transfer_of` is this `call` shows how it went on.
        Transferred = "transferred" => "the call was transferred",
        /// The process died, and the record was written after the restart. `ended` is the last time
        /// that the call was known to be up.
        Crash = "crash" => "the node died during the call",
        /// The SBC executed a feature code that the caller dialled.
        FeatureCode = "feature-code" => "a feature code was carried out",
        /// The caller was redirected with a 302; see `contacts`.
        Redirected = "redirected" => "redirected",
        /// A required recording could not start, so the call was rejected with 503.
        NotRecorded = "not-recorded" => "the required recording could not begin",
        /// A required recording was interrupted.
        RecordingLost = "recording-lost" => "the required recording broke off",
        /// The connection to a [voice bot](bots.md) was lost, and `on-loss` is not set or has failed.
        BotLost = "bot-lost" => "the bot was lost",
        /// The caller had to leave a [queue](queues.md), and its `fallback` is not set or has failed.
        NoAgent = "no-agent" => "no agent of the queue took the call",
        /// The caller requested a callback from a [queue](queues.md).
        Callback = "callback" => "the caller asked to be called back",
        /// A [prepaid call](charging.md#prepaid-calls-ro) got no credit, or has used it up.
        NoCredit = "no-credit" => "the prepaid call had no credit",
        /// The [proxy](proxy.md#call-records) has not seen the end of the call. It may have lasted longer.
        NoBye = "no-bye" => "the proxy has seen no BYE, so the call may have lasted longer",
        /// An error in the SBC itself: the log names its place.
        InternalError = "internal-error" => "an error in the SBC itself ended the call",
    }

    /// The reason why a call was refused before any target was tried.
    #[derive(Copy)]
    RejectCause -> &'static str {
        /// The call came from an address that belongs to no trunk.
        UnknownSource = "unknown-source" => "no trunk has this source",
        /// An operator has disabled the caller's trunk.
        TrunkDisabled = "trunk-disabled" => "the caller's trunk is disabled",
        /// No route matches the call.
        NoRoute = "no-route" => "no route fits the call",
        /// A route blocks the number or the caller.
        Blocked = "blocked" => "a route blocks it",
        /// The caller's number is among the blocked callers.
        BlockedCaller = "blocked-caller" => "the caller is blocked",
        /// Every trunk of the target is down, disabled or full.
        NoTrunk = "no-trunk" => "every trunk of the route is down, disabled or full",
        /// A concurrent call limit is reached.
        MaxCalls = "max-calls" => "the limit of calls is reached",
        /// A limit of new calls per second is reached.
        MaxCps = "max-cps" => "the limit of new calls per second is reached",
        /// A phone gave a wrong user name or password.
        WrongPassword = "wrong-password" => "wrong user name or password",
        /// The user database or RADIUS server did not answer.
        NoUserDirectory = "no-user-directory" => "the user database or RADIUS server does not answer",
        /// An access rule rejected the call.
        Access = "access" => "an access list blocks the source",
        /// A rate limit of the SIP firewall rejected the call.
        RateLimit = "rate-limit" => "a rate limit of the guard is reached",
        /// The node was overloaded.
        Overload = "overload" => "the node is overloaded",
        /// A fraud profile blocked the call.
        Fraud = "fraud" => "the caller is beyond a limit against toll fraud",
        /// The script or an application rejected the call.
        Script = "script" => "the script or an application refuses it",
        /// STIR/SHAKEN verification failed (RFC 8224).
        Identity = "identity" => "the caller does not prove that it may use its number",
        /// A [screening rule](screening.md) refused or blocked the call.
        Screening = "screening" => "a screening rule stops the caller's number",
    }

    /// The reason why a trunk of a route cannot take a call.
    #[derive(Copy)]
    Unusable {
        /// An operator has disabled the trunk.
        Disabled = "disabled",
        /// The trunk or its group is at its limit.
        Full = "full",
        /// The trunk is down, or has asked for a pause (503 with Retry-After).
        Down = "down",
    }

    /// The calls that are blocked, if they are only those of some callers.
    #[derive(Copy)]
    Barred {
        /// The route blocks all calls of this caller.
        Caller = "caller",
        /// The route blocks this caller's calls to some numbers.
        CallerAndNumber = "caller-and-number",
        /// The user who makes or forwards the call is locked or removed.
        Locked = "locked",
    }

    /// The reason why a target gave no final response, or was not tried.
    AttemptCause -> String {
        /// The host name did not resolve.
        Unresolved(host: Box<str>) = "unresolved" => format!("the name {host} does not resolve"),
        /// The request could not be sent: connection refused or lost, no route, or a full table on this node.
        Unreachable = "unreachable" => "connection refused, or no way to the peer",
        /// The peer was reached, but the connection could not be secured: `failure` says why, such as an expired
        /// certificate.
        Tls(fault: TlsFault) = "tls" => fault.words(),
        /// The trunk's credentials are missing or were rejected: `failure` names the realm.
        Password(why: Box<str>) = "password" => why.clone(),
        /// No response at all in time.
        Silent = "silent" => "the peer did not answer",
        /// The target sent only 100 Trying within `failover.no-progress`.
        NoProgress = "no-progress" => "the peer sent 100 Trying, and then nothing",
        /// The target rang without answer until the timeout.
        NoAnswer = "no-answer" => "it rang for too long",
        /// Another target answered, or the caller gave up.
        Cancelled = "cancelled" => "cancelled: the caller gave up or another target answered",
        /// The trunk or its group is at its limit.
        Full(_limit: Option<Box<LimitReached>>) = "full" => "a limit of the trunk or group is reached",
        /// All the target's servers have sent 503 with a Retry-After that has not expired.
        Closed = "closed" => "its servers have asked for a pause (503 with Retry-After)",
        /// The call is for a `sips:` URI, and the target is not reached over TLS.
        Insecure = "insecure" => "the trunk has no TLS for a sips call",
        /// The SDP offer cannot be sent to the trunk. `failure` usually lists the offered and
        /// allowed codecs.
        Codec(why: Box<str>) = "codec" => why.clone(),
        /// There is no port or address for the media on the trunk's side.
        Media = "media" => "no media port or address for the trunk",
        /// The user has no registered contact that can take the call.
        Offline = "offline" => "the user has no registered contact",
        /// The user has enabled do not disturb.
        DoNotDisturb = "do-not-disturb" => "the user does not want to be disturbed",
        /// The user has enabled call forwarding.
        Forwarded = "forwarded" => "the user forwards its calls",
        /// The call must be recorded, and no file or recorder can take it.
        NotRecorded(why: RecordingFailure) = "not-recorded" => format!("it cannot be recorded: {why}"),
        /// All appearances of the user's shared line are in use.
        LineBusy = "line-busy" => "all keys of the shared line are in use",
    }

    /// The reason why a connection that we opened could not be secured. The edge's log has the details.
    #[derive(Copy)]
    TlsFault -> &'static str {
        /// The peer's certificate has expired.
        Expired(_end_ms: Option<u64>) = "expired"
            => "TLS failed: the peer's certificate has expired, or the clock of this machine is wrong",
        /// The peer's certificate is not valid yet.
        NotYetValid(_begin_ms: Option<u64>) = "not-yet-valid"
            => "TLS failed: the peer's certificate is not valid yet, or the clock of this machine is wrong",
        /// The peer's certificate is for another name.
        OtherName = "other-name" => "TLS failed: the peer's certificate is for another name",
        /// The peer's certificate is from a CA that is not trusted.
        UnknownAuthority = "unknown-authority"
            => "TLS failed: the peer's certificate is of an authority that is not trusted here (`tls.ca`)",
        /// Any other fault of the peer's certificate.
        Certificate = "certificate" => "TLS failed: the peer's certificate is not valid",
        /// The peer rejected the SBC's certificate, or requires one.
        OurCertificate = "our-certificate" => "TLS failed: the peer refuses our certificate",
        /// No version or cipher in common.
        Incompatible = "incompatible" => "TLS failed: no version or cipher in common",
        /// The peer does not answer with TLS.
        NoTls = "no-tls" => "TLS failed: the peer does not speak TLS at this port",
        /// The peer ended the connection during the handshake.
        Closed = "closed" => "TLS failed: the peer closed the connection; it may want another certificate from us",
        /// The interface has no `tls`.
        NotConfigured = "not-configured" => "TLS failed: the interface has no `tls` listener",
    }

    /// The end of a wait in a queue or a park slot.
    #[derive(Copy, PartialOrd, Ord)]
    QueueOutcome {
        /// An agent answered.
        Answered = "answered",
        /// The caller hung up.
        Abandoned = "abandoned",
        /// The caller has waited too long, with or without a `fallback`.
        Timeout = "timeout",
        /// The queue or slot was full, with or without a `fallback`.
        Full = "full",
        /// The queue was closed, with or without a `fallback`.
        Closed = "closed",
        /// A user retrieved the parked call.
        Retrieved = "retrieved",
        /// The parked call returned to the user who parked it.
        Returned = "returned",
        /// The wait has ended in another way, such as a transfer or an operator's hang-up.
        Other = "other",
        /// This record is an attempt to ring an agent, or the user who parked a call, whether
        /// answered or not.
        Offer = "offer",
        /// No agent was present, with or without a `fallback`.
        Unattended = "unattended",
        /// The caller left the queue with a DTMF digit.
        Left = "left",
        /// The caller requested a callback with a DTMF digit.
        Callback = "callback",
        /// This record is the callback to the caller, whether answered or not.
        CalledBack = "called-back",
        /// An attended transfer replaced the caller with another party, whose CDR covers the whole
        /// wait.
        Transferred = "transferred",
    }

    /// The reason why a call is not recorded, or why a part of its recording ended early.
    #[derive(Copy)]
    RecordingFailure -> &'static str {
        /// `calls.anchor-media` is off.
        Unanchored = "unanchored" => "the media of the call does not pass the SBC",
        /// SRTP passes end to end, so the SBC cannot read the media.
        Encrypted = "encrypted" => "the media is encrypted from end to end",
        /// The call has no audio stream, as during a fax. The recording goes on when audio returns.
        NoAudio = "no-audio" => "the call has no audio",
        /// `[recording]` of this node has no directory and no recorder for the call.
        NoDestination = "no-destination" => "there is neither a directory nor a recorder for recordings",
        /// The disk of the directory is full.
        DiskFull = "disk-full" => "the disk is full",
        /// The disk or the writer does not keep up.
        TooSlow = "too-slow" => "the disk or the writer is too slow",
        /// The directory or the file cannot be written.
        Unwritable = "unwritable" => "the file cannot be written",
        /// The SBC cannot decode the call's codec for a file. Recorders get any codec that they accept.
        Codec = "codec" => "the SBC cannot decode the call's codec",
        /// The recorder's trunks are down, disabled or full, or the request could not be sent.
        RecorderUnreachable = "recorder-unreachable" => "the recorder cannot be reached",
        /// The recorder did not answer within `recording.timeout`.
        RecorderSilent = "recorder-silent" => "the recorder does not answer",
        /// The recorder rejected the session, or a change without which it would miss audio.
        /// `status` is its response.
        RecorderRefused = "recorder-refused" => "the recorder refuses the recording",
        /// The recorder sent a BYE, or no longer knows the dialog.
        RecorderLeft = "recorder-left" => "the recorder has ended the recording",
        /// The recorder's answer has no usable address, codec or key, or would lose the audio of one side.
        RecorderMedia = "recorder-media" => "the recorder does not accept the media",
        /// There is no media port or address on the recorder's interface.
        NoPorts = "no-ports" => "there is no media port for the recorder",
        /// Another node took the call over, and began the next part.
        Takeover = "takeover" => "another node took the call over",
    }
}
