//! The ACLs, credentials and quotas of clients.

pub(crate) mod acls;
pub(crate) mod client_quotas;
pub(crate) mod copied_acls;
pub(crate) mod scram;
pub(crate) mod tokens;
