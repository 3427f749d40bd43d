//! The HTTP server of the metrics endpoint and the web console.
