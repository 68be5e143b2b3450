//! All that was collected for an archive, before secrets and personal data are removed.

use sbc_proto::admin::v1 as pb;

/// One file of the archive. Its variant decides how it is scrubbed.
pub enum Content {
    /// A description of a machine, which has no personal data and is not scrubbed.
    Facts(String),
    /// The reply of a method.
    Json(serde_json::Value),
    Metrics(Vec<pb::Stat>),
    /// The configuration that a node runs.
    Settings(toml::Table),
    /// A configuration file as it is on the disk. It need not be TOML.
    SettingsFile(String),
    /// The problems of the [`Content::SettingsFile`], one for each line.
    Problems(Vec<String>),
    /// One JSON object on each line.
    Log(String),
    /// The story of a call, and its messages.
    Call(Box<pb::PastCallReply>),
}

/// It has no `Debug`, so that it reaches no log.
#[derive(Default)]
pub struct Evidence {
    /// Each file with its path in the archive.
    pub(crate) files: Vec<(String, Content)>,
    /// The names, addresses and aliases of users. They only serve to recognise users in sentences.
    pub(crate) users: Vec<String>,
    pub(crate) nodes: Vec<String>,
    pub(crate) missing: Vec<String>,
}

impl Evidence {
    pub(crate) fn add(&mut self, name: &str, content: Content) {
        self.files.push((file_name(name), content));
    }

    pub fn add_of_node(&mut self, node: &str, name: &str, content: Content) {
        self.files.push((format!("nodes/{}/{}", file_name(node), file_name(name)), content));
    }

    /// Adds a sentence about a part that could not be collected.
    pub fn lacks(&mut self, sentence: String) {
        self.missing.push(sentence);
    }

    pub fn add_node_evidence(&mut self, node: &str, own: pb::NodeEvidence) {
        for file in own.facts {
            self.add_of_node(node, &file.name, Content::Facts(file.text));
        }
        for file in own.logs {
            self.add_of_node(node, &file.name, Content::Log(file.text));
        }
        for sentence in own.missing {
            self.lacks(format!("node {node}: {sentence}"));
        }
    }
}

/// A name that stays in its folder when the archive is unpacked.
fn file_name(name: &str) -> String {
    let is_plain = |letter: char| letter.is_ascii_alphanumeric() || "-._".contains(letter);
    let name = name.replace(|letter| !is_plain(letter), "_");
    if name.trim_matches('.').is_empty() { format!("_{name}") } else { name }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_name_leaves_its_folder() {
        let mut evidence = Evidence::default();
        evidence.add_of_node("..", "../a b", Content::Facts(String::new()));
        assert_eq!(evidence.files[0].0, "nodes/_../.._a_b");
    }
}
