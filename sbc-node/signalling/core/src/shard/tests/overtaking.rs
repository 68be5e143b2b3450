//! Requests of a core registrar (A) that overtake its answer to the REGISTER of a phone (B).

use super::basic::invite_text;
use super::cache::{CHALLENGE, CONTACT, cache_settings, grant, resolve};
use super::hoster::pass_on;
use super::users::register;
use super::world::*;
use crate::registrar::UpstreamMode;

#[test]
fn a_request_of_the_core_that_overtakes_its_answer_waits_for_it() {
    for status in [200, 401] {
        let mut settings = cache_settings(UpstreamMode::Contact, None);
        settings.pbx.route_options = true;
        let mut w = settings.begin();
        register(&mut w, Who::B, 1, CONTACT);
        resolve(&mut w);
        let upstream = w.expect(Who::A, "REGISTER");
        let uri = upstream.contact().unwrap().unwrap().uri_str;
        let options = invite_text(&mut w, "").replace("INVITE", "OPTIONS");
        let (_, rest) = options.split_once('\n').unwrap();
        w.says(Who::A, &format!("OPTIONS {uri} SIP/2.0\n{rest}"));
        pass_on(&mut w);
        w.nothing(Who::A);
        if status == 200 {
            grant(&mut w, &upstream, 3600);
            pass_on(&mut w);
            w.expect(Who::B, "200");
            w.expect(Who::B, "OPTIONS");
        } else {
            w.answer(Who::A, &upstream, status, "core", CHALLENGE);
            pass_on(&mut w);
            // The user has no contact, so the route goes on.
            w.expect(Who::C, "OPTIONS");
        }
    }
}
