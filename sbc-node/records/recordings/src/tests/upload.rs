//! Uploads to a server that fails in the ways of real ones.

use std::collections::BTreeMap;
use std::sync::Arc;

use axum::extract::State;
use axum::http::{HeaderMap, Method, StatusCode, Uri};
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use data_encoding::{BASE64, HEXLOWER};
use md5::{Digest as _, Md5};
use parking_lot::Mutex;
use sbc_base::secret::Secret;

use super::*;
use crate::upload::{PARALLEL, Uploader};
use crate::{Amount, Bucket, Disposal, Keeper, Prepared, RecordingsConfig, S3Config};

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Behaviour {
    #[default]
    Good,
    /// The ETag is not the MD5, as with a managed key.
    Encrypts,
    /// A web server that answers 200 to anything.
    Swallows,
    Redirects,
    Denies,
    /// Refuses the files of 2026.
    DeniesOld,
}

#[derive(Default)]
pub(super) struct Storage {
    pub(super) behaviour: Behaviour,
    /// The content and the digest by path.
    pub(super) objects: BTreeMap<String, (Bytes, String)>,
    requests: usize,
}

type Shared = Arc<Mutex<Storage>>;

async fn answer(
    State(storage): State<Shared>,
    method: Method,
    uri: Uri,
    headers: HeaderMap,
    body: Bytes,
) -> Response {
    let mut storage = storage.lock();
    storage.requests += 1;
    let denial = "<Error><Code>AccessDenied</Code><AWSAccessKeyId>anna</AWSAccessKeyId></Error>";
    let tag = match storage.behaviour {
        Behaviour::Swallows => return StatusCode::OK.into_response(),
        Behaviour::Redirects => {
            return (StatusCode::TEMPORARY_REDIRECT, [("location", "/other")]).into_response();
        }
        Behaviour::Denies => return (StatusCode::FORBIDDEN, denial).into_response(),
        Behaviour::DeniesOld if uri.path().contains("/2026/") => {
            return (StatusCode::FORBIDDEN, denial).into_response();
        }
        Behaviour::Good | Behaviour::DeniesOld => HEXLOWER.encode(&Md5::digest(&body)),
        Behaviour::Encrypts => "0".repeat(32),
    };
    if method == Method::DELETE {
        storage.objects.remove(uri.path());
        return StatusCode::NO_CONTENT.into_response();
    }
    if method == Method::GET {
        let Some((content, _)) = storage.objects.get(uri.path()) else {
            return StatusCode::NOT_FOUND.into_response();
        };
        let range = headers["range"].to_str().unwrap().trim_start_matches("bytes=");
        let (first, last) = range.split_once('-').unwrap();
        let first: usize = first.parse().unwrap();
        let last = last.parse::<usize>().unwrap().min(content.len() - 1);
        let range = [("content-range", format!("bytes {first}-{last}/{}", content.len()))];
        return (StatusCode::PARTIAL_CONTENT, range, content.slice(first..=last)).into_response();
    }
    if method == Method::HEAD {
        let (content, sha256) = storage.objects[uri.path()].clone();
        return ([("x-amz-meta-sha256", sha256)], content).into_response();
    }
    assert_eq!(headers["content-md5"], BASE64.encode(&Md5::digest(&body)));
    assert_eq!(headers["content-length"], body.len().to_string());
    let sha256 = headers["x-amz-meta-sha256"].to_str().unwrap().to_owned();
    storage.objects.insert(uri.path().to_owned(), (body, sha256));
    [("etag", format!("\"{tag}\""))].into_response()
}

pub(super) async fn serve(behaviour: Behaviour) -> (Shared, S3Config) {
    let storage = Arc::new(Mutex::new(Storage { behaviour, ..Storage::default() }));
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let config = S3Config {
        url: format!("http://{}", listener.local_addr().unwrap()).parse().unwrap(),
        bucket: "calls".into(),
        region: "us-east-1".into(),
        prefix: "sbc/".into(),
        virtual_host: false,
        access_key: Secret::new("anna"),
        secret_key: Secret::new("secret"),
        ca: None,
    };
    let router = axum::Router::new().fallback(answer).with_state(storage.clone());
    tokio::spawn(async { axum::serve(listener, router).await });
    (storage, config)
}

pub(super) fn uploader(disk: &Disk, config: &S3Config) -> Uploader {
    Uploader::new(disk.directory(), Arc::new(Bucket::new(config).unwrap()))
}

