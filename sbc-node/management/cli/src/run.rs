//! Runs the commands.

use std::path::PathBuf;
use std::time::Duration;

use clap::CommandFactory;
use sbc_files::tables::Text;
use sbc_proto::admin::v1 as pb;
use sbc_proto::admin::v1::calls_client::CallsClient;
use sbc_proto::admin::v1::config_client::ConfigClient;
use sbc_proto::admin::v1::events_client::EventsClient;
use sbc_proto::admin::v1::node_client::NodeClient;
use sbc_proto::admin::v1::routes_client::RoutesClient;
use sbc_proto::admin::v1::trunks_client::TrunksClient;
use sbc_proto::words::{CallAction, Provisionable};
use tonic::transport::Channel;

use super::args::{Args, Calls, Command, Config, Format, Log, Media, Node, Party, Route, Trunks};
use super::change::show_change;
use super::drain::{self, DrainOptions};
use super::provisioning::{Target, callers, entries, numbers};
use super::{
    Failure, bans, call, client, cluster, explain, fleet, history, kube, ladder, output,
    registrations, shell, users,
};

pub(super) type Done = Result<(), Failure>;

pub(super) async fn run(args: Args) -> Done {
    if let Command::Completions { shell } = &args.command {
        super::terminal::document(&shell::completions(*shell));
        return Ok(());
    }
    if let Command::Man { folder } = &args.command {
        return shell::manual(Args::command(), folder).map_err(Failure::Refused);
    }
    if let Command::Kube(command) = &args.command
        && let Some(done) = kube::without_channel(&args, command).await
    {
        return done;
    }
    let args = match args {
        Args { command: Command::Call(call), .. } => return call::run(call).await,
        args => args,
    };
    let json = args.output == Format::Json;
    if let Some(file) = &args.fleet {
        return fleet::run(file, args.command, json).await;
    }
    if let Command::Cell(_) = &args.command {
        return Err(Failure::Refused("`cell` needs --fleet FILE".to_owned()));
    }
    if let Command::Users(command) = &args.command
        && let Some(done) = users::local(command, json)
    {
        return done;
    }
    if let Command::Cluster(command) = &args.command
        && let Some(done) = cluster::offline(command, json).await
    {
        return done;
    }
    if let Command::Calls(Calls::Explain { id, file: Some(file), .. }) = &args.command {
        return explain::from_file(id, file, json);
    }
    if let Command::Support(support) = &args.command {
        return super::support::run(&args, support, json).await;
    }
    let channel = client::connect(&args).await?;
    match args.command {
        Command::Status => {
            let reply =
                client!(NodeClient, channel).status(pb::StatusRequest {}).await?.into_inner();
            show(json, &reply, output::status)
        }
        Command::Refusals { filter } => {
            let request = pb::RefusalsRequest { filter };
            let reply = client!(NodeClient, channel).refusals(request).await?.into_inner();
            show(json, &reply, output::refusals)
        }
        Command::Alarms { current, period } => {
            history::alarms(channel, period, current, json).await
        }
        Command::Audit { filter, period } => history::audit(channel, period, filter, json).await,
        Command::Calls(command) => calls(channel, command, json).await,
        Command::Capture(command) => super::capture::run(channel, command, json).await,
        Command::Cdr(command) => super::cdr::run(channel, command).await,
        Command::Erase(erase) => super::erase::run(channel, erase, json).await,
        Command::Trunks(command) => trunks(channel, command, json).await,
        Command::Groups(command) => {
            entries::run(Target::Cluster(channel), Provisionable::Group, command, json).await
        }
        Command::Numbers(command) => numbers::run(Target::Cluster(channel), command, json).await,
        Command::Callers(command) => callers::run(Target::Cluster(channel), command, json).await,
        Command::Route(Route::Explain {
            number,
            from,
            caller,
            tenant,
            at,
            method,
            event,
            call_id,
        }) => {
            let request = pb::ExplainRouteRequest {
                trunk: from,
                called: number,
                caller,
                tenant,
                at_s: at,
                method: method.to_ascii_uppercase(),
                event,
                call_id,
            };
            let reply = client!(RoutesClient, channel).explain(request).await?.into_inner();
            show(json, &reply, output::route)
        }
        Command::Media(Media::List { limit }) => {
            show(json, &super::lists::media(channel, limit).await?, output::media)
        }
        Command::Bans(command) => bans::run(channel, command, json).await,
        Command::Queues(command) => super::queues::run(channel, command, json).await,
        Command::Registrations(command) => registrations::run(channel, command, json).await,
        Command::Users(command) => users::run(channel, command, json).await,
        Command::Cpl(command) => super::cpl::run(channel, command, json).await,
        Command::Accounts(command) => super::accounts::run(channel, command, json).await,
        Command::Config(command) => config(channel, command, json).await,
        Command::Certificates(command) => super::certificates::run(channel, command, json).await,
        Command::Notify(command) => super::notify::run(channel, command, json).await,
        Command::Log(Log::Level { level }) => {
            let request = pb::LogLevelRequest { level: level.unwrap_or_default() };
            let reply = client!(NodeClient, channel).log_level(request).await?;
            show_change(json, &reply, |reply| println!("{}", reply.level))
        }
        Command::Stats { filter } => {
            let request = pb::StatsRequest { filter };
            let reply = client!(NodeClient, channel).stats(request).await?.into_inner();
            show(json, &reply, output::stats)
        }
        Command::Events { kinds, count, after } => {
            events(channel, EventFilter { kinds, count, after, ..EventFilter::default() }, json)
                .await
        }
        Command::Top { interval, count } => top(channel, interval, count, json).await,
        Command::Cluster(command) => cluster::run(channel, command, json).await,
        Command::Kube(command) => kube::pre_stop(channel, command).await,
        Command::Node(Node::Drain { dry_run: true, .. }) => drain::dry_run(channel, json).await,
        Command::Node(Node::Drain { wait: true, timeout, leave, .. }) => {
            let options = DrainOptions { wait: Duration::from_secs(timeout), leave, json };
            drain::run(channel, options).await
        }
        Command::Node(Node::Drain { undo, .. }) => drain::switch(channel, undo, json).await,
        Command::Support(_) => Ok(()),
        Command::Completions { .. } | Command::Man { .. } | Command::Call(_) | Command::Cell(_) => {
            Ok(())
        }
    }
}

