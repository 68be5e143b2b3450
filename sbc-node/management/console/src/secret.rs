//! Random values, hashes and encryption for cookies, tokens and passwords.

use data_encoding::BASE64URL_NOPAD;
use ring::aead::{Aad, CHACHA20_POLY1305, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use ring::digest::{Context, Digest, SHA256};
use ring::rand::{SecureRandom as _, SystemRandom};

/// # Panics
/// If the system has no source of randomness. TLS could not work there either.
pub(crate) fn random<const N: usize>() -> [u8; N] {
    let mut bytes = [0; N];
    SystemRandom::new().fill(&mut bytes).expect("the system gives random bytes");
    bytes
}

/// SHA-256 in hexadecimal digits. Hashes of one text for two purposes are unrelated.
pub(crate) fn hash(purpose: &str, text: &str) -> String {
    data_encoding::HEXLOWER.encode(digest(purpose, text).as_ref())
}

fn digest(purpose: &str, text: &str) -> Digest {
    let mut context = Context::new(&SHA256);
    for part in [purpose, ":", text] {
        context.update(part.as_bytes());
    }
    context.finish()
}

/// Compares hashes, so that the time reveals nothing about either text.
pub(crate) fn same(one: &str, other: &str) -> bool {
    hash("compare", one) == hash("compare", other)
}

/// Encrypts a secret that a page has to send back. The key comes from the session's cookie, so every node
/// can open the secret, and nobody can who has only the page.
pub(crate) struct SessionKey(LessSafeKey);

impl SessionKey {
    pub(crate) fn new(cookie: &str) -> SessionKey {
        let key = UnboundKey::new(&CHACHA20_POLY1305, digest("session key", cookie).as_ref());
        SessionKey(LessSafeKey::new(key.expect("SHA-256 has the length of a key")))
    }

    pub(crate) fn seal(&self, secret: &str) -> String {
        let nonce = random::<NONCE_LEN>();
        let mut data = secret.as_bytes().to_vec();
        self.0
            .seal_in_place_append_tag(Nonce::assume_unique_for_key(nonce), Aad::empty(), &mut data)
            .expect("a form is shorter than the limit of the cipher");
        BASE64URL_NOPAD.encode(&[&nonce[..], &data[..]].concat())
    }

    /// `None` if the text was altered, or sealed in another session.
    pub(crate) fn open(&self, sealed: &str) -> Option<String> {
        let mut bytes = BASE64URL_NOPAD.decode(sealed.as_bytes()).ok()?;
        let (nonce, data) = bytes.split_first_chunk_mut::<NONCE_LEN>()?;
        let secret = self.0.open_in_place(Nonce::assume_unique_for_key(*nonce), Aad::empty(), data);
        String::from_utf8(secret.ok()?.to_vec()).ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_session_that_sealed_a_secret_opens_it() {
        let sealed = SessionKey::new("one").seal(" pässword ");
        assert_eq!(SessionKey::new("one").open(&sealed).as_deref(), Some(" pässword "));
        assert_eq!(SessionKey::new("two").open(&sealed), None);
        assert_eq!(SessionKey::new("one").open("AAAA"), None);
    }
}
