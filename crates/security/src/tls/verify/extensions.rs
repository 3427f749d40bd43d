//! Java's rules for extensions, where webpki has none or others. They only ever reject.

use std::net::IpAddr;

use rustls::Error;
use x509_parser::oid_registry::OID_X509_EXT_SUBJECT_ALT_NAME;
use x509_parser::prelude::{
    GeneralName, GeneralSubtree, NameConstraints, ParsedExtension, X509Certificate, X509Version,
};

use crate::certificate::usage::{Role, missing_usage};
use crate::certificate::{Certificate, host};
use crate::tls::errors::rejection;

const OUTSIDE_CONSTRAINTS: &str =
    "is outside the name constraints of its CA; issue it again with a permitted alternative name";

/// `problem` continues a sentence that starts with the subject.
pub(super) fn require(holds: bool, certificate: &Certificate, problem: &str) -> Result<(), Error> {
    if holds { Ok(()) } else { Err(rejection(format!("{:?} {problem}", certificate.subject))) }
}

/// Checks that the peer's certificate allows its role.
pub(super) fn check_usage(peer: &Certificate, role: Role) -> Result<(), Error> {
    let Some(usage) = missing_usage(&peer.x509(), role) else { return Ok(()) };
    require(false, peer, &format!("lacks the {usage} (InvalidPurpose); issue it again with that usage"))
}

/// Checks a path with valid signatures. It starts with the peer, and the trusted `root` has issued its end.
pub(super) fn check_path(path: &[&Certificate], root: &Certificate) -> Result<(), Error> {
    let trusted = root.x509();
    check_authority(root, &trusted)?;
    if let Ok(Some(constraints)) = trusted.name_constraints() {
        path.iter().try_for_each(|issued| check_hosts(issued, constraints.value))?;
    }
    for (depth, certificate) in path.iter().enumerate() {
        let x509 = certificate.x509();
        require(is_well_formed(&x509), certificate, "has malformed or repeated extensions; issue it again")?;
        check_critical(certificate, &x509)?;
        if let Ok(Some(constraints)) = x509.policy_constraints() {
            let is_optional = constraints.value.require_explicit_policy.is_none_or(|skipped| skipped as usize > depth);
            let problem =
                "requires an explicit policy, which is not supported; add this certificate to the trust store";
            require(is_optional, certificate, problem)?;
        }
        if depth > 0 {
            check_authority(certificate, &x509)?;
        }
        if let Ok(Some(constraints)) = x509.name_constraints() {
            path[..depth].iter().try_for_each(|issued| check_subject(issued, constraints.value))?;
        }
        if depth + 1 == path.len() {
            let problem = "names another certificate of its issuer in its authority key identifier; trust that one";
            require(certificate.identifies(root), certificate, problem)?;
        }
    }
    Ok(())
}

/// Before version 3 there is no mark for an authority. Only a root counts as one, so that a trusted peer cannot issue
/// other identities.
fn check_authority(issuer: &Certificate, x509: &X509Certificate<'_>) -> Result<(), Error> {
    let can_sign = x509.key_usage().is_ok_and(|usage| usage.is_none_or(|it| it.value.key_cert_sign()));
    let problem = "is not a CA (UnknownIssuer); an issuer needs CA:TRUE, and keyCertSign in any key usage";
    let is_old_root = x509.version.0 < X509Version::V3.0 && issuer.names_issuer(issuer);
    require(is_old_root || (x509.is_ca() && can_sign), issuer, problem)
}

fn is_well_formed(x509: &X509Certificate<'_>) -> bool {
    let has_critical_names = x509.iter_extensions().any(|it| it.critical && it.oid == OID_X509_EXT_SUBJECT_ALT_NAME);
    (x509.version == X509Version::V3 || x509.extensions().is_empty())
        && (x509.subject.iter().next().is_some() || has_critical_names)
        && x509.extensions_map().is_ok()
        && x509.key_usage().is_ok()
        && x509.extended_key_usage().is_ok()
        && x509.subject_alternative_name().is_ok()
        && x509.name_constraints().is_ok()
        && x509.policy_constraints().is_ok()
}

