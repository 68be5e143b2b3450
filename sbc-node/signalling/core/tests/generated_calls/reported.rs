//! Scripts of faults that users of other SIP servers have reported, and others whose every step succeeds.
//! They do not depend on a seed, so they stay when the generator changes.

use crate::script::Feature::*;
use crate::script::{Action, Change, Feature, Party, RECORDER, Script, Step, Transfer, Twist};
use crate::sdp::Codec::{self, Opus, Pcma, Pcmu};

/// These phones, plain ones for the rest, and a recorder with these features.
pub(crate) fn with_plain_phones(
    phones: &[(&[Codec], &[Feature])],
    recorder: &[Feature],
) -> Vec<Party> {
    let party = |at: usize| {
        let (codecs, features) = phones.get(at).copied().unwrap_or((&[Pcma], &[]));
        Party { codecs: codecs.to_vec(), features: features.to_vec() }
    };
    let mut parties: Vec<Party> = (0..RECORDER).map(party).collect();
    parties.push(Party { codecs: Codec::VOICE.to_vec(), features: recorder.to_vec() });
    parties
}

/// A step without loss or crash.
pub(crate) fn by(side: usize, action: Action) -> Step {
    Step { action, side, lost: None, gap_ms: 0, twist: None, crash: None }
}

/// A call between the first two parties. `steps` follow the answer.
fn script(parties: &[(&[Codec], &[Feature])], steps: &[(Action, usize)]) -> Script {
    let steps = [&[(Action::Call, 0)], steps, &[(Action::HangUp, 0)]].concat();
    let steps = steps.into_iter().map(|(action, side)| by(side, action)).collect();
    Script { parties: with_plain_phones(parties, &[OneCodec]), steps }
}

fn beginning_with(action: Action, side: usize, mut script: Script) -> Script {
    script.steps[0] = Step { action, side, ..script.steps[0] };
    script
}

/// Changes the step after the set-up.
fn with_second_step(mut script: Script, change: impl FnOnce(&mut Step)) -> Script {
    change(&mut script.steps[1]);
    script
}

