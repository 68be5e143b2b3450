//! Offers and answers with AMR and AMR-WB, which the SBC transcodes (RFC 4867 §8.3).

use super::audio::*;
use super::negotiation::take_over;
use super::world::*;
use crate::media::AudioCodec::{self, Amr, Pcma};
use crate::media::{AmrBand, AmrFormat, Side};
use crate::routing::AudioPolicy;

/// The offer of a mobile network.
const MOBILE: &str = "a=rtpmap:104 AMR-WB/16000/1\na=fmtp:104 mode-set=0,1,2;mode-change-period=2\n\
    a=rtpmap:102 AMR/8000/1\na=rtpmap:103 AMR/8000/1\na=fmtp:103 octet-align=1\n\
    a=rtpmap:105 telephone-event/16000\na=rtpmap:100 telephone-event/8000\n";

fn settings(transcode: &[AudioCodec]) -> Settings {
    AmrBand::BOTH.into_iter().for_each(AmrBand::declare_installed);
    let of_b = AudioPolicy { transcode: transcode.to_vec(), ..AudioPolicy::default() };
    with_audio(AudioPolicy::default(), of_b)
}

fn amr(band: AmrBand, parameters: &str) -> AudioCodec {
    Amr(AmrFormat::parse(band, parameters).unwrap())
}

fn both_formats(band: AmrBand) -> [AudioCodec; 2] {
    [amr(band, ""), amr(band, "octet-align=1")]
}

fn codec_for(w: &World, side: Side) -> AudioCodec {
    processing(w, side.other()).convert[0].to.codec
}

#[test]
fn a_mobile_caller_is_answered_with_its_modes_and_keeps_them_after_a_takeover() {
    let mut w = settings(&[Pcma]).begin();
    let invite = offer(&mut w, &audio(Who::A, "104 102 103 105 100", MOBILE));
    assert_eq!(formats(&invite), "104 102 103 8 105 100");
    let call = answer(&mut w, invite, &audio(Who::B, "8 100", &EVENTS.replace("101", "100")));
    assert_eq!(formats(&call.ok), "104 105");
    assert!(
        body(&call.ok).contains("a=fmtp:104 mode-set=0,1,2;mode-change-capability=2;max-red=0\n")
    );
    let successor = take_over(settings(&[Pcma]), w.records.last().unwrap());
    for w in [&w, &successor] {
        assert_eq!(transcodings(w), [[(104, 8)], [(8, 104)]]);
        assert_eq!(codec_for(w, Side::A), amr(AmrBand::Wide, "mode-set=0,1,2"));
    }
}

#[test]
fn a_mobile_callee_is_offered_both_payload_formats_and_chooses_one_with_its_modes() {
    for (chosen, parameters) in [(111, "mode-set=0,2"), (112, "octet-align=1")] {
        let mut w = settings(&both_formats(AmrBand::Wide)).begin();
        let invite = offer(&mut w, &audio(Who::A, "8 101", EVENTS));
        assert!(formats(&invite).starts_with("8 111 112 101 "), "{}", body(&invite));
        for line in
            ["a=fmtp:111 mode-change", "a=fmtp:112 octet-align=1;", " telephone-event/16000\n"]
        {
            assert!(body(&invite).contains(line), "{}", body(&invite));
        }
        let lines = format!("a=rtpmap:{chosen} AMR-WB/16000\na=fmtp:{chosen} {parameters}\n");
        let call = answer(&mut w, invite, &audio(Who::B, &chosen.to_string(), &lines));
        assert_eq!(formats(&call.ok), "8 101");
        assert_eq!(transcodings(&w), [[(8, chosen)], [(chosen, 8)]]);
        assert_eq!(codec_for(&w, Side::B), amr(AmrBand::Wide, parameters));
    }
}

#[test]
fn a_format_that_both_sides_have_passes_and_the_other_one_is_transcoded() {
    let aligned = |number| format!("a=rtpmap:{number} AMR/8000\na=fmtp:{number} octet-align=1\n");
    let mut w = settings(&both_formats(AmrBand::Narrow)).begin();
    let invite = offer(&mut w, &audio(Who::A, "104 102 103", MOBILE));
    assert_eq!(formats(&invite), "104 102 103");
    let call = answer(&mut w, invite, &audio(Who::B, "103", &aligned(103)));
    assert_eq!((formats(&call.ok), transcodings(&w)), ("103".into(), [vec![], vec![]]));

    let mut w = settings(&both_formats(AmrBand::Narrow)).begin();
    let invite = offer(&mut w, &audio(Who::A, "102", "a=rtpmap:102 AMR/8000\n"));
    assert_eq!(formats(&invite), "102 111");
    let call = answer(&mut w, invite, &audio(Who::B, "111", &aligned(111)));
    assert!(!body(&call.ok).contains("octet-align"), "{}", body(&call.ok));
    assert_eq!(transcodings(&w), [[(102, 111)], [(111, 102)]]);
}

#[test]
fn formats_with_crc_or_interleaving_are_only_relayed() {
    for parameters in ["octet-align=1;crc=1", "interleaving=8", "mode-set=9"] {
        let mut w = settings(&[Pcma]).begin();
        let lines = format!("a=rtpmap:97 AMR/8000\na=fmtp:97 {parameters}\n");
        let invite = offer(&mut w, &audio(Who::A, "97", &lines));
        assert_eq!(formats(&invite), "97");
        assert!(body(&invite).contains(parameters));
    }
}
