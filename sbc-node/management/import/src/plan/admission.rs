//! The rows by which the old server knew its callers. They are apart from the trunks, because a
//! row says two things: where calls go, and whose calls come in.

use std::fmt;
use std::net::SocketAddr;

use sbc_base::cidr::Cidr;
use sbc_contract::routing::Source;

use crate::columns::AddedCells;
use crate::report::RowLocation;
use crate::row::Row;
use crate::uri::Peer;

/// A row of a list of callers.
pub struct Admission {
    pub location: RowLocation,
    /// `None` if the row lets nobody in.
    pub origin: Option<Origin>,
    /// The lists that have the row, such as `dispatcher-1`: `--route` selects callers by them.
    pub roles: Vec<String>,
    pub party: Party,
    pub added: AddedCells,
    /// Set if only a script that ignored ports knew the row: a column, and a reason for the report.
    pub needs_any_port: Option<(&'static str, &'static str)>,
}

/// The sender of the requests that a row lets in.
#[derive(Clone, Debug)]
pub enum Origin {
    Network(Source),
    /// The addresses that a name resolves to.
    Name {
        host: String,
        port: Option<u16>,
    },
}

pub enum Party {
    /// A row of `address`, with the operator's name for it, which may be empty.
    Listed { tag: String },
    /// A server that is called by this trunk.
    Gateway { trunk: String },
    /// The server at which this trunk registers. The roles are those of the account, and do not
    /// pass to other requests of the server.
    Account { trunk: String },
}

impl Admission {
    pub fn new(row: &Row<'_>, origin: Option<Origin>, role: String, party: Party) -> Admission {
        let (location, added) = (row.location(), row.added());
        Admission { location, origin, roles: vec![role], party, added, needs_any_port: None }
    }
}

impl Origin {
    /// The host of a peer, with its port if it has one. A normalized peer has lost the port 5060.
    pub fn of(peer: &Peer) -> Origin {
        match peer.ip().map(Cidr::host) {
            Some(net) => Origin::Network(Source { net, transport: None, port: peer.port }),
            None => Origin::Name { host: peer.host.clone(), port: peer.port },
        }
    }

    /// As OpenSIPS reads a peer: an address without a port has that of its transport.
    pub fn with_default_port(peer: &Peer) -> Origin {
        let port = peer.ip().map(|_| peer.port_or_default()).or(peer.port);
        Origin::of(&Peer { port, ..peer.clone() })
    }

    pub fn port_mut(&mut self) -> &mut Option<u16> {
        match self {
            Origin::Network(Source { port, .. }) | Origin::Name { port, .. } => port,
        }
    }
}

/// A network is displayed as `sources` of a trunk takes it.
impl fmt::Display for Origin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Source { net, transport, port } = match self {
            Origin::Network(source) => *source,
            Origin::Name { host, .. } => return f.write_str(host),
        };
        if let Some(transport) = transport {
            write!(f, "{}://", transport.as_str())?;
        }
        match port {
            Some(port) if net == Cidr::host(net.addr()) => SocketAddr::new(net.addr(), port).fmt(f),
            Some(port) => write!(f, "{net}:{port}"),
            None => net.fmt(f),
        }
    }
}