/// Scripts in which the SBC has an SDP that a peer has refused or not seen.
fn unaccepted_offers() -> Vec<(&'static str, Script)> {
    let attended = Action::Transfer(Transfer::Attended);
    let hold = Action::Invite(Change::Hold);
    vec![
        (
            "a refresh crosses our offer of a new key",
            with_second_step(
                script(
                    &[(&[Pcma, Pcmu], &[Sdes, NewKeys]), (&[Pcma], &[Refresher])],
                    &[(Action::Wait, 1)],
                ),
                |step| step.lost = Some(2),
            ),
        ),
        (
            "a transferee refuses to give up its video",
            with_second_step(
                script(
                    &[(&[Pcma], &[Video]), (&[Pcma], &[LateOffer, VideoFirst])],
                    &[(attended, 1), (hold, 1)],
                ),
                |step| step.twist = Some(Twist::Refuses),
            ),
        ),
        (
            "a target refuses the codec of a transferee that stays on hold",
            script(
                &[(&[Pcma, Codec::G729], &[]), (&[Pcma], &[]), (&[Codec::G729], &[TrunkHoldMusic])],
                &[(hold, 1), (attended, 0)],
            ),
        ),
        (
            "a takeover follows a refused offer",
            beginning_with(
                Action::Pickup,
                0,
                script(
                    &[
                        (&[Codec::G729], &[LateOffer, TrunkTranscodes]),
                        (&[Pcma], &[Registers]),
                        (&[Pcma], &[Registers]),
                    ],
                    &[(Action::Takeover, 1), (Action::Invite(Change::AllCodecs), 0)],
                ),
            ),
        ),
        (
            "a transferee that stayed on hold is held by the target",
            script(
                &[(&[Pcma], &[TrunkHoldMusic])],
                &[(hold, 0), (Action::Transfer(Transfer::Blind), 1), (hold, 1), (hold, 0)],
            ),
        ),
        (
            "both legs of a transfer turn to the codec of the other",
            beginning_with(
                Action::ForwardedCall,
                0,
                script(
                    &[
                        (&[Pcma, Pcmu], &[]),
                        (&[Pcma], &[]),
                        (&[Pcma, Pcmu], &[OneCodec]),
                        (&[Pcma, Pcmu], &[EarlyMedia, AnswersTwice]),
                    ],
                    &[(attended, 0)],
                ),
            ),
        ),
        (
            "a transferee uses a payload type of the target while that rings",
            with_second_step(
                script(
                    &[
                        (&[Pcmu, Pcma, Opus], &[OnlyWideEvents, TrunkTranscodes]),
                        (&[Pcma], &[]),
                        (&[Opus], &[OtherNumbers, OwnNumbers]),
                    ],
                    &[(Action::Transfer(Transfer::Blind), 1)],
                ),
                |step| (step.twist, step.gap_ms) = (Some(Twist::Turns), 1_516),
            ),
        ),
        (
            "a review leaves a stream declined",
            script(
                &[
                    (&[Pcma], &[Supports100rel, MovesInPrack, OffersTwice]),
                    (
                        &[Pcmu],
                        &[
                            Supports100rel,
                            EarlyMedia,
                            RefusesPrackOffers,
                            TrunkSecurity,
                            TrunkTranscodes,
                        ],
                    ),
                ],
                &[],
            ),
        ),
        (
            "a peer narrows its codecs in the answer to an offer with an outdated key",
            script(
                &[(&[Pcmu, Pcma], &[Sdes, LongInterval, OneCodec]), (&[Pcmu, Pcma], &[NewKeys])],
                &[(Action::TakeoverByReinvite, 0)],
            ),
        ),
        (
            "a PRACK drops a codec that the callee sends with SRTP from end to end",
            script(
                &[
                    (&[Opus, Pcma], &[Sdes, Requires100rel, TurnsInPrack]),
                    (&[Pcma, Opus], &[EarlyMedia]),
                ],
                &[],
            ),
        ),
    ]
}

/// Each script with its subject. All of their steps must succeed.
pub(crate) fn scripts() -> Vec<(&'static str, Script)> {
    sessions().into_iter().chain(unaccepted_offers()).collect()
}

