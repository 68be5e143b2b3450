//! Measures the resources of the nodes each day, and judges whether they have levelled off.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use sbc_tests::node::Node;
use sbc_tests::usage::threads;

use crate::metrics::Metrics;

/// The days of each of the two periods that are compared. The traffic returns to a node every third day.
pub(crate) const PERIOD_DAYS: usize = 24;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Resource {
    MemoryKib,
    OpenFiles,
    Threads,
    MetricSeries,
    ClusterItems,
    Files,
    CdrKib,
    HistoryKib,
    RecordingKib,
    RaftLogKib,
    OtherDiskKib,
}

impl Resource {
    /// The rise from one period to the next that counts as noise.
    fn tolerance(self, before: u64) -> u64 {
        match self {
            Resource::MemoryKib => 1_024 + before / 100,
            // A leak of one on each day with traffic adds eight in a period.
            Resource::OpenFiles
            | Resource::Threads
            | Resource::MetricSeries
            | Resource::ClusterItems
            | Resource::Files => 4,
            // The log grows and shrinks by whole segments.
            Resource::RaftLogKib => 4_096,
            Resource::CdrKib
            | Resource::HistoryKib
            | Resource::RecordingKib
            | Resource::OtherDiskKib => 16 + before / 20,
        }
    }

    /// The resource to which a file belongs, by its path in the node's directory.
    fn of_file(path: &str) -> Resource {
        let folders = [
            ("cdr.jsonl", Resource::CdrKib),
            ("copies/", Resource::CdrKib),
            ("history/", Resource::HistoryKib),
            ("recordings/", Resource::RecordingKib),
            ("raft/raft-log/", Resource::RaftLogKib),
        ];
        let found = folders.into_iter().find(|(start, _)| path.starts_with(start));
        found.map_or(Resource::OtherDiskKib, |(_, resource)| resource)
    }
}

/// The daily values of each resource of each node.
#[derive(Default)]
pub(crate) struct Levels(BTreeMap<(Resource, usize), Vec<u64>>);

impl Levels {
    /// Adds today's values of a node, and returns them as text.
    pub(crate) fn measure(&mut self, number: usize, node: &Node, metrics: &Metrics) -> String {
        let mut values = disk_use(node);
        // The guardian is the node's second process.
        let guardian = node.ctl("status")["guardian_pid"].as_i64().expect("a guardian");
        for pid in [node.proc.pid().as_raw().into(), guardian] {
            let open_files = fs::read_dir(format!("/proc/{pid}/fd")).expect("a process").count();
            *values.entry(Resource::MemoryKib).or_default() += anonymous_kib(pid);
            *values.entry(Resource::OpenFiles).or_default() += open_files as u64;
            *values.entry(Resource::Threads).or_default() += threads(pid).count() as u64;
        }
        values.insert(Resource::MetricSeries, metrics.series());
        values.insert(Resource::ClusterItems, metrics.sum("sbc_cluster_items"));
        for (resource, value) in &values {
            self.0.entry((*resource, number)).or_default().push(*value);
        }
        format!("{values:?}")
    }

    /// Prints the medians of the last two periods, and returns a line for each resource that still grows.
    pub(crate) fn growing(&self) -> Vec<String> {
        let mut growing = Vec::new();
        for ((resource, number), values) in &self.0 {
            let medians = Vec::from_iter(values.rchunks_exact(PERIOD_DAYS).map(median));
            let [last, before, ..] = medians[..] else { panic!("the run is too short to judge") };
            let line = format!("n{number} {resource:?}: {before}, then {last}");
            eprintln!("{line}");
            if last > before + resource.tolerance(before) {
                growing.push(line);
            }
        }
        growing
    }
}

fn median(values: &[u64]) -> u64 {
    let mut sorted = values.to_vec();
    sorted.sort_unstable();
    sorted[sorted.len() / 2]
}

/// The memory of a process without its mapped files, which the kernel loads and drops as it likes.
fn anonymous_kib(pid: i64) -> u64 {
    let status = fs::read_to_string(format!("/proc/{pid}/status")).expect("a process");
    let kib = |name| {
        let value = status.lines().find_map(|line| line.strip_prefix(name)).expect(name);
        value.trim_end_matches("kB").trim().parse::<u64>().expect(name)
    };
    kib("RssAnon:") + kib("VmSwap:")
}

/// The number and the sizes of all that a node has written, except for its standard output.
fn disk_use(node: &Node) -> BTreeMap<Resource, u64> {
    let mut files = files_in(&node.dir);
    files.retain(|(path, _)| node.dir.join(path) != node.proc.log);
    let mut values = BTreeMap::from([Resource::CdrKib, Resource::RecordingKib].map(|it| (it, 0)));
    for (path, bytes) in &files {
        *values.entry(Resource::of_file(path)).or_default() += bytes.div_ceil(1_024);
    }
    values.insert(Resource::Files, files.len() as u64);
    values
}

/// The relative paths and the sizes of all files and folders below `dir`.
pub(crate) fn files_in(dir: &Path) -> Vec<(String, u64)> {
    let mut files = Vec::new();
    // The node may delete a file or a folder meanwhile.
    for entry in fs::read_dir(dir).into_iter().flatten().flatten() {
        let Ok(metadata) = entry.metadata() else { continue };
        let name = entry.file_name().to_string_lossy().into_owned();
        if metadata.is_dir() {
            let inside = files_in(&entry.path()).into_iter();
            files.extend(inside.map(|(path, bytes)| (format!("{name}/{path}"), bytes)));
        }
        files.push((name, metadata.len()));
    }
    files
}
