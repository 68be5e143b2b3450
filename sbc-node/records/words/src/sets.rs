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
    TextFate -> &'static str {
        /// The centre has taken all its parts.
        Submitted = "submitted" => "the message centre has taken the text",
        /// The centre has not responded to a part, and may have sent it.
        Unconfirmed = "unconfirmed" => "the message centre has not confirmed the text",
        /// The centre has refused a part for good, or again and again.
        Refused = "refused" => "the message centre has refused the text",
        /// It has waited too long for the centre or for its user.
        Expired = "expired" => "the text has waited too long",
        /// The charging system has not paid for it, so it was not accepted.
        NoCredit = "no-credit" => "the text had no credit",
        /// By the centre's receipts, all its parts have arrived.
        Delivered = "delivered" => "the text was delivered",
        /// By a receipt of the centre, a part has not arrived.
        Undelivered = "undelivered" => "the text was not delivered",
        /// It came from the centre. A phone or a trunk has taken it, or it is stored for its user.
        Received = "received" => "the text was received",
        /// It came from the centre, and its target has refused it.
        Dropped = "dropped" => "the text has found no user",
    }

    /// The reason why the SBC ended or refused a call by itself.
    #[derive(Copy)]
    EndCause -> &'static str {
        /// Refused before any target was tried: `hangup` says why (unknown source, no route, a limit, wrong
        /// password, a bad request).
        Refused = "refused" => "refused here",
        /// The answer was never acknowledged: no ACK within 64·T1.
        NoAck = "no-ack" => "the caller never acknowledged the answer (no ACK)",
        /// A side stopped refreshing the session timer (RFC 4028 §10).
        SessionExpired = "session-expired" => "a side stopped refreshing the session timer",
        /// Neither side sent media for `calls.media-timeout`.
        MediaTimeout = "media-timeout" => "no media from either side",
        /// The call reached `max-duration`.
        DurationLimit = "duration-limit" => "the longest allowed duration was reached",
        /// A side no longer knows the call, or does not answer: a request inside the dialog got 481, 408 or
        /// nothing.
        PeerGone = "peer-gone" => "a side no longer knows the call or does not answer",
        /// `sbcctl calls hangup`, or the same by gRPC.
        Operator = "operator" => "ended by an operator",
        /// The node was stopped and its drain time was over.
        Shutdown = "shutdown" => "the node was stopped",
        /// The floating address of the call left its node, and the call could not follow.
        AddressMoved = "address-moved" => "its address moved to another node, and it could not follow",
        /// Nobody answered in time.
        SetupTimeout = "setup-timeout" => "nobody answered in time",
        /// No target could be reached: names that do not resolve, refused connections.
        Unreachable = "unreachable" => "no target could be reached",
        /// The two sides have no media in common, or no port was left.
        Media = "media" => "the two sides have no media in common",
        /// The media of a side could not be encrypted as agreed: it showed another certificate than its SDP, or its
        /// SRTP keys were lost when all nodes of the cluster were down.
        MediaSecurity = "media-security" => "a side's media could not be encrypted as agreed",
        /// A side transferred the call. The CDR whose `transfer_of` is this `call` shows how it went on.
        Transferred = "transferred" => "the call was transferred",
        /// The process died, and the next one wrote the record. `ended` is the time of the last note before that.
        Crash = "crash" => "the node died during the call",
        /// The caller dialled a feature code, and the SBC has carried it out.
        FeatureCode = "feature-code" => "a feature code was carried out",
        /// The caller got its targets in a 302, see `contacts`.
        Redirected = "redirected" => "redirected",
        /// The call must be recorded, and its recording could not begin: the caller got 503.
        NotRecorded = "not-recorded" => "the required recording could not begin",
        /// The call must be recorded, and its recording broke off.
        RecordingLost = "recording-lost" => "the required recording broke off",
        /// The connection to a [voice bot](bots.md) was lost, and `on-loss` is not set or has failed.
        BotLost = "bot-lost" => "the bot was lost",
        /// The caller had to leave a [queue](queues.md), and its `fallback` is not set or has failed.
        NoAgent = "no-agent" => "no agent of the queue took the call",
        /// The caller has asked its [queue](queues.md) to call back, and was promised that.
        Callback = "callback" => "the caller asked to be called back",
        /// A [prepaid call](charging.md#prepaid-calls-ro) got no credit, or has used it up.
        NoCredit = "no-credit" => "the prepaid call had no credit",
        /// The [proxy](proxy-rules.md#call-records) has not seen the end of the call. It may have lasted longer.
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
        /// No route fits the call.
        NoRoute = "no-route" => "no route fits the call",
        /// A route refuses the number or the caller on purpose.
        Blocked = "blocked" => "a route blocks it",
        /// The caller's number is among the blocked callers.
        BlockedCaller = "blocked-caller" => "the caller is blocked",
        /// Every trunk of the target is down, disabled or full.
        NoTrunk = "no-trunk" => "every trunk of the route is down, disabled or full",
        /// A limit of calls at the same time is reached.
        MaxCalls = "max-calls" => "the limit of calls is reached",
        /// A limit of new calls per second is reached.
        MaxCps = "max-cps" => "the limit of new calls per second is reached",
        /// A phone gave a wrong user name or password.
        WrongPassword = "wrong-password" => "wrong user name or password",
        /// The external system for users gives no answer.
        NoUserDirectory = "no-user-directory" => "the user database or RADIUS server does not answer",
        /// By an access list.
        Access = "access" => "an access list blocks the source",
        /// By a rate limit of the guard.
        RateLimit = "rate-limit" => "a rate limit of the guard is reached",
        /// The node had too much to do.
        Overload = "overload" => "the node is overloaded",
        /// By a fraud profile.
        Fraud = "fraud" => "the caller is beyond a limit against toll fraud",
        /// By the script or an application.
        Script = "script" => "the script or an application refuses it",
        /// The caller does not prove that it may use its number (RFC 8224).
        Identity = "identity" => "the caller does not prove that it may use its number",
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
        /// No route blocks the call, but the user that causes it is locked or removed.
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
        /// The target wants a password that the trunk does not have, or refuses the one that it has: `failure`
        /// names the realm.
        Password(why: Box<str>) = "password" => why.clone(),
        /// No response at all in time.
        Silent = "silent" => "the peer did not answer",
        /// It sent 100 Trying, and then nothing in time (`no-progress` of the trunk's `failover`).
        NoProgress = "no-progress" => "the peer sent 100 Trying, and then nothing",
        /// It rang too long.
        NoAnswer = "no-answer" => "it rang for too long",
        /// Another target answered, or the caller gave up.
        Cancelled = "cancelled" => "cancelled: the caller gave up or another target answered",
        /// The trunk or its group is at its limit.
        Full(_limit: Option<Box<LimitReached>>) = "full" => "a limit of the trunk or group is reached",
        /// All servers of the target have asked for no calls for a while (503 with Retry-After).
        Closed = "closed" => "its servers have asked for a pause (503 with Retry-After)",
        /// The call is for a `sips:` URI, and the target is not reached over TLS.
        Insecure = "insecure" => "the trunk has no TLS for a sips call",
        /// The offer cannot be passed on to the trunk: usually, `failure` has the codecs offered and allowed.
        Codec(why: Box<str>) = "codec" => why.clone(),
        /// There is no port or address for the media on the trunk's side.
        Media = "media" => "no media port or address for the trunk",
        /// The registered user has no contact that takes the call.
        Offline = "offline" => "the user has no registered contact",
        /// The registered user does not want to be disturbed.
        DoNotDisturb = "do-not-disturb" => "the user does not want to be disturbed",
        /// The registered user forwards its calls.
        Forwarded = "forwarded" => "the user forwards its calls",
        /// The call must be recorded, and no file or recorder can take it.
        NotRecorded(why: RecordingFailure) = "not-recorded" => format!("it cannot be recorded: {why}"),
        /// All keys of the registered user's shared line are in use.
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
        /// The peer refuses the SBC's certificate, or wants one.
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
        /// An agent has taken the caller.
        Answered = "answered",
        /// The caller has given up.
        Abandoned = "abandoned",
        /// The caller has waited too long, with or without a `fallback`.
        Timeout = "timeout",
        /// There was no room for the caller, with or without a `fallback`.
        Full = "full",
        /// The queue was closed, with or without a `fallback`.
        Closed = "closed",
        /// A user has taken the caller from its slot.
        Retrieved = "retrieved",
        /// The caller has gone back from its slot to the parker.
        Returned = "returned",
        /// The wait has ended in another way, such as a transfer or an operator's hang-up.
        Other = "other",
        /// This is not the caller's wait, but a call to an agent or a parker, whether or not it was answered.
        Offer = "offer",
        /// No agent was present, with or without a `fallback`.
        Unattended = "unattended",
        /// The caller has pressed the key to leave the queue.
        Left = "left",
        /// The caller has pressed the key to be called back.
        Callback = "callback",
        /// This is not the caller's wait, but an agent's call back to it, whether or not it was answered.
        CalledBack = "called-back",
        /// The caller has left its place to another party by an attended transfer. That party's CDR has the
        /// whole wait.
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
        /// The recorder refused the recording, or a change without which it would miss audio. `status` has its
        /// response.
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
