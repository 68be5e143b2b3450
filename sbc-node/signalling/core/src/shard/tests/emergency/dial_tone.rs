//! A phone of a shared line needs its seizure for a dial tone, before it can dial an emergency number.

use std::time::Duration;

use super::super::hoster::last_status;
use super::super::world::Who;
use super::stage::Stage;
use super::{Mode, State};

#[test]
fn overload_sheds_the_seizure_of_a_stranger_but_not_that_of_a_registered_phone() {
    let mut s = Stage::new(Mode::Phone, State::LogBacklog);
    let guard = s.w.config.guard.clone().unwrap();
    // The guard of this state is new, and has not seen the REGISTER.
    guard.registered(s.w.now, &s.flow, s.w.now + Duration::from_secs(60));
    s.headers = "Event: line-seize\n";
    s.sends(Who::C.flow(), "SUBSCRIBE", "sip:bob@example.com", "guessed");
    assert_eq!(last_status(&s.w, Who::C), Some(503));
    // This node has no lines of its own, so the seizure goes on to the PBX.
    s.sends(s.flow, "SUBSCRIBE", "sip:bob@example.com", "secret");
    s.w.expect(Who::A, "SUBSCRIBE");
}
