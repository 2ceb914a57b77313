//! A legacy client's session with a listener. Its ID holds the sessions with all servers.

use troop_kit::seal::MAX_PLAIN;

use crate::kit::replica::{Replica, take};
use crate::kit::{MODERN, known_version};

/// How to talk to a server.
#[derive(Clone, Debug, PartialEq)]
pub struct ServerLink {
    pub version: &'static str,
    /// Empty without a session.
    pub session: Vec<u8>,
    pub replica: Option<Replica>,
    /// Whether it is part of the client's session, so that any node can pass on answers.
    pub is_own: bool,
}

impl ServerLink {
    pub fn new(version: &'static str) -> Self {
        Self {
            version,
            session: Vec::new(),
            replica: None,
            is_own: false,
        }
    }

    pub fn is_modern(&self) -> bool {
        self.version == MODERN
    }
}

#[derive(Clone, Debug, PartialEq)]
pub struct ClientSession {
    /// Random. 0 for a client without a session.
    pub number: u64,
    /// A Unix time in seconds.
    pub expires: u64,
    pub version: &'static str,
    /// By the key of their source.
    pub links: Vec<(u64, ServerLink)>,
}

impl ClientSession {
    pub fn none(version: &'static str) -> Self {
        Self {
            number: 0,
            expires: 0,
            version,
            links: Vec::new(),
        }
    }

    pub fn is_modern(&self) -> bool {
        self.version == MODERN
    }

    /// False for a client without a session.
    pub fn exists(&self) -> bool {
        self.number != 0
    }

    pub fn link(&self, source: u64) -> Option<&ServerLink> {
        self.links
            .iter()
            .find(|(key, _)| *key == source)
            .map(|(_, link)| link)
    }

    /// Leaves out links that don't fit. Nodes open their own in place of them.
    pub fn encode(&self) -> Vec<u8> {
        let mut out = [self.number.to_be_bytes(), self.expires.to_be_bytes()].concat();
        out.extend(self.version.bytes());
        for (source, link) in &self.links {
            let before = out.len();
            out.extend(source.to_be_bytes());
            out.extend(link.version.bytes());
            Replica::write(link.replica, &mut out);
            out.extend((link.session.len() as u16).to_be_bytes());
            out.extend_from_slice(&link.session);
            if out.len() > MAX_PLAIN {
                out.truncate(before);
            }
        }
        out
    }

    pub fn decode(mut data: &[u8]) -> Option<Self> {
        let mut session = Self {
            number: u64::from_be_bytes(take(&mut data)?),
            expires: u64::from_be_bytes(take(&mut data)?),
            version: take_version(&mut data)?,
            links: Vec::new(),
        };
        while let Some(source) = take::<8>(&mut data) {
            let (version, replica) = (take_version(&mut data)?, Replica::read(&mut data));
            let length = u16::from_be_bytes(take(&mut data)?);
            let (id, rest) = data.split_at_checked(length.into())?;
            let link = ServerLink {
                version,
                session: id.to_vec(),
                replica,
                is_own: true,
            };
            session.links.push((u64::from_be_bytes(source), link));
            data = rest;
        }
        Some(session)
    }
}

fn take_version(data: &mut &[u8]) -> Option<&'static str> {
    known_version(take::<10>(data)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_session_keeps_the_links_that_fit() {
        let mut session = ClientSession::none(crate::kit::OLDEST);
        for (key, length, address) in [
            (1, 32, "10.0.0.1:80"),
            (2, 70_000, "10.0.0.2:80"),
            (3, 0, "[::1]:8"),
        ] {
            let replica = Some(Replica {
                address: address.parse().unwrap(),
                is_exclusive: key == 1,
            });
            let link = ServerLink {
                version: MODERN,
                session: vec![b'a'; length],
                replica,
                is_own: true,
            };
            session.links.push((key, link));
        }
        let decoded = ClientSession::decode(&session.encode());
        session.links.remove(1);
        assert_eq!(decoded, Some(session));
    }
}