#[tokio::test]
async fn a_confirmed_file_is_moved_with_its_digest_and_nothing_else_is() {
    for behaviour in [Behaviour::Good, Behaviour::Encrypts] {
        let (disk, outside) = (Disk::new(), Disk::new());
        let foreign = disk.add_foreign_files(&outside);
        // A minute is several chunks.
        let name = name("2027/01/14", "120000");
        let file = PartFile::create(&disk.path().join(&name)).unwrap();
        let recording = Recording::new(file, name.as_str().into(), AudioCodec::Pcmu, 0);
        let digest = HEXLOWER.encode(&recording.finish(60_000).digest.unwrap());
        let content = Bytes::from(fs::read(disk.path().join(&name)).unwrap());
        let (storage, config) = serve(behaviour).await;
        let step = uploader(&disk, &config).step().await;
        assert_eq!((step.moved, step.failures), (Amount { files: 1, bytes: 960_058 }, 0));
        let expected = BTreeMap::from([(format!("/calls/sbc/{name}"), (content, digest))]);
        assert!(storage.lock().objects == expected, "{behaviour:?}");
        assert!(!disk.has(&name));
        assert_eq!(foreign.iter().find(|name| !disk.has(name)), None);
    }
}

#[tokio::test]
async fn a_file_stays_until_the_server_confirms_it_and_the_problem_names_the_reason() {
    for (behaviour, reason, requests) in [
        (Behaviour::Denies, "the server answers 403 AccessDenied", 1),
        (Behaviour::Redirects, "the server answers 307 ", 1),
        (Behaviour::Swallows, "the server accepts the file, but does not confirm its checksum", 2),
    ] {
        let (disk, name) = (Disk::new(), name("2027/01/14", "120000"));
        disk.record(&name, 0);
        let (storage, config) = serve(behaviour).await;
        let mut uploader = uploader(&disk, &config);
        assert_eq!(uploader.step().await.failures, 1);
        assert_eq!(uploader.problem(), Some(&*format!("s3://calls/sbc/{name}: {reason}")));
        assert_eq!(storage.lock().requests, requests);
        assert!(disk.has(&name));
        storage.lock().behaviour = Behaviour::Good;
        assert_eq!(uploader.step().await.moved.files, 1);
        assert_eq!((uploader.problem(), disk.has(&name)), (None, false));
    }
}

#[tokio::test]
async fn a_server_that_fails_gets_few_requests_at_growing_intervals() {
    let disk = Disk::new();
    (0..60).for_each(|second| disk.record(&name("2027/01/14", &format!("1200{second:02}")), 0));
    let (storage, config) = serve(Behaviour::Denies).await;
    let mut uploader = uploader(&disk, &config);
    for seconds in [4, 8, 16, 32, 60, 60] {
        let step = uploader.step().await;
        assert_eq!(std::mem::take(&mut storage.lock().requests), PARALLEL);
        assert_eq!((step.failures, step.delay.as_secs()), (PARALLEL as u64, seconds));
    }
    assert_eq!(disk.names().len(), 60);
}

#[tokio::test]
async fn files_that_always_fail_block_no_others_and_keep_the_problem() {
    let disk = Disk::new();
    (0..12).for_each(|second| disk.record(&name("2026/01/14", &format!("1200{second:02}")), 0));
    let (_, config) = serve(Behaviour::DeniesOld).await;
    let mut uploader = uploader(&disk, &config);
    for time in ["120000", "110000"] {
        disk.record(&name("2027/01/14", time), 0);
        uploader.step().await;
        uploader.step().await;
        assert_eq!(disk.names().len(), 12);
        assert!(uploader.problem().is_some());
    }
}

#[tokio::test]
async fn a_file_that_another_node_is_moving_is_left_to_it() {
    let (disk, name) = (Disk::new(), name("2027/01/14", "120000"));
    disk.record(&name, 0);
    let other_node = disk.directory().open(&name).unwrap().unwrap();
    assert!(other_node.claim());
    let (storage, config) = serve(Behaviour::Good).await;
    let step = uploader(&disk, &config).step().await;
    assert_eq!((step.failures, storage.lock().requests, disk.has(&name)), (0, 0, true));
}

#[tokio::test]
async fn a_node_that_stops_moves_its_last_files() {
    let disk = Disk::new();
    disk.record(&name("2027/01/14", "120000"), 0);
    let (_, s3) = serve(Behaviour::Good).await;
    let (directory, disposal) = (disk.path().to_owned(), Disposal::Move(Box::new(s3)));
    let config = RecordingsConfig { directory, alarm_free_percent: 0, disposal };
    let keeper = Keeper::default();
    keeper.configure(Some(Prepared::new(&config).unwrap()));
    keeper.flush().await;
    assert_eq!(keeper.totals().moved, Amount { files: 1, bytes: BYTES });
    assert_eq!((disk.names(), keeper.alarms()), (vec![], vec![]));
}
