//! Per-connection state.

use std::sync::Arc;

/// A connection's remote end and the listener that accepted it.
pub type Peer = Arc<milena_net::Peer>;
