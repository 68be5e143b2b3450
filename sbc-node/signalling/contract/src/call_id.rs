//! The cluster-wide id of a call.

use std::fmt;
use std::str::FromStr;

use data_encoding::HEXLOWER;

/// The id of a call in the whole cluster: random, chosen by the node that received the INVITE.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct CallId(pub u64);

impl CallId {
    /// The id as 16 hexadecimal digits in ASCII.
    pub fn text(self) -> [u8; 16] {
        let mut text = [0; 16];
        HEXLOWER.encode_mut(&self.0.to_be_bytes(), &mut text);
        text
    }
}

impl fmt::Display for CallId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(std::str::from_utf8(&self.text()).unwrap_or_default())
    }
}

impl FromStr for CallId {
    type Err = std::num::ParseIntError;

    /// Parses the hexadecimal digits that `Display` writes, or the `callSid` that a bot has for them.
    fn from_str(s: &str) -> Result<Self, Self::Err> {
        u64::from_str_radix(sbc_bot_types::call_id_of(s), 16).map(CallId)
    }
}
