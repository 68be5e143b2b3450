//! DTLS attributes of SDP: certificate fingerprint and handshake role.

use std::fmt;

use ring::digest;

/// The value of `a=fingerprint` (RFC 8122 §5): a hash of the peer's certificate.
#[derive(Clone, PartialEq, Eq, Hash)]
pub struct Fingerprint {
    algorithm: Hash,
    value: Vec<u8>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Hash {
    Sha1,
    Sha256,
    Sha384,
    Sha512,
}

impl Hash {
    const ALL: [(Hash, &str); 4] = [
        (Hash::Sha256, "sha-256"),
        (Hash::Sha384, "sha-384"),
        (Hash::Sha512, "sha-512"),
        (Hash::Sha1, "sha-1"),
    ];

    fn of(self, data: &[u8]) -> Vec<u8> {
        let algorithm = match self {
            Hash::Sha1 => &digest::SHA1_FOR_LEGACY_USE_ONLY,
            Hash::Sha256 => &digest::SHA256,
            Hash::Sha384 => &digest::SHA384,
            Hash::Sha512 => &digest::SHA512,
        };
        digest::digest(algorithm, data).as_ref().to_vec()
    }
}

impl Fingerprint {
    /// Parses the value of `a=fingerprint`. `None` if it is malformed or its hash is not supported.
    pub fn parse(text: &str) -> Option<Fingerprint> {
        let (name, value) = text.trim().split_once(' ')?;
        let (algorithm, _) = Hash::ALL.into_iter().find(|(_, n)| n.eq_ignore_ascii_case(name))?;
        let bytes = value.trim().split(':').map(|pair| {
            let digits = pair.len() == 2 && pair.bytes().all(|b| b.is_ascii_hexdigit());
            digits.then(|| u8::from_str_radix(pair, 16).ok()).flatten()
        });
        let value: Vec<u8> = bytes.collect::<Option<_>>()?;
        (value.len() == algorithm.of(&[]).len()).then_some(Fingerprint { algorithm, value })
    }

    /// The SHA-256 fingerprint of a DER certificate.
    pub fn of(certificate: &[u8]) -> Fingerprint {
        Fingerprint { algorithm: Hash::Sha256, value: Hash::Sha256.of(certificate) }
    }

    /// Whether a DER certificate has this fingerprint.
    pub fn fits(&self, certificate: &[u8]) -> bool {
        self.algorithm.of(certificate) == self.value
    }
}

impl fmt::Display for Fingerprint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name = Hash::ALL.iter().find(|(a, _)| *a == self.algorithm).map_or("", |(_, n)| n);
        f.write_str(name)?;
        for (n, byte) in self.value.iter().enumerate() {
            write!(f, "{}{byte:02X}", if n == 0 { ' ' } else { ':' })?;
        }
        Ok(())
    }
}

impl fmt::Debug for Fingerprint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// The role in the DTLS handshake. The client begins it (`a=setup:active`).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Role {
    Client,
    Server,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rfc8122_5_fingerprints_are_read_and_written() {
        let text = "sha-1 4A:AD:B9:B1:3F:82:18:3B:54:02:12:DF:3E:5D:49:6B:19:E5:7C:AB";
        assert_eq!(Fingerprint::parse(text).unwrap().to_string(), text);
        assert!(Fingerprint::parse(&text.to_lowercase()).is_some());
        for bad in ["sha-256 4A:AD", "md5 4A:AD", "sha-1", "sha-1 4AADB9", "sha-1 +A:AD"] {
            assert_eq!(Fingerprint::parse(bad), None, "{bad}");
        }
    }
}
