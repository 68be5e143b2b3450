//! Bundles on their way through the tables, a directory and a backup.

use std::collections::BTreeMap;
use std::os::unix::fs::PermissionsExt as _;
use std::time::Duration;

use bytes::Bytes;
use proptest::prelude::*;
use sbc_cluster::{
    Change, Cluster, Command, Config, Content, NodeId, PART_BYTES, TestTables, Versions,
};
use sha2::{Digest as _, Sha256};

use super::*;

fn bundle(document: &str, files: &[(&str, &[u8])]) -> Bundle {
    let files = files.iter().map(|(path, data)| ((*path).to_owned(), Bytes::copy_from_slice(data)));
    Bundle { document: document.to_owned(), provisioned: String::new(), files: files.collect() }
}

/// Bytes that do not compress.
fn noise(length: u32) -> Vec<u8> {
    (0..length / 32).flat_map(|n| Sha256::digest(n.to_be_bytes())).collect()
}

/// Commits a bundle, and returns the number of parts that it had to stage.
fn commit(cluster: &mut TestTables, bundle: &Bundle, confirm_within: Option<Duration>) -> usize {
    let versions = cluster.tables().versions().clone();
    let packed = Packed::new(bundle, &versions).unwrap();
    let commands = packed.commands(&versions, 0);
    let parts = commands.len();
    for (command, _) in commands {
        assert!(cluster.write(NodeId(1), command).is_applied());
    }
    assert!(packed.commands(cluster.tables().versions(), 0).is_empty());
    let change = Change {
        parent: versions.number(),
        manifest: packed.manifest,
        author: "alice".to_owned(),
        message: "a change".to_owned(),
        confirm_within,
        rows: Vec::new(),
        rows_seen: None,
    };
    assert!(cluster.write(NodeId(1), Command::commit_configuration(change, 7)).is_applied());
    parts
}

fn in_force(versions: &Versions) -> Bundle {
    fetch(versions, &versions.in_force().unwrap().manifest).unwrap()
}

#[test]
fn only_changed_contents_enter_the_log() {
    let mut cluster = TestTables::new(1);
    let sound = noise(2 * PART_BYTES);
    let first = bundle("a", &[("sounds/a.wav", &sound), ("sounds/b.wav", &sound)]);
    assert_eq!(commit(&mut cluster, &first, None), 5, "two texts, and one sound in three parts");
    let second = Bundle { provisioned: "[[trunk]]".to_owned(), ..first.clone() };
    assert_eq!(commit(&mut cluster, &second, None), 1);
    assert_eq!(commit(&mut cluster, &second, None), 0);
    assert_eq!(cluster.tables().versions().number(), 2);
    assert_eq!(commit(&mut cluster, &first, None), 0);
    assert_eq!(in_force(cluster.tables().versions()), first);
}

#[test]
fn a_content_never_yields_more_or_other_bytes_than_it_names() {
    let versions = Versions::default();
    let packed = Packed::new(&bundle(&"x".repeat(1_000_000), &[]), &versions).unwrap();
    assert_eq!(fetch(&versions, &packed.manifest), Err(BundleError::Missing));
    let content = packed.manifest.operator.document;
    let read =
        |content| pack::decompress(&content, &packed.contents[&packed.manifest.operator.document]);
    assert_eq!(read(content).map(|text| text.len()), Ok(1_000_000));
    assert_eq!(read(Content { size: 1_000, ..content }), Err(BundleError::Damaged));
    assert_eq!(read(Content { hash: [0; 32], ..content }), Err(BundleError::Damaged));
    assert!(matches!(read(Content { size: u32::MAX, ..content }), Err(BundleError::TooLarge(_))));
}

#[test]
fn paths_stay_inside_the_directory() {
    let dir = tempfile::tempdir().unwrap();
    let long = "a".repeat(256);
    for path in ["", "/etc/passwd", "../a", "a/../../b", "./a", "a//b", "a/", "a\\b", "a\0", &long]
    {
        let bad = bundle("", &[(path, b"x")]);
        assert!(matches!(bad.check(), Err(BundleError::Path { .. })), "{path:?}");
        assert!(bad.unpack(&dir.path().join("v")).is_err(), "{path:?}");
    }
    assert!(bundle("", &[("a", b"x"), ("a/b", b"x")]).check().is_err());
    assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 0);
}

