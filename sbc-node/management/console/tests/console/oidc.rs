//! Sign-ins against the mock provider.

use sbc_base::secret::Secret;
use sbc_console::oidc::{Callback, Error, Identity, Provider, Settings};
use serde_json::json;

use crate::provider::MockProvider;

const REDIRECT_URI: &str = "https://console.example/login/sso/done";

async fn alice() -> (MockProvider, Provider) {
    let mock = MockProvider::start().await.unwrap();
    mock.sign_in_as("alice", &["noc", "voice"]);
    let provider = Provider::new(mock.settings()).unwrap();
    (mock, provider)
}

/// The callback and the cookie of a browser that has been at the provider.
async fn come_back(mock: &MockProvider, provider: &Provider) -> (Callback, String) {
    let begun = provider.begin(REDIRECT_URI, "/calls?number=4567").await.unwrap();
    (MockProvider::callback(&mock.authorize(&begun.url).await), begun.cookie)
}

async fn sign_in(mock: &MockProvider, provider: &Provider) -> Result<Identity, Error> {
    let (callback, cookie) = come_back(mock, provider).await;
    provider.finish(&callback, Some(&cookie)).await
}

#[tokio::test]
async fn a_sign_in_may_end_on_another_node_and_gives_name_and_groups() {
    let (mock, provider) = alice().await;
    let (callback, cookie) = come_back(&mock, &provider).await;
    let other = Provider::new(mock.settings()).unwrap();
    let expected = Identity {
        name: "alice".to_owned(),
        subject: "id of alice".to_owned(),
        groups: vec!["noc".to_owned(), "voice".to_owned()],
        return_to: "/calls?number=4567".to_owned(),
    };
    assert_eq!(other.finish(&callback, Some(&cookie)).await, Ok(expected));
    let again = other.finish(&callback, Some(&cookie)).await;
    assert_eq!(again, Err(Error::NoToken("invalid_grant".to_owned())));
}

#[tokio::test]
async fn a_new_key_of_the_provider_works_at_once() {
    let (mock, provider) = alice().await;
    sign_in(&mock, &provider).await.unwrap();
    mock.rotate_key();
    assert_eq!(sign_in(&mock, &provider).await.unwrap().name, "alice");
}

#[tokio::test]
async fn each_wrong_token_names_the_check_that_failed() {
    let (mock, provider) = alice().await;
    let issuer = Error::Issuer { found: "other".to_owned(), expected: mock.settings().issuer };
    let cases = [
        (json!({ "claims": { "iss": "other" } }), issuer),
        (json!({ "claims": { "aud": "wiki" } }), Error::Audience),
        (json!({ "claims": { "aud": ["console", "wiki"] } }), Error::Audience),
        (json!({ "claims": { "azp": "wiki" } }), Error::Audience),
        (json!({ "claims": { "exp": 1_000 } }), Error::Time),
        (json!({ "claims": { "nbf": 1e11 } }), Error::Time),
        (json!({ "claims": { "exp": null } }), Error::Malformed("it has no `exp`")),
        (json!({ "claims": { "nonce": null } }), Error::Nonce),
        (json!({ "claims": { "sub": "" } }), Error::Malformed("it has no `sub`")),
        (json!({ "keys": { "keys": [{ "kty": "EC", "crv": "P-256" }] } }), Error::Signature),
        (json!({ "claims": { "groups": null }, "userinfo": { "sub": "bob" } }), Error::Subject),
    ];
    for (changes, error) in cases {
        mock.change(changes.clone());
        assert_eq!(sign_in(&mock, &provider).await, Err(error), "{changes}");
    }
    mock.change(json!({ "claims": { "aud": ["console", "wiki"], "azp": "console" } }));
    sign_in(&mock, &provider).await.unwrap();
}

#[tokio::test]
async fn a_callback_counts_only_in_the_browser_that_began_it() {
    let (mock, provider) = alice().await;
    let (callback, _) = come_back(&mock, &provider).await;
    let (own, cookie) = come_back(&mock, &provider).await;
    assert_eq!(provider.finish(&callback, None).await, Err(Error::NotBegun));
    assert_eq!(provider.finish(&callback, Some("e30")).await, Err(Error::NotBegun));
    assert_eq!(provider.finish(&callback, Some(&cookie)).await, Err(Error::OtherState));
    // With the right state, PKCE still refuses the code of the other browser.
    let mixed = Callback { code: callback.code, ..own };
    let refusal = Err(Error::NoToken("invalid_grant".to_owned()));
    assert_eq!(provider.finish(&mixed, Some(&cookie)).await, refusal);
}

#[tokio::test]
async fn a_refusal_of_the_provider_is_quoted() {
    let (mock, provider) = alice().await;
    let (mut callback, cookie) = come_back(&mock, &provider).await;
    callback.error = Some("access_denied".to_owned());
    callback.error_description = Some("not\nassigned".to_owned());
    let error = provider.finish(&callback, Some(&cookie)).await.unwrap_err();
    assert_eq!(
        error.to_string(),
        "The provider has refused the sign-in: access_denied (not assigned)."
    );
}

