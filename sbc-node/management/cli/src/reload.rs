//! `sbcctl config reload --cluster`: the result of each node.

use sbc_proto::admin::v1 as pb;

use super::run::Done;
use super::{Failure, output};

/// Prints the results, and fails unless all nodes have reloaded.
pub(super) fn report(json: bool, reply: &pb::ReloadConfigReply) -> Done {
    match json {
        true => output::json(reply)?,
        false => {
            reply.nodes.iter().for_each(print);
            output::warnings(&reply.warnings);
        }
    }
    let failed = reply.nodes.iter().filter(|node| !node.applied);
    let failed: Vec<&str> = failed.map(|node| node.node.as_str()).collect();
    if failed.is_empty() {
        return Ok(());
    }
    let result = match reply.applied {
        true => "the nodes may now run different configurations",
        false => "nothing has changed",
    };
    Err(Failure::Refused(format!("not reloaded on {}: {result}", failed.join(", "))))
}

fn print(node: &pb::NodeReload) {
    let result = match node.unanswered.as_str() {
        "" if node.applied && node.changes.is_empty() => "reloaded, no changes",
        "" if node.applied => "reloaded",
        "" => "rejected its file and keeps its previous configuration",
        why => why,
    };
    println!("{}: {result}", node.node);
    for change in &node.changes {
        println!("  {change}");
    }
    output::problems(&node.node, &node.problems);
}
