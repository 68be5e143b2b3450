//! The guard counts the wrong passwords that the core registrar refuses through the registration cache.

use std::sync::Arc;
use std::time::Instant;

use super::cache::{CHALLENGE, CONTACT, CREDENTIALS, cache_settings, grant, resolve};
use super::users::register;
use super::world::*;
use crate::guard::{Guard, GuardConfig};
use crate::registrar::UpstreamMode;

#[test]
fn a_new_nonce_counts_as_a_wrong_password_only_if_the_retry_is_challenged_too() {
    let mut settings = cache_settings(UpstreamMode::Mirror, None);
    let guard = Arc::new(Guard::new(GuardConfig::default(), Instant::now()));
    settings.guard = Some(guard.clone());
    let mut w = settings.begin();
    let fresh = CHALLENGE.replace("n1", "n2");
    let steps = [
        (Some(&*fresh), false),
        (None, false),
        (Some(&*fresh), false),
        (Some(&*fresh), true),
        (None, false),
        (Some(CHALLENGE), true),
    ];
    for (cseq, (challenge, counts)) in (1..).zip(steps) {
        register(&mut w, Who::B, cseq, &format!("{CONTACT}{CREDENTIALS}"));
        resolve(&mut w);
        let request = w.expect(Who::A, "REGISTER");
        match challenge {
            Some(challenge) => w.answer(Who::A, &request, 401, "core", challenge),
            None => grant(&mut w, &request, 60),
        }
        w.expect(Who::B, if challenge.is_some() { "401" } else { "200" });
        assert_eq!(guard.wrong_passwords(Who::B.addr().ip()).is_some(), counts, "step {cseq}");
    }
}
