//! Object stores: S3, GCS, Azure, a directory, and a simulated one. Knows nothing of segments. The credentials for S3
//! also serve Amazon MSK's IAM login.
//!
//! A real store does its I/O on threads of its own, which are never joined. A hung server or mount therefore delays neither the
//! caller's thread nor a shutdown.

mod bucket;
mod buffers;
mod cloud;
mod directory;
mod error;
mod http;
mod key;
mod location;
mod long_keys;
mod memory;
mod probe;
mod variables;
mod workers;
mod xml;

pub use bucket::{Bucket, Provider};
pub use buffers::{Buffer, Buffers};
pub use cloud::msk::{aws_identity, enable_msk_login};
pub use directory::Directory;
pub use error::{OpenError, is_unreadable, with_key};
pub use key::check_prefix;
pub use location::Location;
pub use memory::{Faults, MemoryStore, Operation};
pub use probe::{ProbeError, probe};
pub use variables::Variables;
