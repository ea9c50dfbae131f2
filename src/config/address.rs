//! Parses the addresses of options: where to listen, and which hosts to call. Host names are resolved later, by the code
//! that connects.

use std::fmt;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::str::FromStr;

use crate::list::{self, List};

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum AddressError {
    #[error("expected ADDRESS:PORT, such as 127.0.0.1:5625, [::1]:5625 or localhost:5625")]
    ListenAddress,
    #[error("expected HOST:PORT")]
    HostPort,
    #[error("expected NUMBER=HOST:PORT, with a number from 1 to 65535")]
    Peer,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ListenAddress {
    /// `localhost:PORT`: 127.0.0.1 and [::1]. One of them may be missing.
    Localhost(u16),
    Exact(SocketAddr),
}

impl ListenAddress {
    pub fn addresses(self) -> Vec<SocketAddr> {
        match self {
            Self::Localhost(port) => vec![
                SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), port),
                SocketAddr::new(IpAddr::V6(Ipv6Addr::LOCALHOST), port),
            ],
            Self::Exact(address) => vec![address],
        }
    }

    /// An address that other machines can reach, if there is one.
    pub fn exposed_address(self) -> Option<SocketAddr> {
        let mut addresses = self.addresses().into_iter();
        addresses.find(|address| !address.ip().to_canonical().is_loopback())
    }

    pub fn with_port(self, port: u16) -> Self {
        match self {
            Self::Localhost(_) => Self::Localhost(port),
            Self::Exact(address) => Self::Exact(SocketAddr::new(address.ip(), port)),
        }
    }
}

impl FromStr for ListenAddress {
    type Err = AddressError;

    fn from_str(text: &str) -> Result<Self, AddressError> {
        let text = without_scheme(text);
        if let Some(port) = text.strip_prefix("localhost:") {
            return port
                .parse()
                .map(Self::Localhost)
                .map_err(|_| AddressError::ListenAddress);
        }
        text.parse()
            .map(Self::Exact)
            .map_err(|_| AddressError::ListenAddress)
    }
}

impl fmt::Display for ListenAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Localhost(port) => write!(f, "localhost:{port}"),
            Self::Exact(address) => address.fmt(f),
        }
    }
}

/// A [`ListenAddress`], or `none`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct OptionalListenAddress(pub Option<ListenAddress>);

impl FromStr for OptionalListenAddress {
    type Err = AddressError;

    fn from_str(text: &str) -> Result<Self, AddressError> {
        match text {
            "none" => Ok(Self(None)),
            text => text.parse().map(|listen| Self(Some(listen))),
        }
    }
}

/// Parses one address to listen on. `localhost` means only 127.0.0.1 here.
pub fn parse_socket_address(text: &str) -> Result<SocketAddr, AddressError> {
    // `addresses` returns at least one.
    text.parse::<ListenAddress>()
        .map(|listen| listen.addresses()[0])
}

/// Parses `HOST:PORT` of another process.
pub fn parse_host_port(text: &str) -> Result<String, AddressError> {
    let text = without_scheme(text);
    let (host, port) = text.rsplit_once(':').ok_or(AddressError::HostPort)?;
    let bare = host
        .strip_prefix('[')
        .and_then(|host| host.strip_suffix(']'));
    let host_fits = match bare {
        Some(bare) => bare.parse::<Ipv6Addr>().is_ok(),
        None => {
            !host.is_empty()
                && host
                    .chars()
                    .all(|c| c.is_ascii_alphanumeric() || "._-".contains(c))
        }
    };
    match port.parse::<u16>() {
        Ok(1..) if host_fits => Ok(text.to_owned()),
        Ok(_) | Err(_) => Err(AddressError::HostPort),
    }
}

/// Parses `NUMBER=HOST:PORT`: a node id and the address of the node.
pub fn parse_peer(text: &str) -> Result<(u16, String), AddressError> {
    let (number, address) = text.split_once('=').ok_or(AddressError::Peer)?;
    match (number.parse(), parse_host_port(address)) {
        (Ok(number @ 1..), Ok(address)) => Ok((number, address)),
        (Ok(_) | Err(_), _) => Err(AddressError::Peer),
    }
}

pub fn parse_host_ports(text: &str) -> Result<List<String>, AddressError> {
    list::parse(text, parse_host_port)
}

pub fn parse_peers(text: &str) -> Result<List<(u16, String)>, AddressError> {
    list::parse(text, parse_peer)
}

/// Puts `scheme`, such as `http://`, before `HOST:PORT`. Other texts only lose the white space around them.
pub fn complete_url(text: &str, scheme: &str) -> String {
    let text = text.trim();
    let has_scheme = text.contains("://") || text.starts_with("unix:");
    match parse_host_port(text) {
        Ok(address) if !has_scheme => format!("{scheme}{address}"),
        Ok(_) | Err(_) => text.to_owned(),
    }
}

/// Not `https://`: only the TLS options turn TLS on, so that scheme could promise too much.
fn without_scheme(text: &str) -> &str {
    let text = text.trim().trim_end_matches('/');
    text.strip_prefix("http://").unwrap_or(text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn localhost_means_both_loopback_addresses() {
        let listen: ListenAddress = "localhost:5625".parse().expect("a valid text");
        let texts: Vec<_> = listen.addresses().iter().map(ToString::to_string).collect();
        assert_eq!(texts, ["127.0.0.1:5625", "[::1]:5625"]);
    }

    #[test]
    fn an_ip_address_means_only_itself() {
        let listen: ListenAddress = "[::1]:0".parse().expect("a valid text");
        assert_eq!(listen.addresses().len(), 1);
        for text in [
            "5625",
            "localhost",
            "localhost:x",
            "127.0.0.1",
            "::1:5625x",
            "host:1",
        ] {
            assert!(text.parse::<ListenAddress>().is_err(), "{text}");
        }
    }

    #[test]
    fn peers_have_a_number_and_a_port() {
        assert_eq!(
            parse_peer("2=core-1.cores:5626"),
            Ok((2, "core-1.cores:5626".to_owned()))
        );
        assert_eq!(parse_peer("3=[::1]:5626"), Ok((3, "[::1]:5626".to_owned())));
        for text in [
            "core:5626",
            "0=a:1",
            "1=a",
            "1=a:0",
            "1=:5626",
            "70000=a:1",
            "1=::1:5626",
        ] {
            assert_eq!(parse_peer(text), Err(AddressError::Peer), "{text}");
        }
    }
}
