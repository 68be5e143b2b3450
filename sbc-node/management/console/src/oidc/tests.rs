//! The rules for addresses and claims that need no provider.

use serde_json::json;

use super::*;

#[test]
fn plain_http_is_accepted_only_on_this_machine() {
    for url in ["https://id.example", "http://localhost:8080/realm", "http://[::1]"] {
        assert!(secure_url(url).is_ok(), "{url}");
    }
    for url in ["http://id.example", "http://127.0.0.1.example", "id.example"] {
        assert!(secure_url(url).is_err(), "{url}");
    }
}

#[test]
fn an_address_at_google_counts_only_if_google_hosts_it() {
    for issuer in ["https://accounts.google.com", "accounts.google.com"] {
        for (address, domain, counts) in [
            ("ada@example.net", json!("example.net"), true),
            ("ada@GMail.com", json!(null), true),
            ("ada@example.net", json!(null), false),
            ("ada@example.net", json!(""), false),
            ("gmail.com@notgmail.com", json!(null), false),
        ] {
            let person = json!({ "email": address, "email_verified": true });
            let mut in_token = person.clone();
            in_token["iss"] = json!(issuer);
            in_token["hd"] = domain.clone();
            let mut in_user_information = Claims::new(json!({ "iss": issuer, "hd": domain }));
            in_user_information.add(person);
            for claims in [Claims::new(in_token), in_user_information] {
                let wanted = match counts {
                    true => Ok(vec![address.to_owned()]),
                    false => Err(Error::PrivateAccount(address.to_owned())),
                };
                assert_eq!(claims.groups("email"), wanted);
                assert_eq!(claims.name(), counts.then_some(address));
            }
        }
    }
}

#[test]
fn only_google_may_name_itself_without_a_scheme() {
    for (issuer, in_token, is_accepted) in [
        ("https://accounts.google.com", "accounts.google.com", true),
        ("https://id.example", "id.example", false),
        ("https://id.example", "accounts.google.com", false),
        ("https://accounts.google.com", "https://id.example", false),
    ] {
        let expected = token::Expected { issuer, client_id: "c", nonce: "n", now_ms: 0 };
        let claims = json!({ "iss": in_token, "aud": "c", "nonce": "n", "exp": 1, "sub": "ada" });
        assert_eq!(expected.check(&claims).is_ok(), is_accepted, "{issuer} {in_token}");
    }
}
