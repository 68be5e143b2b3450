//! DTMF interworking between RFC 4733, SIP INFO and in-band tones. Each digit arrives once, and in
//! one form.

use media_types::AudioCodec::{self, G722, G729, Opus, Pcma, Pcmu};
use sbc_tests::{can_make_namespaces, wait_for};

use super::LONG;
use super::lines::{ANY_CODEC, Lines};
use super::softphone::Softphone;

/// The same digit twice is the hardest to count.
pub(crate) const DIGITS: &str = "1155#";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Form {
    Events,
    Info,
    Tones,
}

impl Form {
    const ALL: [Form; 3] = [Form::Events, Form::Info, Form::Tones];

    /// The setting of a trunk with this form.
    pub(crate) fn setting(self) -> &'static str {
        match self {
            Form::Events => "dtmf = \"rfc4733\"",
            Form::Info => "dtmf = \"info\"",
            Form::Tones => "dtmf = \"inband\"",
        }
    }

    pub(crate) fn press(self, phone: &mut Softphone, keys: &str) {
        match self {
            Form::Events => phone.handset.press_as_events(keys),
            Form::Info => phone.press_as_info(keys),
            Form::Tones => phone.handset.press_as_tones(keys),
        }
    }

    fn received(self, phone: &Softphone) -> String {
        match self {
            Form::Events => phone.handset.dtmf_in_events(),
            Form::Info => phone.dtmf_in_info.clone(),
            Form::Tones => phone.handset.dtmf_in_tones(),
        }
    }

    /// Waits until the phone has got the last of [`DIGITS`] in this form.
    #[track_caller]
    pub(crate) fn wait_dtmf(self, phone: &mut Softphone) {
        let what = format!("the keys as {self:?} at {}", phone.handset.address);
        wait_for(&what, LONG, || {
            phone.receive();
            self.received(phone).ends_with('#').then_some(())
        });
    }

    /// Asserts that the phone has got these digits in this form, and none in another.
    #[track_caller]
    pub(crate) fn assert_dtmf(self, phone: &Softphone, keys: &str) {
        let expected = Form::ALL.map(|form| if form == self { keys } else { "" });
        let received = Form::ALL.map(|form| form.received(phone));
        assert_eq!(received, expected, "as {:?} at {}", Form::ALL, phone.handset.address);
    }
}

/// The forms and codecs of caller and callee. Each side sends DTMF, so each pair is tried both
/// ways.
const CASES: [([Form; 2], [AudioCodec; 2]); 7] = [
    ([Form::Events, Form::Info], [Pcma, Pcma]),
    ([Form::Events, Form::Tones], [Pcma, Pcma]),
    ([Form::Tones, Form::Info], [Pcmu, Pcmu]),
    ([Form::Events, Form::Events], [Opus, G729]),
    ([Form::Events, Form::Tones], [Opus, Pcmu]),
    ([Form::Info, Form::Events], [G729, Opus]),
    ([Form::Tones, Form::Events], [G722, Pcma]),
];

#[test]
fn each_dtmf_digit_crosses_once_between_rfc4733_info_and_inband() {
    if !can_make_namespaces("forms of keys") {
        return;
    }
    let callees = CASES.map(|([_, callee], _)| format!("{}\n{ANY_CODEC}", callee.setting()));
    let settings = CASES.iter().zip(&callees).map(|((forms, _), to)| [forms[0].setting(), to]);
    let lines = Lines::new(&Vec::from_iter(settings));
    for (line, ([of_caller, of_callee], codecs)) in CASES.into_iter().enumerate() {
        let mut call = lines.phones(line, codecs);
        call.caller.has_events = of_caller == Form::Events;
        call.callee.has_events = of_callee == Form::Events;
        let mut call = call.connect();
        call.wait_both_hear();
        of_caller.press(&mut call.caller, DIGITS);
        of_callee.press(&mut call.callee, DIGITS);
        of_callee.wait_dtmf(&mut call.callee);
        of_caller.wait_dtmf(&mut call.caller);
        // The audio goes on, and a digit that came twice has arrived by then.
        call.wait_both_hear();
        call.end();
        of_caller.assert_dtmf(&call.caller, DIGITS);
        of_callee.assert_dtmf(&call.callee, DIGITS);
    }
    lines.bed.finish();
}