pub(super) fn show<T: serde::Serialize>(json: bool, reply: &T, table: impl Fn(&T)) -> Done {
    if json {
        return output::json(reply);
    }
    table(reply);
    Ok(())
}

async fn calls(channel: Channel, command: Calls, json: bool) -> Done {
    let mut client = client!(CallsClient, channel.clone());
    match command {
        Calls::Record(record) => super::recording::run(channel, record).await,
        Calls::Prompts(command) => super::prompts::run(channel, command, json).await,
        Calls::ThirdParty(command) => super::third_party::run(client, command).await,
        Calls::Export(export) => super::export::call(channel, export).await,
        Calls::Search(search) => history::search(channel, *search, json).await,
        Calls::Explain { id, ladder: true, full, .. } => {
            explain::with_ladder(channel, &id, full, json).await
        }
        Calls::Explain { id, .. } => explain::run(channel, &id, json).await,
        Calls::List { filter, limit } => {
            show(json, &super::lists::calls(channel, filter, limit).await?, output::calls)
        }
        Calls::Show { id } => {
            let reply = client.show(pb::ShowCallRequest { id }).await?.into_inner();
            show(json, &reply, output::call)
        }
        Calls::Start { from, to, bot } => {
            let call = pb::StartCallRequest { to, ..pb::StartCallRequest::default() };
            let call = match bot {
                Some(trunk) => pb::StartCallRequest { trunk, caller: from, ..call },
                None => pb::StartCallRequest { from, ..call },
            };
            let reply = client.start(call).await?.into_inner();
            show(json, &reply, |reply| println!("{}", reply.id))
        }
        Calls::Hangup { id } => {
            let reply = client.hangup(pb::HangupRequest { id: id.clone() }).await?.into_inner();
            if json {
                output::json(&reply)?;
            }
            if !reply.found {
                return Err(Failure::Refused(format!("no call {id}")));
            }
            if reply.no_majority {
                eprintln!(
                    "warning: this node has no majority. If another node has taken over the call, hang it up there."
                );
            }
            Ok(())
        }
        Calls::Hold { id } => change(client, id, CallAction::Hold, None).await,
        Calls::Resume { id } => change(client, id, CallAction::Resume, None).await,
        Calls::Transfer { id, to, side } => {
            change(client, id, CallAction::Transfer, Some((side, to))).await
        }
        Calls::Trace { id, full } => {
            let request = pb::TraceRequest { id: id.unwrap_or_default() };
            let mut events = client.trace(request).await?.into_inner();
            while let Some(event) = events.message().await? {
                if json {
                    output::json_line(&ladder::json(&event))?;
                } else {
                    ladder::print(&event, full);
                }
            }
            Ok(())
        }
    }
}

