//! Maps the steered ports of one relay thread to their tokens. Its internal ports have a second table.

use std::net::{IpAddr, SocketAddr};

use crate::engine::Token;

const PORTS: usize = 65_536;

/// For each address, a table by port: the token plus one, or 0 if there is none. Untouched pages of
/// a table use no memory.
#[derive(Default)]
pub(crate) struct SteeredPorts(Vec<(IpAddr, Box<[Token]>)>);

impl SteeredPorts {
    pub(crate) fn get(&self, at: SocketAddr) -> Option<Token> {
        let (_, ports) = self.0.iter().find(|(addr, _)| *addr == at.ip())?;
        ports.get(usize::from(at.port()))?.checked_sub(1)
    }

    pub(crate) fn insert(&mut self, at: SocketAddr, token: Token) {
        let known = self.0.iter().position(|(addr, _)| *addr == at.ip());
        let index = known.unwrap_or_else(|| {
            self.0.push((at.ip(), vec![0; PORTS].into_boxed_slice()));
            self.0.len() - 1
        });
        let port = self.0.get_mut(index).and_then(|(_, p)| p.get_mut(usize::from(at.port())));
        if let Some(port) = port {
            *port = token.saturating_add(1);
        }
    }

    /// Removes a port, unless another token has it by now.
    pub(crate) fn remove(&mut self, at: SocketAddr, token: Token) {
        let found = self.0.iter_mut().find(|(addr, _)| *addr == at.ip());
        let port = found.and_then(|(_, ports)| ports.get_mut(usize::from(at.port())));
        if let Some(port) = port.filter(|port| **port == token.saturating_add(1)) {
            *port = 0;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_port_that_was_given_on_is_not_forgotten_by_its_former_owner() {
        let mut ports = SteeredPorts::default();
        let [a, b] = ["192.0.2.1:10000", "[2001:db8::1]:10000"].map(|at| at.parse().unwrap());
        ports.insert(a, 0);
        ports.insert(b, 7);
        assert_eq!((ports.get(a), ports.get(b)), (Some(0), Some(7)));
        ports.insert(a, 3);
        ports.remove(a, 0);
        assert_eq!(ports.get(a), Some(3));
        ports.remove(a, 3);
        assert_eq!((ports.get(a), ports.get(b)), (None, Some(7)));
        assert_eq!(ports.get("192.0.2.2:10000".parse().unwrap()), None);
    }
}
