//! The options of `sbc-node import`: the database, and what only the old server's script knew.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::PathBuf;

use crate::import::Server;
use crate::plan::HashKey;
use crate::server;
use crate::uri::{self, Uri};

const SIP_PORT: u16 = 5060;

#[derive(clap::Args)]
pub struct Args {
    #[command(flatten)]
    pub(crate) tables: TableOptions,
    /// The directory to create.
    #[arg(long, short, value_name = "DIRECTORY")]
    pub(crate) output: PathBuf,
    #[command(flatten)]
    pub(crate) options: Options,
}

// The places of the tables. No `Debug`: the URL may hold a password.
#[derive(clap::Args, Default)]
pub(crate) struct TableOptions {
    /// The database: `mysql://USER@HOST/NAME`, `postgres://USER@HOST/NAME`, `sqlite:///FILE` or
    /// `text:///DIRECTORY`. The account needs only SELECT.
    #[arg(long, value_name = "URL", required_unless_present = "dispatcher_list")]
    pub(crate) database: Option<String>,
    /// A file whose first line is the password of the database; `/dev/stdin` reads a pipe.
    #[arg(long, value_name = "FILE")]
    pub(crate) password_file: Option<PathBuf>,
    /// PEM file with the CAs for the database's certificate, for an `sslmode` with TLS.
    #[arg(long, value_name = "FILE")]
    pub(crate) ca: Option<PathBuf>,
    /// Kamailio's `dispatcher.list`, in place of the table `dispatcher`.
    #[arg(long, value_name = "FILE")]
    pub(crate) dispatcher_list: Option<PathBuf>,
    /// Reads a table that has a non-standard name, such as `subscriber=sip_users`.
    #[arg(long, value_name = "STANDARD=OWN", value_parser = TableName::parse, requires = "database")]
    pub(crate) table: Vec<TableName>,
    /// The prefix of the standard table names, such as `kam_`.
    #[arg(long, value_name = "TEXT", requires = "database")]
    pub(crate) table_prefix: Option<String>,
}

#[derive(clap::Args, Debug)]
pub struct Options {
    /// The SBC's address for SIP over UDP and TCP; once for IPv4 and once for IPv6 [default:
    /// 127.0.0.1:5060]
    #[arg(long, value_name = "ADDR[:PORT]", value_parser = listen)]
    pub listen: Vec<SocketAddr>,
    /// Lets callers use a set of routes, such as `users=dispatcher-1` or `address-2=dr-0`. Without
    /// it, callers reach only users and aliases. The summary lists callers and sets.
    #[arg(long, value_name = "CALLERS=SET", value_parser = Grant::parse)]
    pub route: Vec<Grant>,
    /// Tries a set of routes before the users and their aliases, as the script did.
    #[arg(long, value_name = "SET")]
    pub before_users: Vec<String>,
    /// Identifies these callers by IP address alone, for a script that ignored the source port.
    #[arg(long, value_name = "CALLERS")]
    pub any_port: Vec<String>,
    #[command(flatten)]
    pub switches: crate::columns::Switches,
    /// Leaves out a group of the table `address`, such as a blocklist.
    #[arg(long, value_name = "NUMBER")]
    pub skip_address_group: Vec<i64>,
    /// Puts all subscribers into this domain, for a server that ignored domains (`use_domain` = 0).
    #[arg(long, value_parser = domain)]
    pub domain: Option<String>,
    /// An alias of the domain, like `alias=` in the script; `HOST=DOMAIN` if there are several
    /// domains.
    #[arg(long, value_name = "HOST[=DOMAIN]", value_parser = DomainAlias::parse)]
    pub domain_alias: Vec<DomainAlias>,
    /// The realm of the old server's challenges [default: the domain of each subscriber]
    #[arg(long, value_parser = realm)]
    pub realm: Option<String>,
    /// Trusts only `ha1`, whatever `password` holds, for a server with `calculate_ha1` = 0.
    #[arg(long)]
    pub prefer_ha1: bool,
    /// Trusts only `password`, whatever `ha1` holds, for a server with `calculate_ha1` = 1.
    #[arg(long, conflicts_with = "prefer_ha1")]
    pub prefer_password: bool,
    /// The program that the database belongs to [default: by its tables]
    #[arg(long)]
    pub server: Option<Server>,
    /// Sends calls for users who are not registered here to the old server over UDP, and accepts
    /// the old server's calls for users who are.
    #[arg(long, value_name = "ADDR[:PORT]", value_parser = listen)]
    pub old_server: Option<SocketAddr>,
    /// Converts the table `location` into `registrations.json`, for `sbcctl registrations import`.
    #[arg(long)]
    pub registrations: bool,
    /// Writes the users into `sbc.toml`, so that `sbcctl config apply` changes them too.
    #[arg(long)]
    pub inline_users: bool,
    /// Writes a SIP proxy instead of a B2BUA, for a server without a media relay and without subscribers.
    #[arg(long)]
    pub proxy: bool,
    /// Chooses within each dispatcher set by a hash, as the algorithms 0 (call-id), 1 (caller), 2 and 3
    /// (user) of `ds_select_dst` did [default: by the columns of the set]
    #[arg(long, value_name = "KEY")]
    pub dispatcher_hash: Option<HashKey>,
    /// A TOML file with your own sections and settings, which override the generated ones.
    #[arg(long, value_name = "FILE")]
    pub edits: Option<PathBuf>,
    /// A file of the old server's script. The summary names the counterparts of its modules for CPL, OSP,
    /// shared lines, presence, XMPP and IMS.
    #[arg(long, value_name = "FILE")]
    pub script: Vec<PathBuf>,
    #[command(flatten)]
    pub routing: crate::routing::Options,
}

