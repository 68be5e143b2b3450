//! Scripts from their bytes to their actions.

mod faults;
mod runs;
mod times;

use std::sync::Arc;

use sbc_routing::zone::Zone;

use crate::{Action, Compiled, Direction, Fault, Request, Run, compile, decode};

/// A zone file of version 2 with nothing but the rule of central Europe.
fn berlin() -> Zone {
    let mut file = Vec::new();
    for _ in 0..2 {
        file.extend(b"TZif2");
        file.extend([0; 15]);
        file.extend([0_u32, 0, 0, 0, 1, 4, 3_600].into_iter().flat_map(u32::to_be_bytes));
        file.extend(b"\0\0CET\0");
    }
    file.extend(b"\nCET-1CEST,M3.5.0,M10.5.0/3\n");
    Zone::file(&file).unwrap()
}

fn upload(file: &[u8]) -> Result<Compiled, Fault> {
    compile(&decode(file)?, &mut |name| match name {
        "Europe/Berlin" => Ok(Arc::new(berlin())),
        _ => Err("no such zone".to_owned()),
    })
}

fn incoming(nodes: &str) -> String {
    format!("<cpl><incoming>{nodes}</incoming></cpl>")
}

#[track_caller]
fn run_of(text: &str, direction: Direction, request: Request) -> Run {
    Run::new(Arc::new(upload(text.as_bytes()).unwrap().script), direction, request)
}

/// Whether a switch with one output takes it. Both are given as the text inside their start tags.
#[track_caller]
fn takes(switch: &str, output: &str, request: Request, unix_s: u64) -> bool {
    let [switch_name, output_name] = [switch, output].map(|tag| tag.split(' ').next().unwrap());
    let nodes =
        format!("<{switch}><{output}><reject status='busy'/></{output_name}></{switch_name}>");
    run_of(&incoming(&nodes), Direction::Incoming, request).start(unix_s) != Action::Default
}
