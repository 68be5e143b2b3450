//! The options of `sbc-node import`: the database, and what only the old server's script knew.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::PathBuf;

use crate::import::Server;
use crate::uri;

const SIP_PORT: u16 = 5060;

/// No `Debug`: the URL may hold a password.
#[derive(clap::Args)]
pub struct Args {
    /// The database: `mysql://USER@HOST/NAME` or `postgres://USER@HOST/NAME`. The account needs only
    /// SELECT.
    #[arg(long, value_name = "URL")]
    pub(crate) database: String,
    /// A file whose first line is the password of the database; `/dev/stdin` reads a pipe.
    #[arg(long, value_name = "FILE")]
    pub(crate) password_file: Option<PathBuf>,
    /// PEM file with the authorities of the database's certificate, for `?sslmode=require`.
    #[arg(long, value_name = "FILE")]
    pub(crate) ca: Option<PathBuf>,
    /// The directory to create.
    #[arg(long, short, value_name = "DIRECTORY")]
    pub(crate) output: PathBuf,
    #[command(flatten)]
    pub(crate) options: Options,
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
    /// Leaves out a group of the table `address`, such as a blocklist.
    #[arg(long, value_name = "NUMBER")]
    pub skip_address_group: Vec<i64>,
    /// Puts all subscribers into this domain, for a server that ignored domains (`use_domain` = 0).
    #[arg(long, value_parser = domain)]
    pub domain: Option<String>,
    /// The realm of the old server's challenges [default: the domain of each subscriber]
    #[arg(long, value_parser = realm)]
    pub realm: Option<String>,
    /// Trusts `ha1` where it differs from `password`, for a server with `calculate_ha1` = 0.
    #[arg(long)]
    pub prefer_ha1: bool,
    /// The program that the database belongs to [default: by its tables]
    #[arg(long)]
    pub server: Option<Server>,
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

fn listen(text: &str) -> Result<SocketAddr, &'static str> {
    let bare = text.trim_start_matches('[').trim_end_matches(']').parse::<IpAddr>();
    let address = text.parse().or(bare.map(|ip| SocketAddr::new(ip, SIP_PORT)));
    match address {
        Ok(address) if !address.ip().is_unspecified() && address.port() != 0 => Ok(address),
        Ok(_) | Err(_) => Err("name one address of the SBC, such as 192.0.2.10:5060"),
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
