//! `<Gather>`.

use super::*;

/// Sends each key by INFO, one in each frame.
fn presses(w: &mut World, keys: &str) {
    for key in keys.chars() {
        let seq = 2_000 + u32::try_from(w.sip.len()).unwrap();
        let kind = "Content-Type: application/dtmf-relay\r\n";
        let info = request("INFO", (NUMBER, ";tag=7"), seq, kind, &format!("Signal={key}\r\n"));
        w.handle(Input::Sip(Box::new(info)));
        w.frames(1);
    }
}

#[test]
fn the_digits_end_with_their_number_the_finish_key_or_the_timeout() {
    for (attributes, keys, frames, wanted) in [
        ("numDigits='2'", "123", 0, Some(("twiml", "12", ""))),
        ("", "1*#", 0, Some(("twiml", "1*", "#"))),
        ("finishOnKey='*'", "#1*", 0, Some(("twiml", "#1", "*"))),
        ("finishOnKey='' timeout='1'", "1#", 50, Some(("twiml", "1#", ""))),
        ("timeout='1'", "1", 48, None),
        ("timeout='1'", "", 50, Some(("next", "", ""))),
        ("", "#", 0, Some(("next", "", ""))),
        ("timeout='1' actionOnEmptyResult='true'", "", 50, Some(("twiml", "", ""))),
    ] {
        let mut w =
            with(&format!("<Gather action='/twiml' {attributes}/><Redirect>/next</Redirect>"));
        w.acknowledged();
        presses(&mut w, keys);
        w.frames(frames);
        let asked = w.fetch();
        let asked = asked.as_ref().map(|Request { target, fields, .. }| {
            let field = |name| fields.get(name).map_or("", String::as_str);
            (target.url.rsplit('/').next().unwrap(), field("Digits"), field("FinishedOnKey"))
        });
        assert_eq!(asked, wanted, "{attributes} {keys}");
    }
}

#[test]
fn a_digit_stops_the_prompts_of_its_gather_and_no_other_verb() {
    let mut w = with("<Say>a</Say><Gather numDigits='2'><Say>b</Say><Say>c</Say></Gather>");
    w.clip(Ok(vec![1; 1_600]));
    w.acknowledged();
    presses(&mut w, "9");
    w.frames(20);
    assert_eq!(w.played().iter().filter(|sample| **sample == 1).count(), 1_600);
    w.clip(Ok(vec![2; 80_000]));
    w.frames(5);
    presses(&mut w, "1");
    assert!(w.played().contains(&2));
    w.frames(200);
    assert!(!w.played().contains(&2) && w.fetch().is_none());
    assert!(!w.script.iter().any(|command| matches!(command, ScriptCommand::Load(_))));
    presses(&mut w, "2");
    assert_eq!(w.fetch().expect("the action").fields["Digits"], "12");
}

#[test]
fn the_timeout_begins_after_the_prompts_and_the_next_node_gathers_too() {
    let mut w = with("<Gather numDigits='1' timeout='1'><Pause length='2'/></Gather><Redirect/>");
    w.acknowledged();
    let stored = serde_json::to_vec(&w.row()).unwrap();
    w.frames(149);
    assert!(w.fetch().is_none());
    w.frames(1);
    assert!(!w.fetch().expect("the next verb").fields.contains_key("Digits"));

    let mut next = World::next_node(Some(serde_json::from_slice(&stored).unwrap()));
    presses(&mut next, "5");
    assert_eq!(next.fetch().expect("the action").fields["Digits"], "5");
}
