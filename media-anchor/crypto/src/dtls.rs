//! DTLS-SRTP (RFC 5763, RFC 5764): a handshake on the media port agrees on the SRTP keys. The
//! fingerprint in the SDP authenticates the peer's certificate.
//!
//! Call order: [`Association::new`], then [`Association::connect`] if we are the client. Pass each
//! record that arrives to [`Association::handle`], and call [`Association::tick`] at
//! [`Association::deadline`]. After each of these calls, send what [`Association::poll`] returns
//! until it is empty. Only this file uses the DTLS library.
//!
//! Anybody can send records to a media port. Only the peer can complete a handshake with the
//! signalled certificate, so nothing else ends an association.

use std::fmt;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use rtc_dtls::config::{ClientAuthType, ConfigBuilder, ExtendedMasterSecretType, HandshakeConfig};
use rtc_dtls::crypto::Certificate;
use rtc_dtls::endpoint::{Endpoint, EndpointEvent};
use rtc_dtls::extension::extension_use_srtp::SrtpProtectionProfile;
use zeroize::Zeroizing;

use crate::{Fingerprint, MasterKey, Role, Suite, certificate};

/// Time before the first retransmission; it doubles with each further one (RFC 6347 §4.2.4.1).
const FLIGHT: Duration = Duration::from_millis(400);
/// Larger datagrams are ignored: no handshake record is this long.
const RECORD_MAX: usize = 16_384;
/// Number of addresses from which a server accepts handshakes at the same time. Beyond it the oldest
/// handshake is dropped.
const HANDSHAKES_MAX: usize = 8;
/// Time before a client whose handshake failed begins again.
const RETRY: Duration = Duration::from_secs(1);

/// Whether a datagram is a DTLS record (RFC 7983 §7).
pub fn is_dtls(data: &[u8]) -> bool {
    data.first().is_some_and(|first| (20..=63).contains(first))
}

/// Our certificate with its key. All nodes of a cluster share it, so that the fingerprint in a
/// call's SDP stays valid when another node takes the call over.
#[derive(Clone)]
pub struct Identity {
    certificate: Certificate,
    provider: Arc<dyn rtc_crypto::RTCCryptoProvider>,
}

impl Identity {
    /// Generates a self-signed certificate with a P-256 key.
    pub fn generate() -> Result<Identity, Error> {
        let provider = rtc_crypto::default_provider().map_err(Error::library)?;
        let certificate = Certificate::generate_self_signed_with_alg(
            vec!["sbc".to_owned()],
            &rcgen::PKCS_ECDSA_P256_SHA256,
            provider.crypto(),
        );
        Ok(Identity { certificate: certificate.map_err(Error::library)?, provider })
    }

    /// The certificate of a secret: the same on every node that has it.
    pub fn from_secret(secret: &[u8; 32]) -> Result<Identity, Error> {
        let provider = rtc_crypto::default_provider().map_err(Error::library)?;
        let (certificate, key) = certificate::derive(secret).map_err(Error::library)?;
        let scheme = rtc_crypto::SignatureScheme::EcdsaP256Sha256;
        let key = provider.crypto().import_signing_key(scheme, &key).map_err(Error::library)?;
        let certificate = Certificate::from_signing_key(vec![certificate.into()], key);
        Ok(Identity { certificate, provider })
    }

    pub fn fingerprint(&self) -> Fingerprint {
        let certificate = self.certificate.certificate.first();
        Fingerprint::of(certificate.map_or(&[], |c| c.as_ref()))
    }
}

impl PartialEq for Identity {
    fn eq(&self, other: &Identity) -> bool {
        self.certificate.certificate == other.certificate.certificate
    }
}

impl Eq for Identity {}

impl fmt::Debug for Identity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Identity({})", self.fingerprint())
    }
}

/// The SRTP keys that a handshake agreed on.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Keys {
    /// Protects the packets that we send.
    pub ours: MasterKey,
    /// Protects the packets that the peer sends.
    pub theirs: MasterKey,
}

