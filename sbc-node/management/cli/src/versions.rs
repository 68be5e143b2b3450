//! `sbcctl config`: the commands for the versions of a cluster's configuration.

use std::io::Write as _;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Component, Path, PathBuf};
use std::time::Duration;

use clap::{Args, Subcommand};
use sbc_files::tables::Text;
use sbc_files::time::Utc;
use sbc_proto::admin::v1 as pb;
use sbc_proto::admin::v1::versions_client::VersionsClient;
use sbc_proto::words::{ProblemDocument, VerdictState};
use sbc_proto::{PROVISIONED_DOCUMENT, SHARED_DOCUMENT};
use tonic::Status;
use tonic::transport::Channel;

use super::run::{Done, show};
use super::{Failure, bans, output, terminal, undo};

/// The longest message in a list, in characters. JSON has the whole.
const MESSAGE_SHOWN_MAX: usize = 100;
/// The rate decks that one request holds.
const DECK_BYTES_MAX: u64 = 112 << 20;

const ROLLBACK_FORMS: &str = "Forms:
  (no argument)  the last change of any kind, which may be a portal's
  --change <ID>  one earlier change, as far as it is still in effect
  <VERSION>      the shared configuration and the files of that version";

#[derive(Subcommand)]
pub(super) enum Versions {
    /// Show what `apply` would change, whether each node can run the result, and which past calls
    /// would be routed differently.
    Plan {
        file: PathBuf,
        /// Exit with 0 even if the change would reject calls or reroute emergency calls.
        #[arg(long)]
        accept_losses: bool,
    },
    /// Apply a file's shared sections as the next version of the shared configuration, on all nodes
    /// or on none.
    Apply(Apply),
    /// Keep the version that was applied with --confirm-within.
    Confirm {
        /// Confirm only if this is the version awaiting confirmation.
        version: Option<u64>,
    },
    /// List the stored versions, newest first.
    #[command(name = "versions")]
    List,
    /// Write a version's configuration and files into a folder, without secrets.
    Export {
        folder: PathBuf,
        /// Default: the active version.
        #[arg(long = "of", value_name = "VERSION")]
        version: Option<u64>,
        /// Overwrite files that exist.
        #[arg(long)]
        force: bool,
    },
    /// List the recent changes that `rollback` can undo, newest first.
    Changes {
        /// Maximum number of rows; 0 for all.
        #[arg(long, default_value_t = 50)]
        limit: u32,
    },
    /// Undo the last change to the shared configuration, a trunk, a group, DIDs, blocked callers or
    /// users.
    #[command(after_help = ROLLBACK_FORMS)]
    Rollback {
        /// Restore the shared configuration of this version instead. Provisioned entries stay
        /// unchanged.
        #[arg(value_parser = clap::value_parser!(u64).range(1..))]
        version: Option<u64>,
        /// Undo this entry of `config changes` instead.
        #[arg(long, value_name = "ID", conflicts_with = "version")]
        change: Option<String>,
        /// The reason, for the list of versions.
        #[arg(long, short)]
        message: Option<String>,
        /// Only show what would change.
        #[arg(long)]
        dry_run: bool,
        /// Roll back beyond the last change even if emergency calls would be routed differently.
        #[arg(long)]
        accept_losses: bool,
    },
}

#[derive(Args, Default)]
pub(super) struct Apply {
    /// A whole configuration, or its shared sections. The files that it names are sent with it.
    pub(super) file: PathBuf,
    /// The reason, for the list of versions.
    #[arg(long, short)]
    pub(super) message: Option<String>,
    /// Roll the change back unless `config confirm` follows within this time: 90s, 5m. With
    /// --fleet, this command confirms the change itself, and the default is 5m plus, for each cell,
    /// --watch and 30s.
    #[arg(long, value_parser = bans::span, value_name = "TIME")]
    pub(super) confirm_within: Option<Duration>,
    /// Apply even if emergency calls would be routed differently, or calls that succeeded before
    /// would be rejected.
    #[arg(long)]
    pub(super) accept_losses: bool,
    /// Apply only if this version is active.
    #[arg(long, value_name = "VERSION")]
    pub(super) parent: Option<u64>,
    /// With --fleet: the time to watch for alarms after changing each cell. Default: 10s.
    #[arg(long, value_parser = span_or_zero, value_name = "TIME")]
    pub(super) watch: Option<Duration>,
    /// With --fleet: keep the change even if a new alarm is raised.
    #[arg(long)]
    pub(super) accept_alarms: bool,
}

fn span_or_zero(text: &str) -> Result<Duration, String> {
    if ["0", "0s"].contains(&text) { Ok(Duration::ZERO) } else { bans::span(text) }
}

