//! Phones behind NAT, through a whole shard: where responses and requests to them go.

use super::basic::{SDP_A, invite_text, sdp};
use super::users::{register, settings};
use super::world::*;
use crate::contract::Input;
use crate::net::{Flow, Transport};

/// A message of the phone at B, whose NAT has given it another port than its Via says.
fn from_behind_nat(w: &mut World, text: &str) {
    let flow = Flow { remote: "192.0.2.1:40000".parse().unwrap(), ..Who::B.flow() };
    let data = wire_form(text).into();
    w.input(Input::Message { flow, data });
}

#[test]
fn rfc3581_4_a_phone_behind_nat_is_answered_where_it_sent_from_without_rport_too() {
    for (symmetric, port) in [(true, 40_000), (false, 5062)] {
        let mut settings = settings(false);
        settings.one.symmetric = symmetric;
        let mut w = settings.begin();
        let branch = w.branch();
        let register = format!(
            "REGISTER sip:example.com SIP/2.0\nVia: SIP/2.0/UDP 192.168.1.5:5062;branch={branch}\n\
             Max-Forwards: 70\nFrom: <sip:bob@example.com>;tag=r\nTo: <sip:bob@example.com>\n\
             Call-ID: reg-1\nCSeq: 1 REGISTER\nContact: <sip:bob@192.168.1.5:5062>\n"
        );
        from_behind_nat(&mut w, &register);
        w.expect(Who::B, "200");
        assert_eq!(w.sent_to.unwrap().port(), port);
        // Refusals go there too.
        let invite = invite_text(&mut w, &format!("Require: wings\n{}", sdp(SDP_A)))
            .replacen("10.0.0.1:5060", "192.168.1.5:5062", 1)
            .replace(";rport", "");
        from_behind_nat(&mut w, &invite);
        w.expect(Who::B, "420");
        assert_eq!(w.sent_to.unwrap().port(), port);
    }
}

#[test]
fn rfc3261_18_2_2_a_trunk_without_rport_is_answered_at_the_port_of_its_via() {
    let mut w = settings(false).begin();
    let text = invite_text(&mut w, &sdp(SDP_A)).replace(";rport", "");
    let via = text.lines().find(|l| l.starts_with("Via")).unwrap().to_owned();
    // The trunk listens on another port than it sends from, and its Via has a private address.
    let text = text.replace(&via, "Via: SIP/2.0/UDP 172.16.0.1:5060;branch=z9hG4bKtrunk");
    let flow = Flow { remote: "10.0.0.1:40000".parse().unwrap(), ..Who::A.flow() };
    let data = wire_form(&text).into();
    w.input(Input::Message { flow, data });
    w.until(Who::A);
    w.got(Who::A);
    assert_eq!(w.sent_to, Some(Who::A.addr()));
}

/// A phone behind NAT accepts no connections. It can be reached only by the flow that
/// it has opened.
#[test]
fn a_phone_is_called_by_udp_however_large_the_invite() {
    let mut w = settings(false).begin();
    register(&mut w, Who::B, 1, "Contact: <sip:bob@192.168.1.5:5062>\n");
    w.expect(Who::B, "200");
    let long = format!("{SDP_A}a=x-long:{}\n", "x".repeat(2_000));
    let invite = w.a_calls(&sdp(&long));
    assert!(invite.as_bytes().len() > 1_300);
    assert_eq!(w.sent_by.last().map(|(_, by)| *by), Some(Transport::Udp));
}
