//! The certificates that a node depends on, and when each needs attention.

use std::ops::RangeInclusive;

use rustls::pki_types::CertificateDer;

use crate::certificate::Certificate;
use crate::store::Stores;

const DAY_SECONDS: i64 = 24 * 60 * 60;
const NOTICE_SECONDS: i64 = 30 * DAY_SECONDS;
/// A new CA must reach every client first.
const AUTHORITY_NOTICE_SECONDS: i64 = 90 * DAY_SECONDS;

/// A certificate of a node, of one of its CAs, or in the trust store for its clients.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct UsedCertificate {
    /// The subject in the form of RFC 2253.
    pub subject: String,
    /// False for the node's own.
    pub is_authority: bool,
    /// The validity period, in seconds since 1970.
    pub validity: RangeInclusive<i64>,
}

impl UsedCertificate {
    fn new(certificate: &Certificate, is_authority: bool) -> Self {
        Self { subject: certificate.subject.clone(), is_authority, validity: certificate.validity.clone() }
    }

    /// The certificates that a peer has presented, its own first.
    pub fn of_chain(chain: &[CertificateDer<'_>]) -> Vec<Self> {
        let parsed = chain.iter().filter_map(|der| Certificate::parse(der).ok());
        parsed.enumerate().map(|(index, certificate)| Self::new(&certificate, index > 0)).collect()
    }

    /// The chain of each key, up to its trusted CA. The rest of the trust store counts only if it `verifies_clients`: for
    /// servers it may list all public CAs, of which one always expires.
    pub(crate) fn of_stores(stores: &Stores, verifies_clients: bool) -> Vec<Self> {
        // A CA that was issued again may be in the store twice, and the later one counts.
        let mut trusted = stores.trusted().ok().flatten().unwrap_or_default();
        trusted.sort_by_key(|it| std::cmp::Reverse(*it.validity.end()));

        let mut chains = Vec::new();
        for identity in &stores.identities.0 {
            chains.extend(identity.chain.iter().enumerate().map(|(index, it)| (it, index > 0)));
            let last = identity.chain.last();
            chains.extend(last.and_then(|last| trusted.iter().find(|it| last.is_signed_by(it))).map(|it| (it, true)));
        }
        for certificate in trusted.iter().filter(|_| verifies_clients) {
            if chains.iter().all(|(other, _)| other.key_info != certificate.key_info) {
                chains.push((certificate, true));
            }
        }

        let mut used = Vec::<Self>::new();
        for (certificate, is_authority) in chains {
            if !used.iter().any(|it| it.subject == certificate.subject && it.validity == certificate.validity) {
                used.push(Self::new(certificate, is_authority));
            }
        }
        used
    }

    /// Why the certificate needs a renewal at `now`, in seconds since 1970. The notice is at most a quarter of its
    /// lifetime, because automatic renewals usually leave a third.
    pub fn problem(&self, now: i64) -> Option<String> {
        let (start, end) = (*self.validity.start(), *self.validity.end());
        let notice = if self.is_authority { AUTHORITY_NOTICE_SECONDS } else { NOTICE_SECONDS };
        match end - now {
            _ if now < start => Some("is not valid yet".to_owned()),
            ..0 => Some("has expired".to_owned()),
            left if left < notice.min((end - start) / 4) => {
                Some(format!("expires at {}", jiff::Timestamp::from_second(end).ok()?))
            }
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_certificate_is_reported_in_the_last_part_of_its_life() {
        let of = |is_authority, days, today| {
            let validity = 0..=days * DAY_SECONDS;
            UsedCertificate { subject: String::new(), is_authority, validity }.problem(today * DAY_SECONDS)
        };
        let at = |days, today| of(false, days, today);
        assert_eq!([at(365, 334), at(90, 65), at(1, 0), of(true, 3650, 3559)], [None, None, None, None]);
        assert_eq!(at(365, 336).unwrap(), "expires at 1971-01-01T00:00:00Z");
        assert!(of(true, 3650, 3561).is_some());
        assert_eq!([at(1, -1).unwrap(), at(1, 2).unwrap()], ["is not valid yet", "has expired"]);
    }
}