pub(super) async fn run(channel: Channel, command: Versions, json: bool) -> Done {
    let mut client = client!(VersionsClient, channel.clone());
    match command {
        Versions::Plan { file, accept_losses } => {
            let options = Apply { file, accept_losses, ..Apply::default() };
            let request = request(channel, &options).await?;
            let reply = client.plan(request).await.map_err(failure)?.into_inner();
            report(&reply, &options.file.display().to_string(), json)
        }
        Versions::Apply(options) if options.watch.is_some() || options.accept_alarms => {
            Err(Failure::Refused("--watch and --accept-alarms need --fleet".to_owned()))
        }
        Versions::Apply(options) => apply(channel, options, json).await,
        Versions::Confirm { version } => {
            let request = pb::ConfirmVersionRequest { version: version.unwrap_or(0) };
            let reply = client.confirm(request).await.map_err(failure)?.into_inner();
            show(json, &reply, |reply| println!("version {} stays", reply.version))
        }
        Versions::List => {
            let reply = client.list(pb::ListVersionsRequest {}).await.map_err(failure)?;
            show(json, &reply.into_inner(), print_versions)
        }
        Versions::Export { folder, version, force } => {
            let request =
                pb::ExportVersionRequest { version: version.unwrap_or(0), without_files: false };
            let reply = client.export(request).await.map_err(failure)?.into_inner();
            write_version(&reply, &folder, force)?;
            let document = folder.join(SHARED_DOCUMENT);
            show(json, &reply, |reply| {
                println!("version {}: {}", reply.version, document.display())
            })
        }
        Versions::Changes { limit } => undo::changes(channel, limit, json).await,
        Versions::Rollback { version: None, change, message, dry_run, accept_losses } => {
            let (id, message) = (change.unwrap_or_default(), message.unwrap_or_default());
            undo::undo(channel, pb::UndoRequest { id, dry_run, accept_losses, message }, json).await
        }
        Versions::Rollback { version: Some(version), message, dry_run, accept_losses, .. } => {
            let message = message.unwrap_or_default();
            let request =
                pb::RollbackRequest { version, message, parent: None, dry_run, accept_losses };
            let reply = client.rollback(request).await.map_err(failure)?.into_inner();
            report(&reply, SHARED_DOCUMENT, json)
        }
    }
}

/// After [`Failure::Unreachable`] and [`Failure::Unavailable`], the same command may succeed later.
pub(super) async fn apply(channel: Channel, options: Apply, json: bool) -> Done {
    report(&propose(channel, &options).await?, &options.file.display().to_string(), json)
}

/// Sends a file. The reply may be a refusal.
pub(super) async fn propose(
    channel: Channel,
    options: &Apply,
) -> Result<pb::ConfigChange, Failure> {
    let request = request(channel.clone(), options).await?;
    Ok(client!(VersionsClient, channel).apply(request).await.map_err(failure)?.into_inner())
}

/// True for a number, unless a file has that name.
pub(super) fn is_version(argument: &Path) -> bool {
    number(argument).is_some() && !argument.exists()
}

fn number(argument: &Path) -> Option<u64> {
    argument.to_str()?.parse().ok()
}

/// `config diff FROM TO`. Without `to`, it is the version in force.
pub(super) async fn diff(channel: Channel, from: &Path, to: Option<u64>, json: bool) -> Done {
    let from = number(from);
    let from = from.ok_or_else(|| Failure::Refused("give one file, or versions".to_owned()))?;
    let request = pb::DiffVersionsRequest { from, to: to.unwrap_or(0) };
    let reply = client!(VersionsClient, channel).diff(request).await.map_err(failure)?;
    show(json, &reply.into_inner(), |reply| {
        if reply.files.is_empty() {
            println!("no changes");
        }
        for file in &reply.files {
            terminal::document(&file.text);
        }
    })
}

fn failure(status: Status) -> Failure {
    Failure::of_new_method(status, "the node has no versions yet: it runs an earlier release")
}

