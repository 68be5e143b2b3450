//! The provider against a server on loopback that plays the API and the metadata service.

use std::sync::Arc;
use std::time::Duration;

use axum::extract::State;
use axum::http::{HeaderMap, Method, StatusCode, Uri};
use parking_lot::Mutex;
use sbc_files::time::{Utc, unix_ms};

use super::*;

const SECRETS: [&str; 4] = ["AKIDROLE", "s3cret", "session-t0ken", "metadata-t0ken"];
const HOUR_MS: u64 = 3_600_000;

#[derive(Default)]
struct Cloud {
    /// By the end of their path.
    metadata: BTreeMap<&'static str, String>,
    /// By action. Without one, the action is confirmed.
    answers: BTreeMap<&'static str, (u16, String)>,
    /// The bodies of the API's requests.
    requests: Vec<String>,
    authorization: String,
    metadata_reads: usize,
    is_metadata_silent: bool,
}

type Shared = Arc<Mutex<Cloud>>;

async fn serve(
    State(cloud): State<Shared>,
    method: Method,
    uri: Uri,
    headers: HeaderMap,
    body: String,
) -> (StatusCode, String) {
    if method != Method::POST && cloud.lock().is_metadata_silent {
        std::future::pending::<()>().await;
    }
    let mut cloud = cloud.lock();
    let header = |name: &str| headers.get(name).map_or("", |value| value.to_str().unwrap());
    let (status, body) = if method == Method::POST {
        cloud.authorization =
            format!("{} {}", header("authorization"), header("x-amz-security-token"));
        cloud.requests.push(body.replace("&Version=2016-11-15", ""));
        let action = body.trim_start_matches("Action=").split('&').next().unwrap();
        cloud.answers.get(action).cloned().unwrap_or((200, format!("<{action}Response/>")))
    } else if method == Method::PUT && !header("x-aws-ec2-metadata-token-ttl-seconds").is_empty() {
        (200, SECRETS[3].to_owned())
    } else if header("x-aws-ec2-metadata-token") == SECRETS[3] {
        cloud.metadata_reads += 1;
        let found = cloud.metadata.iter().find(|(end, _)| uri.path().ends_with(**end));
        found.map_or((404, String::new()), |(_, text)| (200, text.clone()))
    } else {
        (401, String::new())
    };
    (StatusCode::from_u16(status).unwrap(), body)
}

fn role(id: &str, lasts_ms: u64) -> String {
    let expiry = &Utc(unix_ms() + lasts_ms).to_string()[..19];
    format!(
        r#"{{"AccessKeyId": "{id}", "SecretAccessKey": "s3cret", "Token": "session-t0ken", "Expiration": "{expiry}Z"}}"#
    )
}

fn interface(id: &str, checks_addresses: bool, address: &str) -> (u16, String) {
    let body = format!(
        "<DescribeNetworkInterfacesResponse><networkInterfaceSet><item>\
         <networkInterfaceId>{id}</networkInterfaceId><subnetId>subnet-1</subnetId>\
         <sourceDestCheck>{checks_addresses}</sourceDestCheck><privateIpAddressesSet><item>\
         <privateIpAddress>{address}</privateIpAddress></item></privateIpAddressesSet>\
         </item></networkInterfaceSet></DescribeNetworkInterfacesResponse>"
    );
    (200, body)
}

fn table(destination: &str, interface: &str) -> (u16, String) {
    let body = format!(
        "<DescribeRouteTablesResponse><routeTableSet><item><routeTableId>rtb-1</routeTableId>\
         <routeSet><item><destinationCidrBlock>{destination}</destinationCidrBlock>\
         <networkInterfaceId>{interface}</networkInterfaceId><state>active</state></item></routeSet>\
         </item></routeTableSet></DescribeRouteTablesResponse>"
    );
    (200, body)
}