/// The reason why a record or a handshake was refused. No error is final: a stranger can cause each
/// of them, and the peer may still complete its handshake.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    #[error("the peer's certificate does not have the fingerprint of its description")]
    Fingerprint,
    #[error("the peer supports none of our SRTP profiles")]
    Profile,
    #[error("{0}")]
    Library(String),
}

impl Error {
    fn library(error: impl fmt::Display) -> Error {
        Error::Library(error.to_string())
    }
}

/// One DTLS association on a media port.
pub struct Association {
    endpoint: Endpoint,
    client: Option<Arc<HandshakeConfig>>,
    theirs: Vec<Fingerprint>,
    /// The addresses with a handshake, the oldest first. A client has one. A server does not know
    /// which of them is the peer until one shows the right certificate.
    handshakes: Vec<SocketAddr>,
    /// The time at which a client retries its handshake.
    retry_at: Option<Instant>,
    /// The fingerprint of the peer's certificate, once a handshake has produced keys. `handshakes`
    /// then holds only that peer's address.
    agreed: Option<Fingerprint>,
}

impl Association {
    /// Creates an association. The peer's certificate must match one of `theirs`, the fingerprints
    /// of its SDP. `local` only appears in the library's transmit records.
    pub fn new(
        identity: &Identity,
        role: Role,
        theirs: Vec<Fingerprint>,
        local: SocketAddr,
    ) -> Result<Association, Error> {
        let config = |is_client| {
            // Certificates are self-signed. The fingerprint is checked once the handshake is
            // complete.
            let builder = ConfigBuilder::default()
                .with_crypto_provider(identity.provider.clone())
                .with_certificates(vec![identity.certificate.clone()])
                .with_srtp_protection_profiles(profiles())
                .with_client_auth(ClientAuthType::RequireAnyClientCert)
                .with_extended_master_secret(ExtendedMasterSecretType::Request)
                .with_insecure_skip_verify(true)
                .with_flight_interval(FLIGHT);
            builder.build(is_client, None).map(Arc::new).map_err(Error::library)
        };
        let (client, server) = match role {
            Role::Client => (Some(config(true)?), None),
            Role::Server => (None, Some(config(false)?)),
        };
        let protocol = rtc_shared::TransportProtocol::UDP;
        let endpoint = Endpoint::new(local, protocol, server);
        let (handshakes, retry_at) = (Vec::new(), None);
        Ok(Association { endpoint, client, theirs, handshakes, retry_at, agreed: None })
    }

    /// Changes the peer's fingerprints. Returns false if the peer has another certificate now and
    /// needs a new association.
    pub fn expect(&mut self, theirs: &[Fingerprint]) -> bool {
        let same = match &self.agreed {
            Some(agreed) => theirs.contains(agreed),
            None => self.theirs.iter().any(|known| theirs.contains(known)),
        };
        if same {
            self.theirs = theirs.to_vec();
        }
        same
    }

    /// Starts the handshake if we are the client. A call with another address restarts it there.
    pub fn connect(&mut self, now: Instant, peer: SocketAddr) -> Result<(), Error> {
        let Some(config) = self.client.clone().filter(|_| !self.is_done()) else { return Ok(()) };
        if self.handshakes.contains(&peer) {
            return Ok(());
        }
        self.begin(now, peer, config)
    }

    /// Begins a handshake as client, and drops the former one.
    fn begin(
        &mut self,
        now: Instant,
        peer: SocketAddr,
        config: Arc<HandshakeConfig>,
    ) -> Result<(), Error> {
        for former in std::mem::take(&mut self.handshakes) {
            let _closed = self.endpoint.stop(now, former);
        }
        while self.endpoint.poll_transmit().is_some() {}
        self.retry_at = None;
        self.handshakes.push(peer);
        self.endpoint.connect(now, peer, config, None).map_err(Error::library)
    }