/// Reads a document and the files that it names. The node knows which keys name such files.
pub(super) async fn request(
    channel: Channel,
    options: &Apply,
) -> Result<pb::ApplyConfigRequest, Failure> {
    let file = &options.file;
    let bytes = std::fs::read(file).map_err(|error| Failure::of_file(file, error))?;
    let document = Text::certain(bytes).map_err(|error| Failure::of_file(file, error))?;
    let asked = pb::NamedFilesRequest { document: document.clone() };
    let pb::NamedFilesReply { mut paths, optional_paths } =
        client!(VersionsClient, channel).named_files(asked).await.map_err(failure)?.into_inner();
    let mut room = DECK_BYTES_MAX;
    for deck in optional_paths {
        match file.with_file_name(&deck).metadata().map(|it| room.checked_sub(it.len())) {
            Ok(Some(left)) => {
                room = left;
                paths.push(deck);
            }
            Ok(None) => eprintln!("note: {deck} is too large for a version, and is not sent"),
            Err(_) => eprintln!(
                "note: {deck} is not next to the configuration file, so its rates stay unchanged"
            ),
        }
    }
    let within = options.confirm_within.unwrap_or_default();
    Ok(pb::ApplyConfigRequest {
        files: read_named(file, &document, paths)?,
        document,
        message: options.message.clone().unwrap_or_default(),
        parent: options.parent,
        confirm_within_ms: u64::try_from(within.as_millis()).unwrap_or(u64::MAX),
        accept_losses: options.accept_losses,
    })
}

fn read_named(
    file: &Path,
    document: &str,
    paths: Vec<String>,
) -> Result<Vec<pb::VersionFile>, Failure> {
    let folder = file.parent().unwrap_or(Path::new("."));
    let values = toml::Value::Table(document.parse().unwrap_or_default());
    let mut files = Vec::new();
    for path in paths {
        // The document decides which files leave this machine, and not the node.
        if !has_path(&values, &path) {
            return Err(Failure::of_file(
                file,
                format!("the node asks for {path}, which is not named"),
            ));
        }
        let full = folder.join(&path);
        let data = std::fs::read(&full).map_err(|error| Failure::of_file(&full, error))?;
        files.push(pb::VersionFile { path, data: data.into() });
    }
    Ok(files)
}

fn has_path(value: &toml::Value, path: &str) -> bool {
    match value {
        toml::Value::Array(items) => items.iter().any(|item| has_path(item, path)),
        toml::Value::Table(table) => table.values().any(|item| has_path(item, path)),
        toml::Value::String(text) => {
            let parts = Path::new(text).components().filter(|part| *part != Component::CurDir);
            parts.eq(Path::new(path).components())
        }
        _ => false,
    }
}

/// Prints the result of a change. It is a failure if it was refused, or if a living node does not
/// run it. `document` is the name of the operator's document.
pub(super) fn report(change: &pb::ConfigChange, document: &str, json: bool) -> Done {
    show(json, change, |change| print_change(change, document))?;
    verdict(change)
}

pub(super) fn verdict(change: &pb::ConfigChange) -> Done {
    if !change.refusal.is_empty() {
        return Err(Failure::Refused(change.refusal.clone()));
    }
    match change.shortfall() {
        Some(shortfall) => Err(Failure::Refused(shortfall)),
        None => Ok(()),
    }
}

pub(super) fn print_change(change: &pb::ConfigChange, document: &str) {
    if !change.left_out.is_empty() {
        println!("left to each node's own file: {}", change.left_out.join(", "));
    }
    for line in &change.changes {
        println!("{line}");
    }
    if change.changed && change.changes.is_empty() && change.refusal.is_empty() {
        println!("the text changes, but no setting does");
    }
    // The node that was asked finds a mistake of the document first, and then it is no node's own.
    let is_shared = |it: &pb::VersionProblem| {
        ProblemDocument::named(&it.document) == Some(ProblemDocument::Shared) && it.line > 0
    };
    let has_mistakes = change.nodes.iter().flat_map(|node| &node.problems).any(is_shared);
    for verdict in &change.nodes {
        match VerdictState::named(&verdict.state) {
            Some(VerdictState::Down) => {
                println!("{}: down; it applies the active version when it returns", verdict.node);
            }
            Some(VerdictState::Prepared) if has_mistakes => {}
            Some(_) | None => println!("{}: {}", verdict.node, verdict.state),
        }
        for problem in &verdict.problems {
            eprintln!("{}: {}", verdict.node, located(problem, document));
        }
    }
    if let Some(report) = &change.replay {
        crate::replay::print(report);
    }
    change.notes.iter().for_each(|note| eprintln!("note: {note}"));
    if !change.refusal.is_empty() {
        return;
    }
    if change.applied {
        println!("version {} is active", change.version);
    } else if !change.changed {
        println!("no changes: version {} stays active", change.version);
    }
    if change.confirm_by_ms > 0 {
        let deadline = Utc(change.confirm_by_ms);
        println!("it will be rolled back at {deadline} unless `sbcctl config confirm` keeps it");
    }
}

fn located(problem: &pb::VersionProblem, document: &str) -> String {
    let name = match ProblemDocument::named(&problem.document) {
        Some(ProblemDocument::Shared) => document,
        Some(ProblemDocument::Provisioned) => PROVISIONED_DOCUMENT,
        Some(ProblemDocument::Node) if problem.line == 0 => return problem.message.clone(),
        Some(ProblemDocument::Node) | None => "its own file",
    };
    match problem.line {
        0 => format!("{name}: {}", problem.message),
        line => format!("{name}:{line}: {}", problem.message),
    }
}