impl Options {
    /// The addresses to listen on. The default reaches no other machine.
    pub fn addresses(&self) -> Vec<SocketAddr> {
        match self.listen.is_empty() {
            true => vec![SocketAddr::new(Ipv4Addr::LOCALHOST.into(), SIP_PORT)],
            false => self.listen.clone(),
        }
    }
}

/// The permission for some callers to use a set of routes.
#[derive(Clone, Debug)]
pub struct Grant {
    pub role: String,
    pub set: String,
}

impl Grant {
    fn parse(text: &str) -> Result<Grant, &'static str> {
        let (role, set) = text.split_once('=').ok_or("write it as users=dispatcher-1")?;
        Ok(Grant { role: role.to_owned(), set: set.to_owned() })
    }
}

/// A table that has another name than the standard one. Both are in lower case.
#[derive(Clone, Debug)]
pub(crate) struct TableName {
    pub(crate) standard: String,
    pub(crate) own: String,
}

impl TableName {
    fn parse(text: &str) -> Result<TableName, String> {
        let text = text.to_lowercase();
        let (standard, own) = text.split_once('=').ok_or("write it as subscriber=sip_users")?;
        if !server::tables().any(|known| known == standard) {
            let known: Vec<_> = server::tables().collect();
            return Err(format!("the standard names are {}", known.join(", ")));
        }
        Ok(TableName { standard: standard.to_owned(), own: own.to_owned() })
    }
}

/// A host that stands for a domain of the subscribers.
#[derive(Clone, Debug)]
pub struct DomainAlias {
    pub host: String,
    /// `None` for the only one.
    pub domain: Option<String>,
}

impl DomainAlias {
    fn parse(text: &str) -> Result<DomainAlias, &'static str> {
        let (host, own) =
            text.split_once('=').map_or((text, None), |(host, own)| (host, Some(own)));
        // The script may name a port too.
        let host = Uri::parse(host)?.peer.host;
        Ok(DomainAlias { host, domain: own.map(domain).transpose()? })
    }
}

fn listen(text: &str) -> Result<SocketAddr, &'static str> {
    let bare = text.trim_start_matches('[').trim_end_matches(']').parse::<IpAddr>();
    let address = text.parse().or(bare.map(|ip| SocketAddr::new(ip, SIP_PORT)));
    match address {
        Ok(address) if !address.ip().is_unspecified() && address.port() != 0 => Ok(address),
        Ok(_) | Err(_) => Err("name one address, such as 192.0.2.10:5060"),
    }
}

fn domain(text: &str) -> Result<String, &'static str> {
    uri::domain(text).ok_or("a domain is a host name or an IPv4 address")
}

fn realm(text: &str) -> Result<String, &'static str> {
    match uri::is_realm(text) && !text.contains(' ') {
        true => Ok(text.to_owned()),
        false => Err("a realm has no blanks, quotes and backslashes"),
    }
}