async fn change(
    mut client: CallsClient<Channel>,
    id: String,
    action: CallAction,
    party: Option<(Party, String)>,
) -> Done {
    let (side, to) = party.map_or(("", String::new()), |(side, to)| (side.word(), to));
    let (action, side) = (String::from(action), side.to_owned());
    client.change(pb::ChangeCallRequest { id, action, side, to, ..Default::default() }).await?;
    Ok(())
}

/// The events to show, and their number.
#[derive(Default)]
pub(super) struct EventFilter {
    pub(super) kinds: Vec<String>,
    /// Only of subjects that contain this.
    pub(super) subject: String,
    pub(super) count: Option<u64>,
    /// The id of the event to go on after.
    pub(super) after: String,
}

pub(super) async fn events(channel: Channel, wanted: EventFilter, json: bool) -> Done {
    let EventFilter { kinds, subject, after, .. } = wanted;
    let request = pb::WatchEventsRequest { kinds, subject, after, calls: false };
    let mut events = client!(EventsClient, channel).watch(request).await?.into_inner();
    let mut shown = 0;
    while wanted.count.is_none_or(|count| shown < count)
        && let Some(event) = events.message().await?
    {
        if json {
            output::json_line(&event)?;
        } else {
            output::event(&event);
        }
        shown += 1;
    }
    Ok(())
}

async fn trunks(channel: Channel, command: Trunks, json: bool) -> Done {
    let mut client = client!(TrunksClient, channel.clone());
    let reply = match command {
        Trunks::List => {
            let reply = client.list(pb::ListTrunksRequest {}).await?.into_inner();
            return show(json, &reply, |reply| output::trunks(&reply.trunks));
        }
        Trunks::Provisioned(command) => {
            return entries::run(Target::Cluster(channel), Provisionable::Trunk, command, json)
                .await;
        }
        Trunks::Probe { name } => client.probe(pb::TrunkRequest { name }).await?,
        Trunks::Enable { name } => client.enable(pb::TrunkRequest { name }).await?,
        Trunks::Disable { name } => client.disable(pb::TrunkRequest { name }).await?,
    };
    show_change(json, &reply, |reply| {
        output::trunks(reply.trunk.as_slice());
    })
}