fn error(status: u16, code: &str, message: &str) -> (u16, String) {
    let error = format!("<Error><Code>{code}</Code><Message>{message}</Message></Error>");
    (status, format!("<Response><Errors>{error}</Errors></Response>"))
}

/// A machine that has the secondary address of [`group`], while its route leads to another one.
async fn start(credentials: Option<Credentials>) -> (Aws, Shared) {
    let metadata = [
        ("/latest/meta-data/placement/region", "eu-west-1".to_owned()),
        ("/iam/security-credentials/", "sbc\n".to_owned()),
        ("/iam/security-credentials/sbc", role(SECRETS[0], 6 * HOUR_MS)),
        ("/macs/00:00:00:00:00:00/interface-id", "eni-own".to_owned()),
        ("/local-ipv4s", "10.0.1.5\n10.0.1.50".to_owned()),
        ("/subnet-ipv4-cidr-block", "10.0.1.0/24".to_owned()),
    ];
    let answers = [
        ("DescribeNetworkInterfaces", interface("eni-own", false, "10.0.1.50")),
        ("DescribeRouteTables", table("172.16.0.1/32", "eni-other")),
    ];
    let cloud = Cloud { metadata: metadata.into(), answers: answers.into(), ..Cloud::default() };
    let cloud = Arc::new(Mutex::new(cloud));
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = Some(Secret::new(&format!("http://{}", listener.local_addr().unwrap())));
    let router = axum::Router::new().fallback(serve).with_state(Arc::clone(&cloud));
    tokio::spawn(async move { axum::serve(listener, router).await });
    let config = AwsConfig { endpoint: url.clone(), metadata: url, ..AwsConfig::default() };
    let mut aws = Aws::new(&config, credentials).unwrap();
    aws.api.instance.answer_time = Duration::from_secs(600);
    (aws, cloud)
}

fn group() -> Group {
    let address = |ip: [u8; 4], route_tables| Address {
        ip: ip.into(),
        device: "lo".to_owned(),
        advertise: None,
        route_tables,
    };
    let addresses = vec![
        address([10, 0, 1, 50], Vec::new()),
        address([172, 16, 0, 1], vec!["rtb-1".to_owned()]),
    ];
    Group { number: 1, addresses }
}

#[tokio::test]
async fn after_a_check_that_moves_nothing_a_takeover_needs_no_metadata() {
    let (aws, cloud) = start(None).await;
    cloud.lock().answers.insert("ReplaceRoute", error(412, "DryRunOperation", ""));
    assert_eq!(aws.check(&[group()]).await, Ok(vec![UNTRIED_ASSIGN.to_owned()]));
    let reads = {
        let mut cloud = cloud.lock();
        let changes: Vec<String> =
            cloud.requests.drain(..).filter(|r| !r.starts_with("Action=Describe")).collect();
        let route = "Action=ReplaceRoute&RouteTableId=rtb-1&DestinationCidrBlock=172.16.0.1%2F32";
        assert_eq!(changes, [format!("{route}&NetworkInterfaceId=eni-other&DryRun=true")]);
        cloud.answers.remove("ReplaceRoute");
        cloud.metadata_reads
    };
    assert_eq!(aws.assign(&group(), 7).await, Ok(()));
    let mut cloud = cloud.lock();
    cloud.requests.sort();
    let requests = [
        "Action=AssignPrivateIpAddresses&NetworkInterfaceId=eni-own&AllowReassignment=true&PrivateIpAddress.1=10.0.1.50",
        "Action=ReplaceRoute&RouteTableId=rtb-1&DestinationCidrBlock=172.16.0.1%2F32&NetworkInterfaceId=eni-own",
    ];
    assert_eq!(cloud.requests, requests);
    assert_eq!(cloud.metadata_reads, reads);
    assert!(cloud.authorization.starts_with("AWS4-HMAC-SHA256 Credential=AKIDROLE/"));
    assert!(
        cloud.authorization.contains("/eu-west-1/ec2/")
            && cloud.authorization.ends_with(" session-t0ken")
    );
}