fn check_critical(certificate: &Certificate, x509: &X509Certificate<'_>) -> Result<(), Error> {
    x509.iter_extensions().filter(|it| it.critical).try_for_each(|extension| {
        let is_known = match extension.parsed_extension() {
            ParsedExtension::CertificatePolicies(policies) => policies.iter().all(|it| it.policy_qualifiers.is_none()),
            ParsedExtension::BasicConstraints(_)
            | ParsedExtension::ExtendedKeyUsage(_)
            | ParsedExtension::InhibitAnyPolicy(_)
            | ParsedExtension::KeyUsage(_)
            | ParsedExtension::NameConstraints(_)
            | ParsedExtension::PolicyConstraints(_)
            | ParsedExtension::PolicyMappings(_)
            | ParsedExtension::SubjectAlternativeName(_) => true,
            _ => false,
        };
        let problem = format!("marks the extension {} as critical; issue it again without that mark", extension.oid);
        require(is_known, certificate, &problem)
    })
}

/// webpki applies name constraints to alternative names. Where those are absent, Java applies them to the subject.
fn check_subject(issued: &Certificate, constraints: &NameConstraints<'_>) -> Result<(), Error> {
    let name = issued.common_name.as_deref().unwrap_or_default().to_ascii_lowercase();
    let is_allowed = match host::address(&name) {
        Some(address) => {
            issued.names("IP:").next().is_some() || allows(constraints, |it| contains_address(it, address))
        }
        None if !host::is_legal(&name.replace('*', "a")) => true,
        None => issued.names("DNS:").next().is_some() || allows(constraints, |it| contains_host(it, &name)),
    };
    // Like webpki, this supports no constraints on e-mail addresses.
    let has_email = issued.alternative_names.is_empty() && issued.x509().subject.iter_email().next().is_some();
    let mut subtrees = constraints.permitted_subtrees.iter().chain(&constraints.excluded_subtrees).flatten();
    let is_unsupported = has_email && subtrees.any(|it| matches!(it.base, GeneralName::RFC822Name(_)));
    require(is_allowed && !is_unsupported, issued, OUTSIDE_CONSTRAINTS)
}

/// Java ignores the name constraints of a trusted certificate, but whoever trusts it may rely on them.
fn check_hosts(issued: &Certificate, constraints: &NameConstraints<'_>) -> Result<(), Error> {
    let mut hosts = issued.names("DNS:").map(str::to_ascii_lowercase);
    let mut addresses = issued.names("IP:").filter_map(host::address);
    let is_allowed = hosts.all(|host| allows(constraints, |it| contains_host(it, &host)))
        && addresses.all(|address| allows(constraints, |it| contains_address(it, address)));
    require(is_allowed, issued, OUTSIDE_CONSTRAINTS)
}

/// `contains` returns `None` for a subtree of another kind of name.
fn allows(constraints: &NameConstraints<'_>, contains: impl Fn(&GeneralSubtree<'_>) -> Option<bool>) -> bool {
    let permitted = Vec::from_iter(constraints.permitted_subtrees.iter().flatten().filter_map(&contains));
    let is_excluded = constraints.excluded_subtrees.iter().flatten().any(|it| contains(it) == Some(true));
    (permitted.is_empty() || permitted.contains(&true)) && !is_excluded
}

fn contains_host(subtree: &GeneralSubtree<'_>, host: &str) -> Option<bool> {
    let GeneralName::DNSName(domain) = subtree.base else { return None };
    let labels = host.strip_suffix(&domain.to_ascii_lowercase());
    Some(domain.is_empty() || labels.is_some_and(|it| it.is_empty() || it.ends_with('.') || domain.starts_with('.')))
}

fn contains_address(subtree: &GeneralSubtree<'_>, address: IpAddr) -> Option<bool> {
    let GeneralName::IPAddress(block) = subtree.base else { return None };
    let (network, mask) = block.split_at(block.len() / 2);
    let bytes = match address {
        IpAddr::V4(address) => address.octets().to_vec(),
        IpAddr::V6(address) => address.octets().to_vec(),
    };
    Some(
        bytes.len() == mask.len() && bytes.iter().zip(mask).map(|(byte, mask)| byte & mask).eq(network.iter().copied()),
    )
}
