//! The reason why a REGISTER was refused, worded for operators. The phone learns much less: a
//! response that reveals which users exist would help to guess passwords.

use super::{Registrar, RegistrarReply};
use crate::digest::Credentials;
use crate::sip::{HeaderName, Message, reason_phrase};

impl Registrar {
    /// The reason why a request got this answer. `None` if nothing is wrong: the request was
    /// carried out, or the answer only makes the phone retry it.
    pub fn why_refused(&self, message: &Message, answer: &RegistrarReply) -> Option<String> {
        match answer.status {
            // Too short an expiry: the phone asks for a longer one.
            ..300 | 423 => None,
            401 | 407 if answer.is_locked => Some("the user is locked".to_owned()),
            401 | 407 if answer.wrong_password => Some(self.wrong_credentials(message)),
            401 | 407 => self.other_realm(message),
            403 | 404 => Some(self.wrong_address(message)),
            status if answer.reason.is_empty() => Some(reason_phrase(status).to_owned()),
            _ => Some(answer.reason.to_owned()),
        }
    }

    fn wrong_credentials(&self, message: &Message) -> String {
        let Some(said) = credentials(message) else { return "wrong password".to_owned() };
        let name = match self.tenant_in(&said) {
            Some(tenant) => format!("{}@{tenant}", said.username),
            None => said.username.to_owned(),
        };
        if self.users.get(&name).is_some() {
            return format!("wrong password for the user {name}");
        }
        match self.remote {
            Some(_) => format!("wrong user name or password: {name}"),
            None => format!("there is no user {name}"),
        }
    }

    /// The reason if the phone's credentials are for another realm, so that it is challenged again
    /// and again.
    fn other_realm(&self, message: &Message) -> Option<String> {
        let own = &self.policy.auth.as_ref()?.realm;
        let said = credentials(message).filter(|said| said.realm != own)?;
        if self.tenant_in(&said).is_some() {
            return None;
        }
        Some(format!("the password is for the realm {}, and ours is {own}", said.realm))
    }

    fn tenant_in(&self, said: &Credentials<'_>) -> Option<&str> {
        self.guard.as_ref()?.tenant_of_realm(said.realm)
    }

    fn wrong_address(&self, message: &Message) -> String {
        let to = message.to().ok().and_then(|to| to.uri().ok());
        let uri = message.request_uri().ok();
        let hosts = [uri.map(|uri| uri.host()), to.as_ref().map(|to| to.host())];
        if let Some(host) = hosts.into_iter().flatten().find(|host| !self.policy.is_own_host(host))
        {
            let served = self.policy.domains.join(", ");
            return format!("the domain {host} is not served here, only {served}");
        }
        let address = to.and_then(|to| self.policy.domain_aliases.aor_of(&to)).unwrap_or_default();
        let real = self.users.resolve(&address);
        if real != address {
            return format!("{address} is an alias: the phone has to register as {real}");
        }
        match credentials(message) {
            Some(said) => format!("the user {} may not register {address}", said.username),
            None => format!("there is no user {address}"),
        }
    }
}

fn credentials(message: &Message) -> Option<Credentials<'_>> {
    let names = [HeaderName::Authorization, HeaderName::ProxyAuthorization];
    names.into_iter().flat_map(|name| message.values(name)).find_map(|v| Credentials::parse(v).ok())
}
