//! Phones that sleep until a push notification wakes them (RFC 8599): their Contact names the push
//! service and the device there.

use std::time::Duration;

use crate::sip::UriRef;

/// The settings for waking phones.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PushPolicy {
    /// The push services that the operator's server reaches, such as `apns` and `fcm`.
    pub providers: Vec<Box<str>>,
    /// The time for which a call waits for the phone to register.
    pub wait: Duration,
}

impl PushPolicy {
    pub(super) fn knows(&self, provider: &str) -> bool {
        self.providers.iter().any(|known| known.eq_ignore_ascii_case(provider))
    }
}

/// The data by which a push service finds a phone. `Debug` omits the device token: whoever has it
/// can disturb the phone.
#[derive(Clone, PartialEq, Eq)]
pub struct PushTarget {
    pub provider: Box<str>,
    pub param: Box<str>,
    /// The phone's identifier at the service (`pn-prid`).
    pub device: Box<str>,
}

impl std::fmt::Debug for PushTarget {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("PushTarget").field("provider", &self.provider).finish_non_exhaustive()
    }
}

impl PushTarget {
    /// The push service that a Contact names; `None` if a push cannot reach the phone.
    pub(super) fn of(contact: &str) -> Option<PushTarget> {
        // A quick check first: few contacts have push parameters.
        memchr::memmem::find(contact.as_bytes(), b"pn-")?;
        let uri = UriRef::parse(contact).ok()?;
        let param = |name| uri.params().get(name).filter(|value| !value.is_empty());
        Some(PushTarget {
            provider: param("pn-provider")?.into(),
            param: param("pn-param").unwrap_or_default().into(),
            device: param("pn-prid")?.into(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rfc8599_a_contact_names_its_push_service() {
        let contact = "sip:alice@192.0.2.1;pn-provider=acme;pn-param=acme-param;pn-prid=ZTY4ZDJl";
        let target = PushTarget::of(contact).expect("a target");
        assert_eq!((&*target.provider, &*target.param), ("acme", "acme-param"));
        assert_eq!(&*target.device, "ZTY4ZDJl");
        assert!(!format!("{target:?}").contains("ZTY4"));
        for other in ["sip:alice@192.0.2.1", "sip:alice@192.0.2.1;pn-provider", "sip:pn-prid@x"] {
            assert_eq!(PushTarget::of(other), None, "{other}");
        }
    }
}