#[tokio::test]
async fn a_group_is_here_once_the_api_and_the_metadata_have_all_its_addresses() {
    let (aws, cloud) = start(None).await;
    assert_eq!(aws.locate(&group()).await, Ok(GroupLocation::elsewhere("eni-other")));
    cloud.lock().answers.insert("DescribeRouteTables", table("172.16.0.1/32", "eni-own"));
    assert_eq!(aws.locate(&group()).await, Ok(GroupLocation::Here));
    cloud.lock().metadata.insert("/local-ipv4s", "10.0.1.5".to_owned());
    assert_eq!(aws.locate(&group()).await, Ok(GroupLocation::elsewhere("the former machine")));
    cloud.lock().metadata.remove("/local-ipv4s");
    assert_eq!(aws.locate(&group()).await, Ok(GroupLocation::Here));
    cloud
        .lock()
        .answers
        .insert("DescribeNetworkInterfaces", interface("eni-own", false, "10.0.1.5"));
    assert!(matches!(aws.locate(&group()).await, Ok(GroupLocation::Elsewhere(_))));
}

#[tokio::test]
async fn a_check_says_what_is_missing() {
    let of_api = [
        (
            "DescribeNetworkInterfaces",
            interface("eni-own", true, "10.0.1.5"),
            "eni-own drops routed packets",
        ),
        (
            "DescribeNetworkInterfaces",
            interface("eni-2", false, "10.0.1.5"),
            "EC2 does not know the network interface eni-own",
        ),
        (
            "DescribeRouteTables",
            table("172.16.0.0/16", "eni-own"),
            "rtb-1 has no route to 172.16.0.1/32",
        ),
        (
            "ReplaceRoute",
            error(403, "UnauthorizedOperation", "encoded"),
            "the credentials lack the right ec2:ReplaceRoute",
        ),
    ];
    for (action, answer, words) in of_api {
        let (aws, cloud) = start(None).await;
        cloud.lock().answers.insert(action, answer);
        let failure = aws.check(&[group()]).await.unwrap_err().to_string();
        assert!(failure.contains(words), "{failure}");
    }
    let of_metadata = [
        (
            "/subnet-ipv4-cidr-block",
            Some("10.0.2.0/24"),
            "10.0.1.50 is not in the subnet 10.0.2.0/24 of lo",
        ),
        ("/iam/security-credentials/", None, "does not know a role"),
        (
            "/iam/security-credentials/",
            Some("../../user-data"),
            "nonsense for the name of the role",
        ),
        (
            "/iam/security-credentials/sbc",
            Some(r#"{"Token": ["s3cret"]}"#),
            "nonsense for the credentials",
        ),
        ("/latest/meta-data/placement/region", Some("x.example/"), "nonsense for the region"),
        ("/macs/00:00:00:00:00:00/interface-id", None, "does not know the network interface of lo"),
    ];
    for (path, text, words) in of_metadata {
        let (aws, cloud) = start(None).await;
        cloud.lock().metadata.remove(path);
        cloud.lock().metadata.extend(text.map(|text| (path, text.to_owned())));
        let failure = aws.check(&[group()]).await.unwrap_err().to_string();
        assert!(failure.contains(words) && !failure.contains("s3cret"), "{failure}");
    }
}

#[tokio::test]
async fn a_check_names_all_that_it_has_not_tried() {
    let (aws, cloud) = start(None).await;
    let mut routed = group();
    routed.addresses.remove(0);
    assert_eq!(aws.check(&[routed]).await, Ok(Notes::new()));
    let (status, body) = table("172.16.0.1/32", "eni-gone");
    let blackhole = (status, body.replace("active", "blackhole"));
    cloud.lock().answers.insert("DescribeRouteTables", blackhole);
    cloud.lock().metadata.remove("/subnet-ipv4-cidr-block");
    let notes = aws.check(&[group()]).await.unwrap();
    assert_eq!(notes.len(), 3, "{notes:?}");
    for (note, words) in notes.iter().zip(["Assign", "subnet of lo", "ReplaceRoute in rtb-1"]) {
        assert!(note.contains(words), "{note}");
    }
}

#[tokio::test]
async fn a_bad_answer_is_a_failure_with_its_words_and_without_credentials() {
    let (aws, cloud) = start(None).await;
    let quoted = format!("key AKIDROLE, token:session-t0ken s3cret {} here", "A".repeat(99));
    for (answer, words) in [
        (
            error(503, "RequestLimitExceeded", "Request limit exceeded."),
            "RequestLimitExceeded (503) Request limit exceeded.",
        ),
        (error(401, "AuthFailure", &quoted), "AuthFailure (401) key "),
        (error(400, "session-t0ken", ""), "(400)"),
        (error(412, "DryRunOperation", ""), "DryRunOperation (412)"),
        ((429, "session-t0ken".to_owned()), "status 429"),
        ((302, String::new()), "status 302"),
        ((200, "<html/>".to_owned()), "the answer is not understood"),
        ((200, " ".repeat(2 << 20)), "the answer is longer than"),
    ] {
        cloud.lock().answers.insert("AssignPrivateIpAddresses", answer);
        cloud.lock().requests.clear();
        let failure = aws.assign(&group(), 7).await.unwrap_err();
        assert_eq!(failure.is_limit, words.contains("Limit") || words.contains("429"));
        let failure = failure.to_string();
        assert!(
            failure.starts_with("AssignPrivateIpAddresses: ") && failure.contains(words),
            "{failure}"
        );
        assert!(
            !SECRETS.iter().chain(&["AAAA"]).any(|secret| failure.contains(secret)),
            "{failure}"
        );
        assert_eq!(cloud.lock().requests.len(), 2, "the route moves all the same");
    }
}

#[tokio::test]
async fn credentials_are_renewed_ahead_of_time_and_after_a_refusal() {
    let (aws, cloud) = start(None).await;
    let path = "/iam/security-credentials/sbc";
    let signs_with = |id: &str| cloud.lock().authorization.contains(id);
    aws.check(&[group()]).await.unwrap();
    // An outage of the service does not matter while the credentials last.
    cloud.lock().metadata.remove(path);
    aws.check(&[group()]).await.unwrap();
    cloud.lock().metadata.insert(path, role("SECOND", HOUR_MS / 6));
    aws.check(&[group()]).await.unwrap();
    assert!(signs_with("SECOND"));
    cloud.lock().metadata.remove(path);
    assert!(aws.check(&[group()]).await.is_err());
    cloud.lock().answers.insert("ReplaceRoute", error(400, "RequestExpired", ""));
    assert!(aws.assign(&group(), 7).await.is_err());
    cloud.lock().metadata.insert(path, role("THIRD", HOUR_MS));
    aws.locate(&group()).await.unwrap();
    assert!(signs_with("THIRD"));
}

#[tokio::test]
async fn the_variables_take_the_place_of_the_role() {
    let (aws, cloud) = start(Some(Credentials::new("FIXED", "key", None, None, "test"))).await;
    cloud.lock().metadata.remove("/iam/security-credentials/");
    assert_eq!(aws.check(&[group()]).await, Ok(vec![UNTRIED_ASSIGN.to_owned()]));
    assert!(cloud.lock().authorization.contains("=FIXED/"));
}

#[tokio::test]
async fn a_silent_metadata_service_is_named() {
    let (mut aws, cloud) = start(None).await;
    aws.api.instance.answer_time = Duration::from_millis(50);
    cloud.lock().is_metadata_silent = true;
    let failure = aws.check(&[group()]).await;
    assert_eq!(failure, Err(Failure::new("the metadata service does not answer in time")));
}
