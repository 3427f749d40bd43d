//! Builds a key's chain. PKCS12 and PEM only list certificates, and several authorities may have the same name.

use std::cmp::Reverse;

use crate::certificate::Certificate;

/// `leaf` and its issuers among `candidates`. Of equally good ones, the first is taken.
pub(super) fn build(leaf: &Certificate, mut candidates: Vec<&Certificate>) -> Vec<Certificate> {
    let now = jiff::Timestamp::now().as_second();
    let chain = std::iter::successors(Some(leaf), |last| {
        candidates.retain(|other| other.der != last.der);
        let named = candidates.iter().copied().filter(|other| last.names_issuer(other));
        // The signature may have an algorithm that only the peer can verify.
        let possible = named.filter(|other| last.is_signed_by(other) || last.identifies(other));
        let best = possible.min_by_key(|other| Reverse((last.is_signed_by(other), other.validity.contains(&now))));
        best.filter(|_| !last.is_signed_by(last))
    });
    chain.cloned().collect()
}
