//! Entry points for fuzzing the parsers of this crate. The product does not use them.

use sbc_contract::passport;
use sbc_files::tables::Text;

use crate::decks::file;
use crate::services::control::decision;
#[cfg(feature = "full")]
pub use crate::services::ldap::fuzz_ldap;
#[cfg(feature = "full")]
pub use crate::services::memcached::fuzz_memcached;
pub use crate::users::radius::packet::fuzz::fuzz_radius;

/// Data of other systems about calls: signatures of callers, decisions of applications, prices of
/// carriers, lists of callers.
pub fn fuzz_policy(data: &[u8]) {
    let text = String::from_utf8_lossy(data);
    if let Some(passport) = passport::read(&text) {
        assert!(text.contains(&passport.signed));
    }
    if let Ok(sbc_contract::consult::Decision::Route(targets)) = decision(data) {
        assert!(!targets.is_empty());
    }
    if let Ok(text) = Text::of(data.to_vec())
        && let Ok(table) = file::parse(&text)
    {
        assert!(!table.is_empty());
    }
    if let Ok(text) = Text::of(data.to_vec()) {
        let list = sbc_lists::callers::parse(&text, &Default::default());
        assert!(list.set.len() <= text.text.len());
    }
}
