//! The fence of floating addresses: the kernel silences an address at a deadline, whatever becomes of
//! this process. Address lifetimes do that too, but count whole seconds.
//!
//! ```text
//! table inet <name>                      table arp <name>
//!   set open4, open6                       set open4
//!   set fenced4, fenced6                   set fenced4
//!   chain in, out                          chain out
//!     ADDRESS @open  meta time < DEADLINE  accept
//!     ADDRESS @fenced                      drop
//! ```
//!
//! - The deadline is there twice. An element's timeout begins when the kernel handles the request, so
//!   it ends late if the process or the transaction had to wait. The time of day in the rule does not,
//!   but it can be set back. Either one closes the fence.
//! - The elements of `fenced` expire too, after the address. So tables that a process leaves behind
//!   soon drop nothing.
//! - Each renewal writes the tables whole, in one transaction. That repairs whatever another program
//!   has deleted.
//! - Neighbour advertisements have the address as their source. The kernel relays forward packets
//!   before these hooks, and go on. The bypass of the relay threads obeys `deadlines.rs` instead.

use std::net::IpAddr;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use nftnl::{Batch, Chain, ChainType, Hook, MsgType, ProtoFamily, Rule, Table};

use super::super::backend::Fault;
use super::super::deadlines;
use super::super::netlink::{MsgBuf, NLM_F_CREATE, NLM_F_REQUEST};
use super::elements::Elements;
use super::expr::{Base, Expr, reg};
use super::ruleset::{
    Raw, SHOWN_AS_IPV4, SHOWN_AS_IPV6, SetSpec, add_rule, cstring, header, msg_type, new_set,
};

/// Before connection tracking, so that dropped packets leave no state.
const PRIORITY: i32 = -310;
/// Room for all addresses of a cluster, and for expired elements that wait to be collected.
const SET_SIZE: u32 = 8_192;
/// The elements of one message, which must stay below 4 KiB.
const PER_MESSAGE: usize = 64;

/// The reason why the kernel has not taken a change of the fence.
#[derive(Debug, thiserror::Error)]
#[error("nftables: {0}")]
pub struct FenceError(Fault);

/// The sets of one address family.
#[derive(Clone, Copy)]
struct Sets {
    open: &'static str,
    fenced: &'static str,
    is_v6: bool,
}

const V4: Sets = Sets { open: "open4", fenced: "fenced4", is_v6: false };
const V6: Sets = Sets { open: "open6", fenced: "fenced6", is_v6: true };

impl Sets {
    fn key_len(self) -> u32 {
        if self.is_v6 { 16 } else { 4 }
    }

    fn spec(self, name: &'static str) -> SetSpec<'static> {
        SetSpec {
            name,
            // Rules and elements find the set by its name.
            id: 0,
            key_len: self.key_len(),
            key_type: if self.is_v6 { SHOWN_AS_IPV6 } else { SHOWN_AS_IPV4 },
            data_len: None,
            size: SET_SIZE,
            timeout: true,
            interval: false,
            counter: false,
        }
    }
}

/// One of the two tables.
struct Layout {
    family: ProtoFamily,
    sets: &'static [Sets],
    /// Each chain, with the offset of this machine's address in the network header for each of `sets`.
    chains: &'static [(&'static str, Hook, &'static [u32])],
}

const LAYOUTS: [Layout; 2] = [
    Layout {
        family: ProtoFamily::Inet,
        sets: &[V4, V6],
        chains: &[("in", Hook::In, &[16, 24]), ("out", Hook::Out, &[12, 8])],
    },
    // The ARP family has its own hook numbers. Its output hook is 1, like `In` here. Requests name
    // their sender too, and neighbours learn from them (RFC 826).
    Layout { family: ProtoFamily::Arp, sets: &[V4], chains: &[("out", Hook::In, &[14])] },
];

/// The fence of one node. Its calls block for one transaction. Dropping it changes nothing in the
/// kernel.
pub struct Fence {
    table: String,
    socket: Elements,
    fenced_for: Duration,
}

impl Fence {
    /// Creates the tables in the calling thread's network namespace. Addresses that an earlier process
    /// has fenced stay so. An address stays fenced for `fenced_for` after the end of its last permit.
    ///
    /// # Errors
    /// Without CAP_NET_ADMIN, or if the kernel lacks a part.
    pub fn open(table: &str, fenced_for: Duration) -> Result<Fence, FenceError> {
        let socket = Elements::open(table, 0).map_err(FenceError)?;
        let mut fence = Fence { table: table.to_owned(), socket, fenced_for };
        fence.permit(&[], Instant::now())?;
        Ok(fence)
    }

    /// Lets these addresses send and receive until the deadline, and no longer. The deadline also ends
    /// the permits of all other addresses.
    ///
    /// # Errors
    /// If the kernel refuses. The addresses may then be without a fence.
    pub fn permit(&mut self, addresses: &[IpAddr], until: Instant) -> Result<(), FenceError> {
        // In this order, a pause between the two readings makes the deadline earlier.
        let time_of_day = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        let left = until.saturating_duration_since(Instant::now());
        deadlines::permit(addresses, until, UNIX_EPOCH + time_of_day + left);
        let mut batch = Batch::new();
        for layout in &LAYOUTS {
            self.write_table(&mut batch, layout, time_of_day + left);
            for sets in layout.sets {
                let addresses = of_family(addresses, *sets);
                for (set, timeout) in [(sets.open, left), (sets.fenced, left + self.fenced_for)] {
                    // Before Linux 6.12, adding an element again does not change its timeout.
                    self.delete(&mut batch, layout, set, &addresses);
                    self.write_elements(&mut batch, layout, set, &addresses, Some(timeout));
                }
            }
        }
        self.run(batch)
    }

