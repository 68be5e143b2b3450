//! The provider `http`: a service of the operator moves the addresses.
//!
//! Each request is a POST of JSON, signed like those to applications. Any 2xx accepts an `assign`. A
//! `query` is answered by `{"node": NAME}`, with `null` if no single node has the group.

use std::net::IpAddr;

use sbc_base::redact;
use sbc_http::{Endpoint, HttpResponse, Service, Url};
use serde::{Deserialize, Serialize};

use crate::provider::{Failure, Group, GroupLocation, Notes, Operation, Provider};

const UNTRIED: &str = "not tried: the event assign, which would move an address";

#[derive(Clone, Copy, Serialize)]
#[serde(rename_all = "lowercase")]
enum Event {
    Assign,
    Query,
}

#[derive(Serialize)]
struct Request<'a> {
    event: Event,
    node: &'a str,
    group: u32,
    addresses: Vec<IpAddr>,
    /// The public address of each one; `null` where there is none.
    advertise: Vec<Option<IpAddr>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    index: Option<u64>,
}

#[derive(Deserialize)]
struct Location {
    // The member may be null, but an answer without it is not a location.
    #[serde(deserialize_with = "Option::deserialize")]
    node: Option<String>,
}

/// See the [module](self).
pub(crate) struct Http {
    service: Service,
    node: String,
    /// The credentials that a service could quote in its answer.
    credentials: Vec<String>,
}

impl Http {
    pub(crate) fn new(endpoint: &Endpoint, node: String) -> Result<Http, Failure> {
        let service = Service::new(endpoint).map_err(|error| Failure::of(error.as_ref()))?;
        let secrets = [&endpoint.secret, &endpoint.token].into_iter().flatten();
        let mut credentials: Vec<String> = secrets.map(|text| text.expose().to_owned()).collect();
        if let Ok(url) = Url::parse(&endpoint.url) {
            credentials.extend(url.password().into_iter().chain(url.query()).map(str::to_owned));
        }
        credentials.retain(|text| !text.is_empty());
        Ok(Http { service, node, credentials })
    }

    async fn post(
        &self,
        event: Event,
        group: &Group,
        index: Option<u64>,
    ) -> Result<HttpResponse, Failure> {
        let request = Request {
            event,
            node: &self.node,
            group: group.number,
            addresses: group.addresses.iter().map(|address| address.ip).collect(),
            advertise: group.addresses.iter().map(|address| address.advertise).collect(),
            index,
        };
        let body = serde_json::to_vec(&request).map_err(|error| Failure::of(&error))?;
        // No request repeats another: the address may have moved between the two.
        let key = format!("{:032x}", rand::random::<u128>());
        let response = self.service.post(&key, body).await;
        let response = response.map_err(|error| Failure::of(error.as_ref()))?;
        if !(200..300).contains(&response.status) {
            let text = self.without_credentials(&String::from_utf8_lossy(&response.body));
            let failure = Failure::new(format!("status {} {text}", response.status));
            return Err(failure.limit_if(response.status == 429));
        }
        Ok(response)
    }

    async fn query(&self, group: &Group) -> Result<GroupLocation, Failure> {
        self.locate_group(&self.post(Event::Query, group, None).await?.body)
    }

    fn locate_group(&self, body: &[u8]) -> Result<GroupLocation, Failure> {
        let Ok(Location { node }) = serde_json::from_slice(body) else {
            return Err(Failure::new("the answer to a query is not {\"node\": NAME}"));
        };
        Ok(match node.as_deref() {
            Some(node) if node == self.node => GroupLocation::Here,
            None | Some("") => GroupLocation::elsewhere("no node"),
            Some(node) => GroupLocation::elsewhere(&self.without_credentials(node)),
        })
    }

    fn without_credentials(&self, text: &str) -> String {
        let hide = |text: String, secret: &String| text.replace(secret, redact::SECRET);
        self.credentials.iter().fold(text.to_owned(), hide)
    }
}

impl Provider for Http {
    fn assign<'a>(&'a self, group: &'a Group, index: u64) -> Operation<'a, ()> {
        Box::pin(async move { self.post(Event::Assign, group, Some(index)).await.map(drop) })
    }

    fn locate<'a>(&'a self, group: &'a Group) -> Operation<'a, GroupLocation> {
        Box::pin(self.query(group))
    }