#[test]
fn unpacking_replaces_the_directory_and_what_a_crash_has_left() {
    let root = tempfile::tempdir().unwrap();
    let dir = root.path().join("new/v");
    bundle("old", &[("old.lua", b"x")]).unpack(&dir).unwrap();
    std::fs::create_dir_all(root.path().join("new/v.partial/files/stale")).unwrap();
    let new = bundle("new", &[("a/b/c.wav", b"y"), ("document.toml", b"z")]);
    new.unpack(&dir).unwrap();
    assert_eq!(Bundle::read(&dir).unwrap(), new);
    assert_eq!(std::fs::read_dir(root.path().join("new")).unwrap().count(), 1);
    assert_eq!(dir.metadata().unwrap().permissions().mode() & 0o777, 0o700);
}

#[test]
fn differences_show_texts_by_line_and_other_files_by_size() {
    let old = bundle("a\nb\n", &[("gone.lua", b"x\n"), ("same", b"1"), ("x.wav", b"\0\x01")]);
    let new = bundle("a\nc\n", &[("same", b"1"), ("x.wav", b"\0")]);
    let texts: Vec<String> = differences(&old, &new).into_iter().map(|one| one.text).collect();
    let expected = [
        "--- document\n+++ document\n@@ -1,2 +1,2 @@\n a\n-b\n+c\n",
        "--- gone.lua\n+++ /dev/null\n@@ -1 +0,0 @@\n-x\n",
        "Binary file x.wav differs: 2 bytes before, 1 bytes after\n",
    ];
    assert_eq!(texts, expected);
    let long = differences(&bundle("", &[]), &bundle(&"a long line\n".repeat(30_000), &[]));
    assert!(long[0].text.len() < 300_000 && long[0].text.ends_with(" more lines\n"));
}

/// Two versions, of which the second waits for its confirmation.
fn backup() -> Backup {
    let mut cluster = TestTables::new(1);
    commit(&mut cluster, &bundle("first", &[("a.lua", b"x")]), None);
    commit(&mut cluster, &bundle("second", &[]), Some(Duration::from_secs(60)));
    let items = vec![("user/all/alice".into(), "secret".into())];
    Backup::new(9, cluster.tables().versions(), items).unwrap()
}

#[test]
fn a_backup_restores_its_history_and_takes_an_unconfirmed_change_back() {
    let backup = Backup::decode(&backup().encode().unwrap()).unwrap();
    assert!(backup == self::backup());
    let mut cluster = TestTables::new(1);
    for version in backup.versions().iter().rev() {
        let versions = cluster.tables().versions().clone();
        for (command, _) in backup.packed(version).commands(&versions, 0) {
            cluster.write(NodeId(1), command);
        }
        let restore = Command::restore_configuration(versions.number(), version);
        assert!(cluster.write(NodeId(1), restore).is_applied());
    }
    let versions = cluster.tables().versions();
    assert!(versions.iter().eq(backup.versions()));
    assert_eq!(versions.in_force().unwrap().takes_back, Some(2));
    assert_eq!(in_force(versions), bundle("first", &[("a.lua", b"x")]));
}

#[test]
fn a_backup_with_any_byte_changed_or_cut_off_is_refused() {
    let file = backup().encode().unwrap();
    for at in 0..file.len() {
        let mut damaged = file.to_vec();
        damaged[at] ^= 1;
        assert!(Backup::decode(&damaged).is_err(), "changed at {at}");
        assert!(Backup::decode(&file[..at]).is_err(), "cut at {at}");
    }
}