    /// Handles a record that came from `from`. Returns the keys once, when the handshake completes.
    pub fn handle(
        &mut self,
        now: Instant,
        from: SocketAddr,
        data: &[u8],
    ) -> Result<Option<Keys>, Error> {
        if data.len() > RECORD_MAX || !self.admits(now, from, data) {
            return Ok(None);
        }
        let events = self.endpoint.read(now, from, None, data.into());
        if self.is_done() {
            // The library repeats our last flight if the peer has not received it.
            return Ok(None);
        }
        if self.client.is_some() && !self.is_running(from) {
            // The handshake was closed by an unauthenticated record, which a stranger may have
            // sent.
            self.retry_at = Some(now + RETRY);
        }
        let events = events.map_err(Error::library)?;
        if !events.iter().any(|event| matches!(event, EndpointEvent::HandshakeComplete)) {
            return Ok(None);
        }
        let (keys, agreed) = self.keys(from).inspect_err(|_| self.end(now, from))?;
        self.agreed = Some(agreed);
        for other in std::mem::replace(&mut self.handshakes, vec![from]) {
            if other != from {
                let _closed = self.endpoint.stop(now, other);
            }
        }
        Ok(Some(keys))
    }

    /// Whether to read a record. A server accepts a new address if the record begins a handshake.
    fn admits(&mut self, now: Instant, from: SocketAddr, data: &[u8]) -> bool {
        if self.client.is_some() {
            return self.is_running(from);
        }
        if self.handshakes.contains(&from) {
            return true;
        }
        if self.is_done() || !is_client_hello(data) {
            return false;
        }
        if self.handshakes.len() >= HANDSHAKES_MAX {
            let oldest = self.handshakes.remove(0);
            let _closed = self.endpoint.stop(now, oldest);
        }
        self.handshakes.push(from);
        true
    }

    fn is_running(&self, peer: SocketAddr) -> bool {
        self.endpoint.get_connection_state(peer).is_some()
    }

    /// Ends a handshake that failed. A client begins again later.
    fn end(&mut self, now: Instant, peer: SocketAddr) {
        let _closed = self.endpoint.stop(now, peer);
        if self.client.is_some() {
            self.retry_at = Some(now + RETRY);
        } else {
            self.handshakes.retain(|known| *known != peer);
        }
    }

    /// The next datagram to send, with its destination.
    pub fn poll(&mut self) -> Option<(SocketAddr, Vec<u8>)> {
        loop {
            let transmit = self.endpoint.poll_transmit()?;
            let to = transmit.transport.peer_addr;
            if self.handshakes.contains(&to) {
                return Some((to, transmit.message.to_vec()));
            }
        }
    }

    /// The time at which [`Association::tick`] is due.
    pub fn deadline(&self) -> Option<Instant> {
        let timeouts = self.handshakes.iter().filter_map(|peer| self.endpoint.poll_timeout(peer));
        timeouts.chain(self.retry_at).min().filter(|_| !self.is_done())
    }

    /// Retransmits what was not answered. A client whose handshake failed begins again.
    pub fn tick(&mut self, now: Instant) -> Result<(), Error> {
        if self.is_done() {
            return Ok(());
        }
        if self.retry_at.is_some_and(|at| at <= now)
            && let (Some(config), Some(peer)) = (self.client.clone(), self.handshakes.first())
        {
            return self.begin(now, *peer, config);
        }
        let mut result = Ok(());
        for peer in self.handshakes.clone() {
            if self.is_running(peer)
                && let Err(error) = self.endpoint.handle_timeout(peer, now)
            {
                self.end(now, peer);
                result = Err(Error::library(error));
            }
        }
        result
    }

    pub fn is_done(&self) -> bool {
        self.agreed.is_some()
    }

