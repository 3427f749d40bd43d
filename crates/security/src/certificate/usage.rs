//! The roles that a certificate's usages allow, by Java's rules.

use x509_parser::asn1_rs::{Oid, oid};
use x509_parser::oid_registry::OID_X509_EXT_CERT_TYPE;
use x509_parser::prelude::{ParsedExtension, X509Certificate};

/// Microsoft's and Netscape's usages for server-gated cryptography, which Java takes for `serverAuth`.
const SERVER_GATED: [Oid<'static>; 2] = [oid!(1.3.6.1.4.1.311.10.3.3), oid!(2.16.840.1.113730.4.1)];

/// The side of the connection that presents a certificate.
#[derive(Clone, Copy)]
pub(crate) enum Role {
    Client,
    Server,
}

/// A usage that `role` needs and the certificate lacks. An absent extension allows every role.
pub(crate) fn missing_usage(x509: &X509Certificate<'_>, role: Role) -> Option<&'static str> {
    x509.extensions().iter().find_map(|extension| {
        let (is_allowed, usage) = match (extension.parsed_extension(), role) {
            // With every supported suite, the key signs the handshake.
            (ParsedExtension::KeyUsage(it), _) => (it.digital_signature(), "key usage digitalSignature"),
            (ParsedExtension::ExtendedKeyUsage(it), Role::Client) => {
                (it.any || it.client_auth, "extended key usage clientAuth")
            }
            (ParsedExtension::ExtendedKeyUsage(it), Role::Server) => {
                let is_gated = it.other.iter().any(|id| SERVER_GATED.contains(id));
                (it.any || it.server_auth || is_gated, "extended key usage serverAuth")
            }
            (ParsedExtension::NSCertType(it), Role::Client) => (it.ssl_client(), "nsCertType client"),
            (ParsedExtension::NSCertType(it), Role::Server) => (it.ssl_server(), "nsCertType server"),
            _ => (extension.oid != OID_X509_EXT_CERT_TYPE, "nsCertType of its role"),
        };
        (!is_allowed).then_some(usage)
    })
}