    /// Stops fencing an address that has left its device, so that its connections can be reset.
    ///
    /// # Errors
    /// If the kernel refuses. The address then stays fenced for its time.
    pub fn lift(&mut self, address: IpAddr) -> Result<(), FenceError> {
        deadlines::lift(address);
        let mut batch = Batch::new();
        for layout in &LAYOUTS {
            for sets in layout.sets {
                let addresses = of_family(&[address], *sets);
                self.delete(&mut batch, layout, sets.open, &addresses);
                self.delete(&mut batch, layout, sets.fenced, &addresses);
            }
        }
        self.run(batch)
    }

    /// Deletes the tables. No fenced address may be on a device.
    ///
    /// # Errors
    /// If the kernel refuses.
    pub fn remove(&mut self) -> Result<(), FenceError> {
        let mut batch = Batch::new();
        for layout in &LAYOUTS {
            let table = Table::new(cstring(&self.table), layout.family);
            batch.add(&table, MsgType::Add);
            batch.add(&table, MsgType::Del);
        }
        self.run(batch)
    }

    fn run(&mut self, batch: Batch) -> Result<(), FenceError> {
        let batch = batch.finalize();
        match self.socket.run(&batch) {
            // An element has expired within the transaction.
            Err(Fault::Missing) => self.socket.run(&batch),
            result => result,
        }
        .map_err(FenceError)
    }

    /// Adds what is missing of a table, and replaces its rules. `deadline` is a Unix time.
    fn write_table(&self, batch: &mut Batch, layout: &Layout, deadline: Duration) {
        let table = Table::new(cstring(&self.table), layout.family);
        batch.add(&table, MsgType::Add);
        for sets in layout.sets {
            for name in [sets.open, sets.fenced] {
                batch.add(&new_set(layout.family, &self.table, &sets.spec(name)), MsgType::Add);
            }
        }
        for (name, hook, offsets) in layout.chains {
            let mut chain = Chain::new(cstring(name), &table);
            chain.set_type(ChainType::Filter);
            chain.set_hook(*hook, PRIORITY);
            batch.add(&chain, MsgType::Add);
            // A rule without a handle stands for all rules of its chain.
            batch.add(&Rule::new(&chain), MsgType::Del);
            for (sets, offset) in layout.sets.iter().zip(*offsets) {
                let mut open = address_in(layout, *sets, *offset, sets.open);
                open.extend(Expr::is_before(deadline));
                open.push(Expr::accept());
                add_rule(batch, &chain, &open);
                let mut fenced = address_in(layout, *sets, *offset, sets.fenced);
                fenced.push(Expr::drop());
                add_rule(batch, &chain, &fenced);
            }
        }
    }

    /// An element may be missing, so it is added first.
    fn delete(&self, batch: &mut Batch, layout: &Layout, set: &str, addresses: &[IpAddr]) {
        self.write_elements(batch, layout, set, addresses, Some(self.fenced_for));
        self.write_elements(batch, layout, set, addresses, None);
    }

    /// Adds elements with a timeout, or deletes them.
    fn write_elements(
        &self,
        batch: &mut Batch,
        layout: &Layout,
        set: &str,
        addresses: &[IpAddr],
        timeout: Option<Duration>,
    ) {
        let (kind, flags) = match timeout {
            Some(_) => (libc::NFT_MSG_NEWSETELEM, NLM_F_REQUEST | NLM_F_CREATE),
            None => (libc::NFT_MSG_DELSETELEM, NLM_F_REQUEST),
        };
        for chunk in addresses.chunks(PER_MESSAGE) {
            let mut buf = MsgBuf::new();
            buf.message(msg_type(kind), flags, 0, &header(layout.family));
            buf.attr_str(1, &self.table);
            buf.attr_str(2, set);
            let list = buf.nest(3);
            for address in chunk {
                write_element(&mut buf, *address, timeout);
            }
            buf.end(list);
            buf.finish();
            batch.add(&Raw { buf }, MsgType::Add);
        }
    }
}

fn of_family(addresses: &[IpAddr], sets: Sets) -> Vec<IpAddr> {
    addresses.iter().copied().filter(|address| address.is_ipv6() == sets.is_v6).collect()
}

/// Matches packets whose address at `offset` is in a set.
fn address_in(layout: &Layout, sets: Sets, offset: u32, set: &str) -> Vec<Expr> {
    let mut rule = Vec::new();
    if layout.family == ProtoFamily::Inet {
        let family = if sets.is_v6 { ProtoFamily::Ipv6 } else { ProtoFamily::Ipv4 };
        let [number, ..] = header(family);
        rule.extend([Expr::meta(libc::NFT_META_NFPROTO, reg(0)), Expr::equals(reg(0), &[number])]);
    }
    rule.push(Expr::load(Base::Network, offset, sets.key_len(), reg(0)));
    rule.push(Expr::lookup(set, 0, reg(0), None));
    rule
}

fn write_element(buf: &mut MsgBuf, address: IpAddr, timeout: Option<Duration>) {
    let element = buf.nest(1);
    let key = buf.nest(1);
    match address {
        IpAddr::V4(ip) => buf.attr(1, &ip.octets()),
        IpAddr::V6(ip) => buf.attr(1, &ip.octets()),
    }
    buf.end(key);
    if let Some(timeout) = timeout {
        // A timeout of 0 would never end.
        let ms = u64::try_from(timeout.as_millis()).unwrap_or(u64::MAX).max(1);
        buf.attr(4, &ms.to_be_bytes());
    }
    buf.end(element);
}