async fn config(channel: Channel, command: Config, json: bool) -> Done {
    let mut client = client!(ConfigClient, channel.clone());
    match command {
        Config::Show => {
            let reply = client.show(pb::ShowConfigRequest {}).await?.into_inner();
            show(json, &reply, |reply| super::terminal::document(&reply.toml))
        }
        Config::Check { file } => {
            let request = check_request(file)?;
            let name = request.path.clone();
            let reply = client.check(request).await?.into_inner();
            verdict(json, &reply, reply.ok, &reply.problems, &name)?;
            if !json {
                for warning in &reply.warnings {
                    match warning.line {
                        0 => eprintln!("warning: {}", warning.message),
                        line => eprintln!("warning: line {line}: {}", warning.message),
                    }
                }
                println!("ok");
            }
            Ok(())
        }
        Config::Versions(command) => super::versions::run(channel, command, json).await,
        Config::Diff { file: Some(from), to: Some(to) } => {
            super::versions::diff(channel, &from, Some(to), json).await
        }
        Config::Diff { file: Some(from), .. } if super::versions::is_version(&from) => {
            super::versions::diff(channel, &from, None, json).await
        }
        Config::Diff { file, .. } => {
            let pb::CheckConfigRequest { path, toml } = check_request(file)?;
            let name = path.clone();
            let request = pb::DiffConfigRequest { path, toml, replay: true };
            let reply = client.diff(request).await?.into_inner();
            verdict(json, &reply, reply.ok, &reply.problems, &name)?;
            if !json {
                output::changes(&reply.changes);
                output::warnings(&reply.warnings);
                if let Some(report) = &reply.replay
                    && !(reply.changes.is_empty() && report.differences.is_empty())
                {
                    crate::replay::print(report);
                }
            }
            Ok(())
        }
        Config::Reload { cluster } => {
            let reply = client.reload(pb::ReloadConfigRequest { cluster }).await?.into_inner();
            if !reply.nodes.is_empty() {
                return super::reload::report(json, &reply);
            }
            verdict(json, &reply, reply.applied, &reply.problems, "")?;
            if cluster && !json {
                eprintln!(
                    "note: The node runs an earlier release, which does not report the others."
                );
            }
            if !json {
                output::changes(&reply.changes);
                output::warnings(&reply.warnings);
            }
            Ok(())
        }
    }
}

/// Puts the text of a local file into the request, because the node may not be able to read the
/// file. Relative paths in it start at its folder.
fn check_request(file: Option<PathBuf>) -> Result<pb::CheckConfigRequest, Failure> {
    let Some(file) = file else { return Ok(pb::CheckConfigRequest::default()) };
    let refused = |e: std::io::Error| Failure::Refused(format!("{}: {e}", file.display()));
    let toml = Text::certain(std::fs::read(&file).map_err(refused)?);
    let toml = toml.map_err(|e| Failure::Refused(format!("{}: {e}", file.display())))?;
    let path = std::path::absolute(&file).map_err(refused)?.display().to_string();
    Ok(pb::CheckConfigRequest { path, toml })
}

fn verdict<T: serde::Serialize>(
    json: bool,
    reply: &T,
    good: bool,
    problems: &[pb::ConfigProblem],
    file: &str,
) -> Done {
    if json {
        output::json(reply)?;
    }
    if good {
        return Ok(());
    }
    if !json {
        output::problems(if file.is_empty() { "configuration" } else { file }, problems);
    }
    let count = problems.len();
    Err(Failure::Refused(format!("{count} problem{}", if count == 1 { "" } else { "s" })))
}

async fn top(channel: Channel, interval: f64, count: Option<u64>, json: bool) -> Done {
    let interval = Duration::try_from_secs_f64(interval)
        .map_err(|_| Failure::Refused("bad interval".to_owned()))?;
    let interval_ms = u64::try_from(interval.as_millis()).unwrap_or(u64::MAX);
    let request = pb::TopRequest { interval_ms };
    let mut samples = client!(NodeClient, channel).top(request).await?.into_inner();
    let mut shown = 0;
    while count.is_none_or(|count| shown < count)
        && let Some(sample) = samples.message().await?
    {
        if json {
            output::json_line(&sample)?;
        } else {
            output::top(&sample, shown % 20 == 0);
        }
        shown += 1;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_configuration_in_utf_16_is_checked_as_the_node_reads_it() {
        let file = tempfile::NamedTempFile::new().expect("a file");
        let text = "[node]\nname = \"sbc\"\n";
        let bytes = [0xfeff].into_iter().chain(text.encode_utf16()).flat_map(u16::to_le_bytes);
        std::fs::write(file.path(), bytes.collect::<Vec<u8>>()).expect("written");
        let request = check_request(Some(file.path().to_owned())).expect("readable");
        assert_eq!(request.toml, text);
    }
}