fn sessions() -> Vec<(&'static str, Script)> {
    let blind = Action::Transfer(Transfer::Blind);
    let ask = Action::Invite(Change::AskForOffer);
    let hold = Action::Invite(Change::Hold);
    let fax = Action::Invite(Change::Fax);
    let plain: (&[Codec], &[Feature]) = (&[Pcma], &[]);
    vec![
        (
            "the carrier turns to a codec that the SBC has added",
            script(
                &[(&[Pcmu], &[]), (&[Pcmu, Pcma], &[TrunkTranscodes, OneCodec])],
                &[(Action::Invite(Change::OtherCodec), 1)],
            ),
        ),
        (
            "the carrier answers with a codec that the SBC has added, among others",
            script(&[(&[Pcmu], &[]), (&[Pcmu, Pcma], &[TrunkTranscodes])], &[]),
        ),
        (
            "the G.711 side of the fax gateway refreshes its session",
            script(
                &[(&[Pcma], &[T38]), (&[Pcma], &[TrunkFaxGateway])],
                &[
                    (Action::Invite(Change::Fax), 0),
                    (Action::Invite(Change::NewVersion), 1),
                    (ask, 1),
                ],
            ),
        ),
        (
            "a challenge, a 422 and another challenge",
            script(&[plain, (&[Pcma], &[ChallengesAll, LongInterval])], &[]),
        ),
        ("a 422 to a hold", script(&[(&[Pcma], &[LongInterval])], &[(hold, 1)])),
        (
            "the recorder answers with one of two codecs",
            script(
                &[(&[Pcmu, Pcma], &[TrunkRequiresRecording]), (&[Pcma, Pcmu], &[OwnOrder])],
                &[],
            ),
        ),
        (
            "the SBC's refresh is answered with a new key",
            script(&[(&[Pcma], &[Sdes]), (&[Pcma], &[Sdes, NewKeys])], &[(Action::Wait, 0)]),
        ),
        ("ringback with PRACK", script(&[(&[Pcma], &[Requires100rel, TrunkRingback])], &[])),
        (
            "a transfer from Opus to PCMA",
            script(
                &[(&[Opus, Pcma], &[KeepsCodecs]), (&[Opus, Pcma], &[OneCodec])],
                &[(hold, 1), (blind, 1)],
            ),
        ),
        ("a transfer with end-to-end keys", script(&[(&[Pcma], &[Sdes])], &[(blind, 1)])),
        (
            "a transfer that the transferee answers with a new key",
            script(&[(&[Pcma], &[Sdes, NewKeys])], &[(blind, 1)]),
        ),
        (
            "the transferee learns its new partner",
            script(&[(&[Pcma], &[TrunkTrusted]), plain, (&[Pcma], &[TrunkTrusted])], &[(blind, 1)]),
        ),
        (
            "a transfer while the target rings",
            script(&[], &[(hold, 1), (Action::Transfer(Transfer::WhileRinging), 1)]),
        ),
        (
            "DTMF between two clock rates after a takeover",
            script(
                &[(&[Opus], &[OnlyWideEvents]), (&[Opus], &[])],
                &[(Action::Takeover, 0), (Action::Dtmf, 0)],
            ),
        ),
        (
            "ringback, and then early media of a later target in another codec",
            beginning_with(
                Action::ForwardedCall,
                0,
                script(
                    &[(&[Pcma, Opus], &[TrunkRingback]), plain, plain, (&[Opus], &[EarlyMedia])],
                    &[],
                ),
            ),
        ),
        (
            "a recorder stays over a takeover during a fax",
            script(
                &[(&[Pcma], &[T38, TrunkRequiresRecording]), (&[Pcma], &[T38])],
                &[(fax, 0), (Action::Takeover, 0), (fax, 0)],
            ),
        ),
        (
            "the early UPDATE of a callee that has answered the SBC's own offer",
            beginning_with(
                Action::CallWithEarlyUpdate,
                1,
                script(
                    &[
                        (&[Pcma], &[LateOffer, Update]),
                        (&[Pcma], &[TrunkEarlyOffer, Supports100rel, Update, EarlyMedia]),
                    ],
                    &[],
                ),
            ),
        ),
        (
            "a side stays on hold in its answer to the SBC's own offer",
            script(&[plain, (&[Pcma], &[TrunkHoldMusic, TrunkEarlyOffer])], &[(hold, 0), (ask, 0)]),
        ),
        (
            "an answer has other payload types while SRTP passes end to end",
            script(
                &[(&[Opus], &[Sdes, OtherNumbers]), (&[Opus], &[OwnNumbers])],
                &[(Action::TakeoverByReinvite, 0)],
            ),
        ),
        (
            "a peer returns from a fax with other payload types",
            script(
                &[(&[Pcma], &[TrunkFaxGateway]), (&[Opus], &[OtherNumbers, T38, TrunkTranscodes])],
                &[(fax, 1), (fax, 1)],
            ),
        ),
        (
            "the caller moves its media in the early dialog of the ringback",
            script(&[(&[Pcma], &[Requires100rel, MovesInPrack, TrunkRingback])], &[]),
        ),
        (
            "a fax through the gateway beside a declined stream with SRTP",
            script(&[(&[Pcma], &[TrunkFaxGateway, OffersTwice]), (&[Pcma], &[T38])], &[(fax, 1)]),
        ),
        (
            "ringback goes on where the caller has moved its media",
            beginning_with(
                Action::ForwardedCall,
                0,
                script(&[(&[Pcma], &[Requires100rel, MovesInPrack, TrunkRingback])], &[]),
            ),
        ),
        (
            "a click-to-call to a phone that needs an offer with SRTP",
            beginning_with(
                Action::ClickToCall,
                0,
                script(
                    &[
                        plain,
                        (&[Pcma], &[Sdes, TrunkSecurity, TrunkEarlyOffer, Registers]),
                        (&[Pcma], &[Registers]),
                    ],
                    &[],
                ),
            ),
        ),
        (
            "a transferee keeps the target of an attended transfer on hold",
            script(
                &[plain, plain, (&[Pcma], &[TrunkHoldMusic])],
                &[(hold, 0), (Action::Transfer(Transfer::Attended), 1)],
            ),
        ),
        (
            "a picker has another codec under the caller's payload type for DTMF",
            beginning_with(
                Action::Pickup,
                0,
                script(
                    &[
                        (&[Pcma], &[OtherNumbers]),
                        (&[Pcma], &[Registers]),
                        (&[Pcma, Opus], &[Registers]),
                    ],
                    &[],
                ),
            ),
        ),
        (
            "a pickup of a caller without an offer, whose trunk demands SRTP",
            beginning_with(
                Action::Pickup,
                0,
                script(
                    &[
                        (&[Pcma], &[Sdes, LateOffer, TrunkSecurity]),
                        (&[Pcma], &[Registers]),
                        (&[Pcma], &[Registers]),
                    ],
                    &[],
                ),
            ),
        ),
        (
            "a fax through the gateway to a picker with more streams",
            beginning_with(
                Action::Pickup,
                0,
                script(
                    &[
                        (&[Pcma], &[T38]),
                        (&[Pcma], &[Registers]),
                        (&[Pcma], &[TrunkFaxGateway, VideoFirst, Registers]),
                    ],
                    &[(fax, 0)],
                ),
            ),
        ),
        (
            "a second answer to the SBC's own offer has a new key",
            script(
                &[
                    (&[Pcma], &[LateOffer]),
                    (
                        &[Pcma],
                        &[Sdes, NewKeys, EarlyMedia, AnswersTwice, TrunkSecurity, TrunkEarlyOffer],
                    ),
                ],
                &[],
            ),
        ),
        (
            "a picker offers its audio twice, and the caller has video first",
            beginning_with(
                Action::Pickup,
                0,
                script(
                    &[
                        (&[Pcma], &[VideoFirst]),
                        (&[Pcma], &[Registers]),
                        (&[Pcma], &[OffersTwice, Registers]),
                    ],
                    &[],
                ),
            ),
        ),
        (
            "the picker of a call without an offer keeps its payload types",
            beginning_with(
                Action::Pickup,
                0,
                script(
                    &[
                        (&[Opus], &[Supports100rel, LateOffer, TrunkTranscodes]),
                        (&[Pcma], &[Requires100rel, Registers]),
                        (&[Pcma], &[OtherNumbers, Registers]),
                    ],
                    &[],
                ),
            ),
        ),
        (
            "T.38 to a peer that has declined our stream with SRTP",
            script(&[(&[Pcma], &[T38, OffersTwice]), (&[Pcma], &[T38, TrunkInfo])], &[(fax, 0)]),
        ),
        (
            "a takeover after DTMF by INFO",
            script(
                &[(&[Opus], &[NoEvents]), (&[Opus], &[])],
                &[(Action::Dtmf, 1), (Action::Takeover, 0)],
            ),
        ),
        (
            "a recorder keeps its payload types over a takeover and a transfer",
            script(
                &[
                    (&[Pcma, Opus], &[OtherNumbers]),
                    (&[Opus, Pcma], &[OwnNumbers, TrunkInband, TrunkRecords]),
                ],
                &[(Action::Takeover, 0), (blind, 0)],
            ),
        ),
    ]
}
