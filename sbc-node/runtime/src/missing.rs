//! The errors of commands that need a section which the configuration lacks. Each carries the lines to add.

use tonic::Status;
use tonic::metadata::MetadataValue;

/// The metadata with the lines. They are not in the message, which clients show as one line.
/// `sbcctl` reads the same key.
const ADVICE_KEY: &str = "sbc-advice-bin";

/// A part of the configuration that a command needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MissingSection {
    CdrFile,
    Cluster,
    ClusterListen,
    Cpl,
    History,
    Presence,
    Registrar,
    Versions,
}

impl MissingSection {
    /// The refusal of a command, with the lines that would make it work.
    pub fn refusal(self, reason: impl Into<String>) -> Status {
        let mut status = Status::failed_precondition(reason);
        let advice = MetadataValue::from_bytes(self.advice().as_bytes());
        status.metadata_mut().insert_bin(ADVICE_KEY, advice);
        status
    }

    fn advice(self) -> String {
        const CLUSTER: &str = "[cluster]\ndata = \"/var/lib/sbc/cluster\"";
        let restart = "Add these lines to the node's file, and restart the node:";
        let reload = "Add these lines to the configuration:";
        match self {
            MissingSection::CdrFile => {
                format!("{restart}\n\n[cdr]\nfile = \"/var/lib/sbc/cdr.jsonl\"")
            }
            MissingSection::Cluster => format!("{restart}\n\n{CLUSTER}"),
            MissingSection::ClusterListen => String::from(
                "Add this line to [cluster], with this machine's address, and restart the node:\n\n\
                 listen = \"10.0.0.10:7000\"",
            ),
            MissingSection::Cpl => format!("{reload}\n\n[cpl]"),
            MissingSection::History => format!("{restart}\n\n[history]\ndays = 30"),
            MissingSection::Presence => format!("{reload}\n\n[presence]"),
            MissingSection::Registrar => String::from(
                "Run `sbc-node init --add phones FILE`, which also writes the routes. Or add these lines, with \
                 your own interface and domain:\n\n[[trunk]]\nname = \"phones\"\ninterface = \"outside\"\n\n\
                 [registrar]\ntrunk = \"phones\"\ndomains = \"sip.example.com\"",
            ),
            MissingSection::Versions => format!(
                "Add those of these lines that the node's file lacks, and restart the node:\n\n\
                 [node]\nconfiguration = \"cluster\"\napply-edits = true\n\n{CLUSTER}"
            ),
        }
    }
}