#[tokio::test]
async fn the_secret_goes_where_the_provider_wants_it_and_never_shows() {
    let (mock, provider) = alice().await;
    let methods = json!({ "token_endpoint_auth_methods_supported": ["client_secret_post"] });
    mock.change(json!({ "discovery": methods }));
    sign_in(&mock, &provider).await.unwrap();

    let settings = Settings { client_secret: Some(Secret::new("outdated")), ..mock.settings() };
    assert!(!format!("{settings:?}").contains("outdated"));
    let refusal = Err(Error::NoToken("invalid_client".to_owned()));
    assert_eq!(sign_in(&mock, &Provider::new(settings).unwrap()).await, refusal);
}

#[tokio::test]
async fn groups_come_from_a_path_a_name_with_dots_or_the_user_information() {
    let (mock, _) = alice().await;
    let cases = [
        ("realm.roles", json!({ "claims": { "realm": { "roles": ["noc"] } } }), vec!["noc"]),
        ("https://a.example/g", json!({ "claims": { "https://a.example/g": "noc" } }), vec!["noc"]),
        ("teams", json!({ "userinfo": { "teams": ["noc"] } }), vec!["noc"]),
        ("teams", json!({}), vec![]),
    ];
    for (claim, changes, groups) in cases {
        mock.change(changes);
        let settings = Settings { groups_claim: claim.to_owned(), ..mock.settings() };
        let identity = sign_in(&mock, &Provider::new(settings).unwrap()).await.unwrap();
        assert_eq!(identity.groups, groups, "{claim}");
    }
}

#[tokio::test]
async fn a_description_that_cannot_be_used_is_named_and_not_kept() {
    let (mock, provider) = alice().await;
    let cases = [
        (json!({ "issuer": "other" }), "calls itself other"),
        (json!({ "token_endpoint": "ftp://127.0.0.1/token" }), "does not begin with https://"),
        (json!({ "jwks_uri": null }), "it is not the description of an OpenID provider"),
        (json!({ "padding": "x".repeat(300_000) }), "it is too large"),
    ];
    for (discovery, words) in cases {
        mock.change(json!({ "discovery": discovery }));
        let error = provider.begin(REDIRECT_URI, "/").await.err().unwrap().to_string();
        assert!(error.contains(words), "{error}");
    }
    mock.change(json!({}));
    sign_in(&mock, &provider).await.unwrap();
}

#[tokio::test]
async fn a_provider_that_is_down_is_named() {
    // The port is taken, and nothing listens on it.
    let socket = tokio::net::TcpSocket::new_v4().unwrap();
    socket.bind("127.0.0.1:0".parse().unwrap()).unwrap();
    let issuer = format!("http://{}", socket.local_addr().unwrap());
    let (mock, _) = alice().await;
    let provider = Provider::new(Settings { issuer: issuer.clone(), ..mock.settings() }).unwrap();
    let error = provider.begin(REDIRECT_URI, "/").await.err().unwrap();
    assert!(
        matches!(&error, Error::Unreachable { url, .. } if url.starts_with(&issuer)),
        "{error}"
    );
}

#[tokio::test]
async fn an_unverified_address_gives_neither_a_role_nor_a_name() {
    const GINA: &str = "gina@example.net";
    let (mock, by_groups) = alice().await;
    let by = |claim: &str| {
        Provider::new(Settings { groups_claim: claim.to_owned(), ..mock.settings() }).unwrap()
    };
    for verified in [json!(true), json!("true"), json!("1"), json!(null)] {
        mock.change(json!({ "claims": { "email": GINA, "email_verified": verified } }));
        assert_eq!(sign_in(&mock, &by("email")).await.unwrap().groups, [GINA]);
    }
    for changes in [
        json!({ "claims": { "email": GINA, "email_verified": false } }),
        json!({ "claims": { "email": GINA, "email_verified": "false" } }),
        json!({ "claims": { "email": GINA, "xms_edov": false } }),
        json!({ "claims": { "email_verified": false }, "userinfo": { "email": GINA } }),
        json!({ "userinfo": { "email": GINA, "email_verified": false } }),
    ] {
        mock.change(changes.clone());
        let refusal = Err(Error::Unverified(GINA.to_owned()));
        assert_eq!(sign_in(&mock, &by("email")).await, refusal, "{changes}");
    }
    mock.sign_in_as(GINA, &["noc"]);
    mock.change(json!({ "claims": { "email": GINA, "email_verified": false } }));
    assert!(sign_in(&mock, &by("preferred_username")).await.is_err());
    let identity = sign_in(&mock, &by_groups).await.unwrap();
    assert_eq!((identity.name, identity.groups), (identity.subject, vec!["noc".to_owned()]));
}

#[tokio::test]
async fn groups_that_the_provider_leaves_out_are_named_as_the_cause() {
    let (mock, provider) = alice().await;
    let elsewhere = json!({ "groups": null, "_claim_names": { "groups": "src1" } });
    for changes in [
        json!({ "claims": elsewhere }),
        json!({ "claims": elsewhere, "userinfo": { "sub": "bob" } }),
        json!({ "claims": { "groups": null, "hasgroups": true } }),
    ] {
        mock.change(changes.clone());
        let refusal = Err(Error::GroupsLeftOut("groups".to_owned()));
        assert_eq!(sign_in(&mock, &provider).await, refusal, "{changes}");
    }
    mock.change(json!({ "claims": elsewhere, "userinfo": { "groups": ["noc"] } }));
    assert_eq!(sign_in(&mock, &provider).await.unwrap().groups, ["noc"]);
}
