//! The fleet's file: its cells and fronts, their nodes, and the credentials for them.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use sbc_files::tables::Text;
use serde::Deserialize;

use crate::address::{Address, Credentials};

/// One cluster of a fleet.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Cell {
    pub name: String,
    /// Whether it spreads calls over the others, and carries none itself.
    pub is_front: bool,
    pub nodes: Vec<Address>,
}

#[derive(Debug, thiserror::Error)]
#[error("{}: {reason}", file.display())]
pub struct FileError {
    file: PathBuf,
    reason: String,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
struct RawFleet {
    /// The files for mutual TLS, as in `--ca`, `--cert` and `--key`. A cell may name its own.
    ca: Option<PathBuf>,
    cert: Option<PathBuf>,
    key: Option<PathBuf>,
    /// As `--server-name`.
    server_name: Option<String>,
    #[serde(default)]
    cell: Vec<RawCell>,
    #[serde(default)]
    front: Vec<RawCell>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
struct RawCell {
    name: String,
    /// `https://HOST:PORT` or the path of a management socket.
    nodes: Vec<String>,
    ca: Option<PathBuf>,
    cert: Option<PathBuf>,
    key: Option<PathBuf>,
    server_name: Option<String>,
}

/// The cells of a file in their order, and then its fronts. Blocks.
///
/// # Errors
/// The file cannot be read, or has a mistake.
pub fn read(file: &Path) -> Result<Vec<Cell>, FileError> {
    let folder = file.parent().unwrap_or(Path::new("."));
    let bytes = std::fs::read(file).map_err(|error| error.to_string());
    let cells = bytes.and_then(|bytes| parse(bytes, folder));
    cells.map_err(|reason| FileError { file: file.to_owned(), reason })
}

/// Relative paths of credentials start at `folder`.
fn parse(bytes: Vec<u8>, folder: &Path) -> Result<Vec<Cell>, String> {
    let text = Text::certain(bytes)?;
    let fleet: RawFleet = toml::from_str(&text).map_err(|e| e.to_string().trim().to_owned())?;
    if fleet.cell.is_empty() {
        return Err("no [[cell]]".to_owned());
    }
    let listed = fleet.cell.iter().map(|cell| (cell, false));
    let mut names = BTreeSet::new();
    let mut cells = Vec::new();
    for (cell, is_front) in listed.chain(fleet.front.iter().map(|front| (front, true))) {
        if !names.insert(&cell.name) {
            return Err(format!("two cells are called {:?}", cell.name));
        }
        if cell.nodes.is_empty() {
            return Err(format!("the cell {:?} has no nodes", cell.name));
        }
        let credentials = credentials(&fleet, cell, folder);
        let nodes = cell.nodes.iter().map(|node| match node.starts_with("https://") {
            true => Address::Remote(node.clone(), credentials.clone()),
            false => Address::Socket(node.into()),
        });
        cells.push(Cell { name: cell.name.clone(), is_front, nodes: nodes.collect() });
    }
    Ok(cells)
}

fn credentials(fleet: &RawFleet, cell: &RawCell, folder: &Path) -> Option<Credentials> {
    Some(Credentials {
        ca: folder.join(cell.ca.as_ref().or(fleet.ca.as_ref())?),
        cert: folder.join(cell.cert.as_ref().or(fleet.cert.as_ref())?),
        key: folder.join(cell.key.as_ref().or(fleet.key.as_ref())?),
        server_name: cell.server_name.as_ref().or(fleet.server_name.as_ref()).cloned(),
    })
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const FILE: &str = "ca = \"ca.pem\"\ncert = \"me.pem\"\nkey = \"/keys/me.key\"\n\
        [[front]]\nname = \"front\"\nnodes = [\"/run/sbc/admin.sock\"]\n\
        [[cell]]\nname = \"zürich\"\nnodes = [\"https://a:1\", \"https://b:1\"]\n\
        [[cell]]\nname = \"west\"\nnodes = [\"https://c:1\"]\nca = \"west.pem\"\n";

    fn cells(bytes: impl Into<Vec<u8>>) -> Result<Vec<Cell>, String> {
        parse(bytes.into(), Path::new("/etc/sbc"))
    }

    #[test]
    fn a_cell_may_have_certificates_of_its_own_and_fronts_come_last() {
        let cells = cells(FILE).unwrap();
        let kinds: Vec<_> = cells.iter().map(|cell| (&*cell.name, cell.is_front)).collect();
        assert_eq!(kinds, [("zürich", false), ("west", false), ("front", true)]);
        let remote = |url: &str, ca: &str| {
            let (cert, key) = ("/etc/sbc/me.pem".into(), "/keys/me.key".into());
            let credentials = Credentials { ca: ca.into(), cert, key, server_name: None };
            Address::Remote(url.to_owned(), Some(credentials))
        };
        assert_eq!(cells[0].nodes[1], remote("https://b:1", "/etc/sbc/ca.pem"));
        assert_eq!(cells[1].nodes, [remote("https://c:1", "/etc/sbc/west.pem")]);
        assert_eq!(cells[2].nodes, [Address::Socket("/run/sbc/admin.sock".into())]);
    }

    #[test]
    fn the_name_of_the_certificates_is_that_of_the_cell_or_else_of_the_fleet() {
        let cells = cells(format!("server-name = \"all\"\n{FILE}server-name = \"own\"\n")).unwrap();
        let names = [0, 1].map(|at| match &cells[at].nodes[0] {
            Address::Remote(_, credentials) => credentials.clone()?.server_name,
            Address::Socket(_) => None,
        });
        assert_eq!(names, [Some("all".to_owned()), Some("own".to_owned())]);
    }

    #[test]
    fn the_file_is_read_as_editors_save_it() {
        let windows = FILE.replace('\n', "\r\n");
        let marked = format!("\u{feff}{windows}");
        let little = |text: &str| text.encode_utf16().flat_map(u16::to_le_bytes).collect();
        let saved: [Vec<u8>; 6] = [
            windows.clone().into(),
            FILE.replace('\n', "\r").into(),
            marked.clone().into(),
            little(&marked),
            little(&windows),
            marked.encode_utf16().flat_map(u16::to_be_bytes).collect(),
        ];
        for bytes in saved {
            assert_eq!(cells(bytes), cells(FILE));
        }
        let latin: Vec<u8> = FILE.chars().map(|letter| u8::try_from(letter).unwrap()).collect();
        assert_eq!(cells(latin), Err("line 8 is not UTF-8: save the file as UTF-8".to_owned()));
    }

    #[test]
    fn mistakes_in_the_file_are_named() {
        let error = |text: &str| cells(text).expect_err("a mistake");
        assert_eq!(error(""), "no [[cell]]");
        assert_eq!(error("[[cell]]\nname = \"a\"\nnodes = []"), "the cell \"a\" has no nodes");
        assert_eq!(error(&FILE.replace("\"front\"", "\"west\"")), "two cells are called \"west\"");
        assert!(error("[[cell]]\nname = \"a\"\nnode = \"x\"").contains("node"), "unknown key");
    }

    proptest! {
        #[test]
        fn a_damaged_file_is_refused_or_has_cells_with_nodes(at in 0..FILE.len(), noise: Vec<u8>) {
            let mut bytes = FILE.as_bytes().to_vec();
            bytes.splice(at..at, noise);
            if let Ok(cells) = cells(bytes) {
                prop_assert!(!cells.is_empty() && cells.iter().all(|cell| !cell.nodes.is_empty()));
            }
        }
    }
}
