//! The hosts of ACLs as keys of an index.

use std::net::IpAddr;

use ipnet::IpNet;

use crate::acl::{Acl, WILDCARD};

/// The clients to which an ACL applies.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Host {
    Any,
    /// A CIDR block without its host bits, or one address.
    Network(IpNet),
    /// A text that matches no client.
    Invalid(Box<str>),
}

impl Host {
    pub(crate) fn of(acl: &Acl) -> Self {
        if acl.host == WILDCARD {
            return Self::Any;
        }
        acl.network().map_or_else(|| Self::Invalid(acl.host.as_str().into()), |network| Self::Network(network.trunc()))
    }

    /// The network with this prefix length that contains `address`. `None` if the address has fewer bits.
    pub(crate) fn around(address: IpAddr, prefix_length: usize) -> Option<Self> {
        let network = IpNet::new(address, prefix_length.try_into().ok()?).ok()?;
        Some(Self::Network(network.trunc()))
    }

    pub(crate) fn prefix_length(&self) -> Option<usize> {
        match self {
            Self::Network(network) => Some(network.prefix_len().into()),
            Self::Any | Self::Invalid(_) => None,
        }
    }
}