    fn check<'a>(&'a self, groups: &'a [Group]) -> Operation<'a, Notes> {
        Box::pin(async move {
            for group in groups {
                self.query(group).await?;
            }
            Ok(vec![UNTRIED.to_owned()])
        })
    }
}

#[cfg(test)]
mod tests {
    use axum::http::{HeaderMap, StatusCode};
    use proptest::prelude::*;
    use sbc_base::secret::Secret;
    use serde_json::{Value, json};
    use tokio::sync::mpsc;

    use super::*;
    use crate::provider::Address;

    fn provider(url: String) -> Http {
        let (secret, token) = (Some(Secret::new("s3cret")), Some(Secret::new("t0ken")));
        Http::new(&Endpoint { url, ca: None, secret, token }, "n1".to_owned()).unwrap()
    }

    /// The provider of a service that always gives this answer, and the requests to that service.
    async fn answered(status: u16, body: String) -> (Http, mpsc::Receiver<(HeaderMap, String)>) {
        let (sender, requests) = mpsc::channel(8);
        let answer = move |headers: HeaderMap, request: String| async move {
            sender.send((headers, request)).await.ok();
            (StatusCode::from_u16(status).unwrap(), body)
        };
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}/?key=k3y", listener.local_addr().unwrap());
        let service = axum::Router::new().route("/", axum::routing::post(answer));
        tokio::spawn(async move { axum::serve(listener, service).await });
        (provider(url), requests)
    }

    fn group() -> Group {
        let address = Address {
            ip: [10, 0, 1, 50].into(),
            device: "ens5".to_owned(),
            advertise: Some([203, 0, 113, 10].into()),
            route_tables: Vec::new(),
        };
        Group { number: 2, addresses: vec![address] }
    }

    #[tokio::test]
    async fn requests_are_signed_and_a_check_only_queries() {
        let (http, mut requests) = answered(200, r#"{"node": "n1"}"#.to_owned()).await;
        assert_eq!(http.assign(&group(), 8812).await, Ok(()));
        let (headers, body) = requests.recv().await.unwrap();
        let assign = json!({
            "event": "assign", "node": "n1", "group": 2, "index": 8812,
            "addresses": ["10.0.1.50"], "advertise": ["203.0.113.10"],
        });
        assert_eq!(serde_json::from_str::<Value>(&body).unwrap(), assign);
        assert_eq!(headers["authorization"], "Bearer t0ken");
        assert!(headers["sbc-signature"].to_str().unwrap().contains(",v1="));
        assert_eq!(http.check(&[group()]).await, Ok(vec![UNTRIED.to_owned()]));
        assert!(requests.recv().await.unwrap().1.contains(r#""event":"query""#));
        assert_eq!(http.locate(&group()).await, Ok(GroupLocation::Here));
    }

    #[tokio::test]
    async fn a_bad_answer_is_a_failure_with_its_cause_and_without_credentials() {
        for (status, body, cause) in [
            (429, "slow down".to_owned(), "status 429 slow down"),
            (403, "Bearer t0ken, s3cret, /?key=k3y".to_owned(), "status 403 Bearer "),
            (302, String::new(), "status 302"),
            (200, "<html>".to_owned(), "the answer to a query is not"),
            (200, "{}".to_owned(), "the answer to a query is not"),
            (200, " ".repeat(2 << 20), "the answer is longer than"),
        ] {
            let (http, _requests) = answered(status, body).await;
            let failure = http.locate(&group()).await.unwrap_err();
            assert_eq!(failure.is_limit, status == 429);
            let failure = failure.to_string();
            assert!(failure.starts_with(cause), "{failure}");
            assert!(!["t0ken", "s3cret", "k3y"].iter().any(|text| failure.contains(text)));
        }
    }

    #[test]
    fn only_its_own_name_tells_a_node_that_the_group_is_here() {
        let http = provider("http://127.0.0.1/".to_owned());
        assert_eq!(
            http.locate_group(br#"{"node": null}"#),
            Ok(GroupLocation::elsewhere("no node"))
        );
        proptest!(|(name in "n1|n2|\\PC{0,4}", noise in prop::collection::vec(any::<u8>(), 0..40))| {
            let location = http.locate_group(json!({ "node": name }).to_string().as_bytes());
            prop_assert_eq!(location == Ok(GroupLocation::Here), name == "n1");
            prop_assert_ne!(http.locate_group(&noise), Ok(GroupLocation::Here));
        });
    }
}