fn print_versions(reply: &pb::ListVersionsReply) {
    if reply.versions.is_empty() {
        println!("no versions");
        return;
    }
    let mut rows = output::table(&["version", "time", "author", "message", ""]);
    for (index, version) in reply.versions.iter().enumerate() {
        let state = match (version.confirm_by_ms, index) {
            (0, 0) => "in force".to_owned(),
            (0, _) => String::new(),
            (deadline, _) => format!("to be confirmed by {}", Utc(deadline)),
        };
        let (number, at) = (version.version.to_string(), Utc(version.at_ms).to_string());
        rows.add_row([&number, &at, &version.author, &short(&version.message), &state]);
    }
    for version in &reply.documents {
        let (number, at) = (version.version.to_string(), Utc(version.at_ms).to_string());
        rows.add_row([&*number, &at, &version.author, &short(&version.message), "document only"]);
    }
    rows.print();
    match reply.running {
        0 => println!("this node runs its own file"),
        running if reply.versions.first().is_some_and(|newest| newest.version != running) => {
            println!("this node runs version {running}");
        }
        _ => {}
    }
}

/// The start of a message. A batch of a portal has a long one.
pub(super) fn short(message: &str) -> String {
    match message.char_indices().nth(MESSAGE_SHOWN_MAX) {
        Some((end, _)) => format!("{}…", message.split_at(end).0),
        None => message.to_owned(),
    }
}

/// Writes nothing unless every file may be written.
fn write_version(version: &pb::ExportVersionReply, folder: &Path, force: bool) -> Done {
    let mut files = vec![
        (SHARED_DOCUMENT, version.document.as_bytes()),
        (PROVISIONED_DOCUMENT, version.provisioned.as_bytes()),
    ];
    files.extend(version.files.iter().map(|file| (file.path.as_str(), &file.data[..])));
    for (index, (name, _)) in files.iter().enumerate() {
        let mut parts = Path::new(name).components();
        if !parts.all(|part| matches!(part, Component::Normal(_))) {
            return Err(Failure::of_file(Path::new(name), "this path leaves the folder"));
        }
        if files.iter().take(index).any(|(earlier, _)| earlier == name) {
            return Err(Failure::of_file(Path::new(name), "a file has the name of a document"));
        }
        if !force && folder.join(name).exists() {
            return Err(Failure::of_file(&folder.join(name), "it exists; --force overwrites it"));
        }
    }
    for (name, data) in files {
        let path = folder.join(name);
        write_private(&path, data).map_err(|error| Failure::of_file(&path, error))?;
    }
    Ok(())
}

/// A script may hold secrets that no node can recognise.
fn write_private(path: &Path, data: &[u8]) -> std::io::Result<()> {
    if let Some(folder) = path.parent() {
        std::fs::create_dir_all(folder)?;
    }
    let mut options = std::fs::File::options();
    options.write(true).create(true).truncate(true).mode(0o600).open(path)?.write_all(data)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn version_with(path: &str) -> pb::ExportVersionReply {
        let files = vec![pb::VersionFile { path: path.to_owned(), data: "text".into() }];
        pb::ExportVersionReply { document: "# shared".to_owned(), files, ..Default::default() }
    }

    #[test]
    fn an_export_stays_in_its_folder_and_overwrites_nothing_unasked() {
        let root = tempfile::tempdir().unwrap();
        let folder = root.path().join("out");
        for path in ["../route.lua", SHARED_DOCUMENT] {
            assert!(write_version(&version_with(path), &folder, true).is_err(), "{path}");
        }
        assert!(!folder.exists());
        let version = version_with("scripts/route.lua");
        write_version(&version, &folder, false).unwrap();
        assert_eq!(std::fs::read(folder.join("scripts/route.lua")).unwrap(), b"text");
        assert!(write_version(&version, &folder, false).is_err());
        write_version(&version, &folder, true).unwrap();
    }

    #[test]
    fn only_files_that_the_document_names_are_sent() {
        let folder = tempfile::tempdir().unwrap();
        for name in ["route.lua", "key.pem"] {
            std::fs::write(folder.path().join(name), name).unwrap();
        }
        let file = folder.path().join("sbc.toml");
        let document = "# key.pem\n[script]\nfile = \"./route.lua\"\n";
        let read = |path: &str| read_named(&file, document, vec![path.to_owned()]);
        assert_eq!(read("route.lua").unwrap()[0].data, "route.lua");
        assert!(read("key.pem").is_err());
    }
}
