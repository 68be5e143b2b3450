//! rtpengine as the relay under test.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use data_encoding::BASE64;
use media_crypto::{MasterKey, Suite};

use crate::Relay;
use crate::clock;
use crate::load::Call;
use crate::rtpengine::Rtpengine;

/// The key of all endpoints that use SRTP.
fn key() -> MasterKey {
    MasterKey::generate(Suite::AesCm128HmacSha1_80, |bytes| bytes.fill(2))
}

/// Starts rtpengine on loopback; `None` if it is not installed. With `encrypts`, side A of each call
/// uses SRTP.
pub(crate) fn start(encrypts: bool) -> Option<Rtpengine> {
    let sides = [IpAddr::from([127, 0, 0, 32]); 2];
    let mut relay = Rtpengine::new(Rtpengine::spawn(sides, None)?, sides);
    relay.key = encrypts.then(|| (key().suite().name(), BASE64.encode(key().expose())));
    Some(relay)
}

impl Relay for Rtpengine {
    fn call(&mut self, index: usize, a: SocketAddr, b: SocketAddr) -> Call {
        let [to_a, to_b] = Rtpengine::call(self, index, a, b).expect("rtpengine takes the call");
        Call { to_a, to_b, key: self.key.as_ref().map(|_| key()) }
    }

    fn cpu(&self) -> Duration {
        clock::threads(self.pid(), |_| true)
    }
}
