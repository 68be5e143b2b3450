//! The properties that hold for any request and any document.

use bytes::Bytes;
use sbc_contract::registrar::{RegistrarPolicy, Users};

use crate::address::Address;
use crate::compile::{Author, compile, compile_services};
use crate::request::{Effect, Request, Verb};

/// The input is a URL, a body and a document, with a zero byte between them. Nothing panics, a stored
/// document can be stored again, and a repeated change has no further effect (RFC 4825 §7.4, §7.5).
pub fn fuzz_xcap(data: &[u8]) {
    let mut parts = data.splitn(3, |byte| *byte == 0);
    let [url, body, document] = [(); 3].map(|()| parts.next().unwrap_or_default());
    let Ok(address) = Address::parse(&String::from_utf8_lossy(url)) else { return };
    let whole = Address { selector: None, ..address.clone() };
    let stored = written(Verb::Put, &whole, document, None).flatten();
    written(Verb::Get, &address, b"", stored.as_deref());
    for verb in [Verb::Put, Verb::Delete] {
        let Some(Some(text)) = written(verb, &address, body, stored.as_deref()) else { continue };
        let unchanged = Some(Some(text.clone()));
        assert_eq!(written(Verb::Put, &whole, text.as_bytes(), None), unchanged);
        let again = written(verb, &address, body, Some(&text));
        assert_eq!(again, if verb == Verb::Put { unchanged } else { None });
    }
    let (policy, users) = (RegistrarPolicy::default(), Users::default());
    let author = Author { aor: "bob@example.com", policy: &policy, users: &users };
    compile(author, &String::from_utf8_lossy(document), &String::from_utf8_lossy(body), 0);
    compile_services(author, &String::from_utf8_lossy(document), &String::from_utf8_lossy(body));
}

/// The next text of the document; `None` if the request writes nothing.
fn written(verb: Verb, to: &Address, body: &[u8], stored: Option<&str>) -> Option<Option<String>> {
    let mut request = Request {
        verb,
        address: to.clone(),
        content_type: String::new(),
        if_match: String::new(),
        if_none_match: String::new(),
        body: Bytes::copy_from_slice(body),
    };
    request.content_type = request.media_type().to_owned();
    match request.apply(stored).ok()?.effect {
        Effect::Write(text) => Some(text),
        Effect::Read(_) => None,
    }
}
