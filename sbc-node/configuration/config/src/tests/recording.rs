//! `[recording]`, and `record` of trunks and routes.

use sbc_contract::routing::{RecordMode, RecordPolicy};
use sbc_recordings::{Disposal, Limits};

use super::*;

const RECORDER: &str = r#"
[[trunk]]
name = "srs"
interface = "INTERFACE"
peers = "192.0.2.200"

[[recording.recorder]]
name = "archive"
trunks = ["srs"]
"#;

/// The minimal file with a recorder. `more` follows it.
fn with_recorder(more: &str) -> String {
    let interface = &good(MINIMAL).interfaces[0].name;
    format!("{MINIMAL}{}{more}", RECORDER.replace("INTERFACE", interface))
}

#[test]
fn a_policy_names_its_destinations_or_has_all() {
    let more = r#"
        [recording]
        directory = "/var/recordings"

        [[route]]
        name = "sales"
        ruri = "555"
        target = "pbx"
        record = "required"
        record-to = ["archive"]
        "#;
    let text =
        with_recorder(more).replace("name = \"pbx\"", "name = \"pbx\"\nrecord = \"offered\"");
    let config = good(&text);
    let policy = |mode, file| RecordPolicy { mode, file, recorders: vec!["archive".into()] };
    let pbx = config.routing.trunks.iter().find(|trunk| &*trunk.name == "pbx").unwrap();
    assert_eq!(pbx.record, Some(policy(RecordMode::Offered, true)));
    assert_eq!(config.calls.recording.routes["sales"], policy(RecordMode::Required, false));
    assert_eq!(config.media.recordings.as_deref(), Some(Path::new("/var/recordings")));
}

#[test]
fn a_recording_that_could_go_nowhere_is_a_problem() {
    let route = "\n[[route]]\nruri = \"555\"\ntarget = \"pbx\"\n";
    let recorder = "\n[[recording.recorder]]\n";
    for (more, wanted) in [
        (format!("{route}record = \"always\"\nrecord-to = [\"file\"]"), "has no directory"),
        (format!("{route}record = \"always\"\nrecord-to = [\"archiv\"]"), "no recorder \"archiv\""),
        (format!("{route}record-to = [\"archive\"]"), "no effect without record"),
        (format!("{recorder}name = \"file\"\ntrunks = [\"srs\"]"), "\"file\" is taken"),
        (format!("{recorder}name = \"b\"\ntrunks = [\"sr\"]"), "\"sr\" does not exist"),
        (format!("{recorder}name = \"b\"\ntrunks = []"), "has no trunks"),
        ("[recording]\ntimeout = \"11s\"".to_owned(), "10s at most"),
    ] {
        let problems = problems_in(&with_recorder(&more));
        assert!(problems.len() == 1 && problems[0].contains(wanted), "{more}: {problems:?}");
    }
    let problems = problems_in(&format!("{MINIMAL}{route}record = \"always\""));
    assert!(problems[0].contains("neither a directory nor a recorder"), "{problems:?}");
}

const DIRECTORY: &str = "\n[recording]\ndirectory = \"/recordings\"\n";
const S3: &str = r#"
[recording.s3]
url = "https://s3.example"
bucket = "calls"
access-key = "a"
secret-key = "s"
"#;

#[test]
fn no_recording_is_deleted_or_moved_unless_the_file_says_so() {
    let files = |more: &str| good(&format!("{MINIMAL}{DIRECTORY}{more}")).recordings.unwrap();
    assert_eq!(good(MINIMAL).recordings, None);
    assert_eq!(files("").disposal, Disposal::Keep(Limits::default()));
    let limits = Limits { days: Some(90), max_bytes: Some(20_000_000) };
    assert_eq!(files("days = 90\nmax-bytes = 20_000_000").disposal, Disposal::Keep(limits));
    for (prefix, objects) in
        [("", "s3://calls/"), ("/a/b", "s3://calls/a/b/"), ("a/", "s3://calls/a/")]
    {
        assert_eq!(files(&format!("{S3}prefix = \"{prefix}\"")).objects().unwrap(), objects);
    }
}

#[test]
fn limits_and_storage_that_would_lose_recordings_are_problems() {
    let at_address = S3.replace("s3.example", "192.0.2.9");
    for (more, wanted) in [
        (format!("{DIRECTORY}days = 0"), "0 is not in 1 to 36500"),
        (format!("{DIRECTORY}max-bytes = 500"), "500 is not in"),
        (format!("{DIRECTORY}days = 30{S3}"), "lifecycle rule"),
        (format!("{DIRECTORY}{S3}prefix = \"a/../b\""), "the prefix is not a path"),
        (format!("{DIRECTORY}{}", S3.replace("https", "ftp")), "neither https"),
        (format!("{DIRECTORY}{}", S3.replace("\"s\"", "\"\"")), "the text is empty"),
        (format!("{DIRECTORY}{at_address}virtual-host = true"), "make no address"),
        (S3.to_owned(), "has no directory"),
    ] {
        let problems = problems_in(&format!("{MINIMAL}{more}"));
        assert!(problems.len() == 1 && problems[0].contains(wanted), "{more}: {problems:?}");
    }
}