    /// Exports the keys of a complete handshake (RFC 5764 §4.2) after checking the certificate.
    fn keys(&self, peer: SocketAddr) -> Result<(Keys, Fingerprint), Error> {
        let state = self.endpoint.get_connection_state(peer).ok_or(Error::Profile)?;
        let certificate = state.peer_certificates.first().ok_or(Error::Fingerprint)?;
        let agreed = self.theirs.iter().find(|fingerprint| fingerprint.fits(certificate));
        let agreed = agreed.ok_or(Error::Fingerprint)?.clone();
        let suite = Suite::from_dtls_profile(state.srtp_protection_profile() as u16);
        let suite = suite.ok_or(Error::Profile)?;
        let (key, salt) = (suite.key_len(), suite.salt_len());
        let label = "EXTRACTOR-dtls_srtp";
        let material = state.export_keying_material(label, &[], 2 * (key + salt));
        let material = material.map_err(Error::library)?;
        let part = |from: usize, len: usize| material.as_ref().get(from..from + len);
        let master = |side: usize| {
            let (key, salt) = (part(side * key, key)?, part(2 * key + side * salt, salt)?);
            MasterKey::new(suite, &Zeroizing::new([key, salt].concat()))
        };
        let (client, server) = (master(0).ok_or(Error::Profile)?, master(1).ok_or(Error::Profile)?);
        let keys = match self.client {
            Some(_) => Keys { ours: client, theirs: server },
            None => Keys { ours: server, theirs: client },
        };
        Ok((keys, agreed))
    }
}

/// Whether a record begins a handshake (RFC 6347 §4.1, §4.2.2).
pub fn is_client_hello(data: &[u8]) -> bool {
    const HANDSHAKE: u8 = 22;
    const CLIENT_HELLO: u8 = 1;
    data.first() == Some(&HANDSHAKE) && data.get(13) == Some(&CLIENT_HELLO)
}

