//! Advice on a bootstrap server that is down, or is no broker.

use std::sync::Mutex;

use milena_client::Error;

use crate::connect::DEFAULT_SERVER;
use crate::probe;

/// The bootstrap servers, if the last attempt has reached none of them.
static UNREACHED: Mutex<Option<String>> = Mutex::new(None);

/// Records the servers that did not respond, or `None` once one does.
pub(crate) fn remember_unreached(servers: Option<&str>) {
    *UNREACHED.lock().expect("no holder of the lock panics") = servers.map(str::to_owned);
}

pub(super) fn advice(error: &Error) -> Option<String> {
    let where_to = "Give --bootstrap-server the address of a broker's listener for clients, by default on port 9092.";
    if error.is_http_server() {
        return Some(format!("That may be the port of the console, the schema registry or the metrics. {where_to}"));
    }
    if let Some(reached) = probe::reached()
        && let Some(address) = &reached.controller
        && reached.connection.property("bootstrap.controllers").is_none_or(str::is_empty)
    {
        return Some(format!("{address} is a controller's listener, which serves no clients. {where_to}"));
    }

    let servers = UNREACHED.lock().expect("no holder of the lock panics").clone()?;
    matches!(error, Error::Connect { .. }).then(|| unreached(&servers))
}

fn unreached(servers: &str) -> String {
    if servers == DEFAULT_SERVER {
        return "Is a broker running there? Start one with `milena start`, or set another address with \
                --bootstrap-server or MILENA_BOOTSTRAP_SERVERS. For a cluster, list several nodes, separated by commas."
            .to_owned();
    }
    match servers.split(',').filter(|server| !server.trim().is_empty()).count() {
        0 | 1 => {
            "Check the address, and that its node is running. For a cluster, list several nodes, so that one may be \
                  down: --bootstrap-server HOST1:PORT,HOST2:PORT."
                .to_owned()
        }
        count => {
            format!("None of the {count} bootstrap servers responds. Check the addresses, and that their nodes run.")
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_default_address_gets_the_advice_to_start_a_node() {
        assert!(unreached(DEFAULT_SERVER).contains("milena start"));
        assert!(unreached("kafka-1:9092").starts_with("Check the address"));
        assert!(unreached("localhost:9092,localhost:9094,").starts_with("None of the 2 "));
    }
}