/// The archive has the data directory of a killed node, and its last backup. Versions 1 to 3 are in the
/// snapshot, with version 2 unconfirmed. The log confirms it, and has the unconfirmed version 4 and the
/// provisioned version 5. The archive must never change.
#[test]
fn a_log_a_snapshot_and_a_backup_of_format_6_still_open() {
    let dir = tempfile::tempdir().unwrap();
    let archive = dir.path().join("format-6.tar.xz");
    std::fs::write(&archive, include_bytes!("format-6.tar.xz")).unwrap();
    let mut tar = std::process::Command::new("tar");
    assert!(tar.arg("-xf").arg(archive).current_dir(dir.path()).status().unwrap().success());
    let backup = Backup::decode(&std::fs::read(dir.path().join("sbc.backup")).unwrap()).unwrap();
    let messages: Vec<&str> = backup.versions().iter().map(|version| &*version.message).collect();
    assert_eq!(messages[..4], ["first", "second", "set trunk acme", "third"]);
    assert_eq!(backup.bundle(&backup.versions()[0]).unwrap().files["route.lua"], "-- a script\n");
    assert_eq!(backup.items.len(), 2, "a number and a blocked caller");

    let handle = Cluster::start(Config::new(dir.path().join("raft"), "n1")).unwrap();
    let (answer, answered) = std::sync::mpsc::channel();
    let barrier = Command::delete_setting("absent");
    handle.submit(barrier, Duration::from_secs(60), move |result| answer.send(result).unwrap());
    answered.recv().unwrap().unwrap();
    handle.read(|tables| {
        // Today may be before or after the deadline of version 4.
        let versions = tables.versions();
        let all: Vec<_> = versions.iter().cloned().chain(versions.take_back()).collect();
        assert_eq!(all, backup.versions());
        let last = fetch(versions, &all[5].manifest).unwrap();
        assert!(last.document.contains("# second") && last.provisioned.contains("beta"));
        for (name, value) in &backup.items {
            assert_eq!(tables.item(name).map(|item| &*item.value), Some(&**value));
        }
    });
    handle.stop();
}

fn bundles() -> impl Strategy<Value = Bundle> {
    let data = prop::collection::vec(any::<u8>(), 0..50).prop_map(Bytes::from);
    let files = prop::collection::btree_map("[ab.]{1,2}(/[ab.é ]{0,2}){0,2}", data, 0..4);
    (".{0,20}", ".{0,20}", files).prop_map(
        |(document, provisioned, files): (_, _, BTreeMap<_, _>)| Bundle {
            document,
            provisioned,
            files,
        },
    )
}

#[test]
fn only_optional_files_are_shed_and_only_while_the_rest_has_too_little_room() {
    let mut state = 1_u64;
    let mut noise = |mebibytes: usize| -> Bytes {
        let mut next = || {
            state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
            state.to_be_bytes()[0]
        };
        (0..mebibytes << 20).map(|_| next()).collect()
    };
    let files = [
        ("sound.wav", noise(7)),
        ("large.csv", noise(6)),
        ("small.csv", noise(2)),
        ("regular.csv", vec![b'0'; 20 << 20].into()),
    ];
    let files = files.into_iter().map(|(name, data)| (name.to_owned(), data)).collect();
    let mut bundle = Bundle { files, ..Bundle::default() };
    let decks = ["large.csv", "small.csv", "regular.csv"].map(str::to_owned).into();
    assert_eq!(bundle.shed(&decks), ["large.csv"]);
    assert_eq!((bundle.shed(&decks).len(), bundle.files.len()), (0, 3));
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn a_bundle_is_refused_or_comes_back_unchanged(bundle in bundles()) {
        if bundle.check().is_err() {
            prop_assert!(Packed::new(&bundle, &Versions::default()).is_err());
            return Ok(());
        }
        let mut cluster = TestTables::new(1);
        commit(&mut cluster, &bundle, None);
        prop_assert_eq!(&in_force(cluster.tables().versions()), &bundle);
        let root = tempfile::tempdir().unwrap();
        bundle.unpack(&root.path().join("v")).unwrap();
        prop_assert_eq!(Bundle::read(&root.path().join("v")).unwrap(), bundle);
    }

    /// The checksum is right, so the records themselves are judged.
    #[test]
    fn a_backup_with_altered_records_is_refused_or_whole(at: prop::sample::Index, byte: u8) {
        let file = backup().encode().unwrap();
        let magic = file.iter().position(|byte| *byte == b'\n').unwrap() + 1;
        let mut records = zstd::decode_all(&file[magic..file.len() - 32]).unwrap();
        *at.get_mut(&mut records) = byte;
        let mut file = [&file[..magic], &zstd::encode_all(&*records, 0).unwrap()].concat();
        file.extend(Sha256::digest(&file));
        if let Ok(backup) = Backup::decode(&file) {
            prop_assert!(backup.versions().iter().all(|version| backup.bundle(version).is_ok()));
        }
    }
}