/// Our SRTP profiles, the preferred one first.
fn profiles() -> Vec<SrtpProtectionProfile> {
    Suite::ALL.into_iter().map(|suite| suite.dtls_profile().into()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn address(port: u16) -> SocketAddr {
        ([192, 0, 2, 1], port).into()
    }

    /// Carries records between two associations until both are quiet. Returns the result of each.
    fn shake(a: &mut Association, b: &mut Association) -> [Result<Option<Keys>, Error>; 2] {
        let now = Instant::now();
        let mut keys = [Ok(None), Ok(None)];
        a.connect(now, address(2)).unwrap();
        for _ in 0..20 {
            while let Some((_, data)) = a.poll() {
                let got = b.handle(now, address(1), &data);
                if !matches!(got, Ok(None)) {
                    keys[1] = got;
                }
            }
            while let Some((_, data)) = b.poll() {
                let got = a.handle(now, address(2), &data);
                if !matches!(got, Ok(None)) {
                    keys[0] = got;
                }
            }
        }
        keys
    }

    /// A client and a server that know each other's certificates.
    fn pair() -> (Association, Association) {
        let (one, two) = (Identity::generate().unwrap(), Identity::generate().unwrap());
        let theirs = |identity: &Identity| vec![identity.fingerprint()];
        let a = Association::new(&one, Role::Client, theirs(&two), address(1)).unwrap();
        let b = Association::new(&two, Role::Server, theirs(&one), address(2)).unwrap();
        (a, b)
    }

    /// A plaintext alert: close_notify.
    const CLOSE: &[u8] = &[21, 0xfe, 0xfd, 0, 0, 0, 0, 0, 0, 0, 99, 0, 2, 1, 0];

    #[test]
    fn both_sides_get_the_same_keys() {
        let (one, two) = (Identity::generate().unwrap(), Identity::from_secret(&[7; 32]).unwrap());
        let again = Identity::from_secret(&[7; 32]).unwrap();
        assert_eq!(two.fingerprint(), again.fingerprint(), "the same on every node");
        let theirs = |identity: &Identity| vec![identity.fingerprint()];
        let mut a = Association::new(&one, Role::Client, theirs(&two), address(1)).unwrap();
        let mut b = Association::new(&again, Role::Server, theirs(&one), address(2)).unwrap();
        let [Ok(Some(a)), Ok(Some(b))] = shake(&mut a, &mut b) else { panic!("no keys") };
        assert_eq!((&a.ours, &a.theirs), (&b.theirs, &b.ours));
        assert_ne!(a.ours, a.theirs);
        assert_eq!(a.ours.suite(), Suite::AeadAes256Gcm);
    }

    #[test]
    fn rfc5763_5_another_certificate_than_signalled_gives_no_keys() {
        let (one, two) = (Identity::generate().unwrap(), Identity::generate().unwrap());
        let mut a =
            Association::new(&one, Role::Client, vec![one.fingerprint()], address(1)).unwrap();
        let mut b =
            Association::new(&two, Role::Server, vec![one.fingerprint()], address(2)).unwrap();
        assert_eq!(shake(&mut a, &mut b)[0], Err(Error::Fingerprint));
    }

    #[test]
    fn a_handshake_of_a_stranger_does_not_stop_that_of_the_peer() {
        let now = Instant::now();
        let (mut a, mut b) = pair();
        a.connect(now, address(2)).unwrap();
        let (_, hello) = a.poll().unwrap();
        assert_eq!(b.handle(now, address(1), &hello), Ok(None));
        // A stranger completes a handshake with its own certificate, between two records.
        let nobody = Identity::generate().unwrap();
        let mut stranger =
            Association::new(&nobody, Role::Client, Vec::new(), address(66)).unwrap();
        stranger.connect(now, address(2)).unwrap();
        let mut answers = Vec::new();
        let mut refused = false;
        for _ in 0..10 {
            while let Some((_, data)) = stranger.poll() {
                refused |= b.handle(now, address(66), &data) == Err(Error::Fingerprint);
            }
            while let Some((to, data)) = b.poll() {
                if to == address(66) {
                    let _ = stranger.handle(now, address(2), &data);
                } else {
                    answers.push(data);
                }
            }
        }
        assert!(refused && !b.is_done());
        assert_eq!(b.handle(now, address(67), CLOSE), Ok(None));
        for data in answers {
            a.handle(now, address(2), &data).unwrap();
        }
        let [Ok(Some(a)), Ok(Some(b))] = shake(&mut a, &mut b) else { panic!("no keys") };
        assert_eq!(a.ours, b.theirs);
    }

    #[test]
    fn a_client_begins_again_after_a_forged_close() {
        let now = Instant::now();
        let (mut a, mut b) = pair();
        a.connect(now, address(2)).unwrap();
        while a.poll().is_some() {}
        assert_eq!(a.handle(now, address(2), CLOSE), Ok(None));
        while a.poll().is_some() {}
        assert_eq!(a.deadline(), Some(now + RETRY));
        a.tick(now + RETRY).unwrap();
        assert!(matches!(shake(&mut a, &mut b), [Ok(Some(_)), Ok(Some(_))]));
    }

    proptest! {
        #![proptest_config(ProptestConfig { cases: 100, failure_persistence: None, ..ProptestConfig::default() })]

        /// Somebody sends damaged copies of the records before the records themselves.
        #[test]
        fn damaged_records_do_no_harm(
            damages in proptest::collection::vec((any::<u16>(), any::<u8>(), any::<bool>()), 40),
        ) {
            let now = Instant::now();
            let (mut a, mut b) = pair();
            a.connect(now, address(2)).unwrap();
            let mut damages = damages.into_iter();
            for _ in 0..10 {
                for to_b in [true, false] {
                    let (from, to) = if to_b { (&mut a, &mut b) } else { (&mut b, &mut a) };
                    while let Some((_, data)) = from.poll() {
                        let source = address(if to_b { 1 } else { 2 });
                        if let Some((at, with, cut)) = damages.next() {
                            let mut damaged = data.clone();
                            let at = usize::from(at) % damaged.len();
                            damaged[at] ^= with;
                            damaged.truncate(if cut { at } else { data.len() });
                            let _ = to.handle(now, source, &damaged);
                        }
                        let _ = to.handle(now, source, &data);
                    }
                }
            }
        }
    }

    #[test]
    fn garbage_does_not_end_a_handshake() {
        let now = Instant::now();
        let (mut a, mut b) = pair();
        a.connect(now, address(2)).unwrap();
        let (_, hello) = a.poll().unwrap();
        b.handle(now, address(1), &hello).unwrap();
        for (association, from) in [(&mut a, 2), (&mut b, 1)] {
            for garbage in [&hello[..20], &[22; 40], &[20], &CLOSE[..14]] {
                let _ = association.handle(now, address(from), garbage);
            }
        }
        assert!(matches!(shake(&mut a, &mut b), [Ok(Some(_)), Ok(Some(_))]));
    }
}
