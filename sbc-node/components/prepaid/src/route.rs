//! The path of a request: a session stays with its server, unless that has allowed a failover (RFC 4006 §5.7).

use sbc_diameter::{PeerState, PeerStatus};

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Route {
    pub(crate) peer: String,
    /// Destination-Host; `None` lets any server take the request.
    pub(crate) server: Option<String>,
}

/// The place of a session.
#[derive(Clone, Copy)]
pub(crate) struct Home<'s> {
    /// `None` until a server has answered.
    pub(crate) server: Option<&'s str>,
    /// The peer by which the session has been reached.
    pub(crate) peer: Option<&'s str>,
    pub(crate) may_move: bool,
}

impl Home<'_> {
    /// The best route that is open, and is not among `tried`.
    pub(crate) fn route(self, peers: &[PeerStatus], tried: &[Route]) -> Option<Route> {
        let is_former = |peer: &&PeerStatus| self.peer == Some(peer.name.as_str());
        let is_server =
            |peer: &&PeerStatus| self.server.is_some_and(|it| it.eq_ignore_ascii_case(&peer.host));
        // RFC 6733 §6.1: only an agent passes a request on. Not every agent calls itself a relay, so all peers
        // count as agents if none of them can be the server.
        let may_be_server =
            |peer: &PeerStatus| is_server(&peer) || (is_former(&peer) && peer.host.is_empty());
        let is_direct = peers.iter().any(may_be_server);
        let is_agent = |peer: &&PeerStatus| self.server.is_some() && (peer.is_relay || !is_direct);

        let open = || peers.iter().filter(|peer| peer.state == PeerState::Open);
        let to_server = open().filter(is_former).chain(open().filter(is_server));
        let to_server = to_server.chain(open().filter(is_agent)).map(|peer| (peer, self.server));
        let to_others = open().filter(|peer| self.may_move && !is_server(peer));
        let route = |(peer, server): (&PeerStatus, Option<&str>)| Route {
            peer: peer.name.clone(),
            server: server.map(str::to_owned),
        };
        let all = to_server.chain(to_others.map(|peer| (peer, None)));
        all.map(route).find(|route| !tried.contains(route))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// All routes in their order. A peer's name is its host, and one that begins with `-` is down.
    fn routes(hosts: &[&str], home: Home<'_>) -> Vec<String> {
        let status = |host: &&str| PeerStatus {
            name: host.trim_start_matches('-').to_owned(),
            host: host.trim_start_matches('-').to_owned(),
            is_relay: *host == "relay",
            state: if host.starts_with('-') { PeerState::Down } else { PeerState::Open },
        };
        let peers: Vec<_> = hosts.iter().map(status).collect();
        let mut tried = Vec::new();
        while let Some(route) = home.route(&peers, &tried) {
            tried.push(route);
        }
        let text = |it: Route| format!("{}>{}", it.peer, it.server.unwrap_or_default());
        tried.into_iter().map(text).collect()
    }

    #[test]
    fn rfc6733_6_1_5_a_request_goes_to_its_server_or_to_an_agent() {
        let at = |peer| Home { server: Some("two"), peer, may_move: false };
        assert_eq!(routes(&["one", "two"], at(Some("two"))), ["two>two"]);
        assert_eq!(routes(&["one", "TWO"], at(None)), ["TWO>two"]);
        assert_eq!(routes(&["one", "-two", "relay"], at(Some("two"))), ["relay>two"]);
        assert_eq!(routes(&["a", "b"], at(Some("b"))), ["b>two", "a>two"]);
    }

    #[test]
    fn rfc4006_5_7_a_session_that_may_move_names_no_server_to_another() {
        let at = |peer| Home { server: Some("two"), peer: Some(peer), may_move: true };
        assert_eq!(routes(&["one", "two"], at("two")), ["two>two", "one>"]);
        assert_eq!(routes(&["one", "-two"], at("two")), ["one>"]);
        assert_eq!(routes(&["relay"], at("relay")), ["relay>two", "relay>"]);
        let new = Home { server: None, peer: None, may_move: true };
        assert_eq!(routes(&["one", "-two", "relay"], new), ["one>", "relay>"]);
    }
}
