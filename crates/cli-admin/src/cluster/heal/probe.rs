//! The HTTP routes of `cluster heal --watch --listen`, by which a dead loop is noticed.

use std::net::TcpListener;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use milena_http::{Options, Request, Response, Server, StatusCode, response, text};
use milena_metrics::{CONTENT_TYPE, Exposition};
use milena_operations::heal::Status;

/// A round that has taken this long hangs. One without a cluster fails much sooner.
const MAX_ROUND_TIME: Duration = Duration::from_mins(10);

/// Serves until it is dropped.
pub(super) struct Probe {
    state: Arc<Mutex<State>>,
    _server: Server,
}

/// Both times begin at the start of the loop.
#[derive(Clone, Copy)]
struct State {
    status: Status,
    last_round: Instant,
    last_success: Instant,
}

impl Probe {
    pub(super) fn start(address: &str) -> Result<Self> {
        let listener = match address.strip_prefix(':').and_then(|port| port.parse::<u16>().ok()) {
            Some(port) => TcpListener::bind(("::", port)).or_else(|_| TcpListener::bind(("0.0.0.0", port))),
            None => TcpListener::bind(address),
        };
        let listener = listener.with_context(|| format!("--listen {address}"))?;

        let now = Instant::now();
        let state = Arc::new(Mutex::new(State { status: Status::default(), last_round: now, last_success: now }));
        let served = Arc::clone(&state);
        let handler = move |request: Request| {
            let state = *served.lock().unwrap_or_else(PoisonError::into_inner);
            Box::pin(std::future::ready(state.respond(request.uri().path(), Instant::now()))) as _
        };
        let options = Options { max_body_bytes: 0, ..Options::default() };
        Ok(Self { state, _server: Server::start(listener, options, Arc::new(handler))? })
    }

    pub(super) fn on_round(&self, status: Status) {
        let mut state = self.state.lock().unwrap_or_else(PoisonError::into_inner);
        state.status = status;
        state.last_round = Instant::now();
        if status.has_succeeded {
            state.last_success = state.last_round;
        }
    }
}

impl State {
    fn respond(self, path: &str, now: Instant) -> Response {
        match path {
            "/metrics" => response(StatusCode::OK, CONTENT_TYPE, self.metrics(now)),
            "/livez" if now - self.last_round < MAX_ROUND_TIME => text(StatusCode::OK, "ok\n"),
            "/livez" => text(StatusCode::SERVICE_UNAVAILABLE, "the loop hangs\n"),
            _ => text(StatusCode::NOT_FOUND, "the routes are /metrics and /livez\n"),
        }
    }

    fn metrics(self, now: Instant) -> String {
        let Status { lost_brokers, moves, unhealed, .. } = self.status;
        let mut out = Exposition::new(now);
        out.gauge("milena_heal_last_success_age_seconds", "Time since the loop last checked the cluster.")
            .value((now - self.last_success).as_secs());
        out.gauge("milena_heal_lost_brokers", "Brokers that have been down for longer than --after.")
            .value(lost_brokers);
        out.gauge("milena_heal_moves", "Running moves of the loop.").value(moves);
        out.gauge("milena_heal_unhealed_partitions", "Partitions with a lost replica or an obstacle.").value(unhealed);
        out.finish()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_loop_without_rounds_fails_its_probe() {
        let start = Instant::now();
        let state = State { status: Status::default(), last_round: start + MAX_ROUND_TIME, last_success: start };
        assert_eq!(state.respond("/livez", start + MAX_ROUND_TIME).status(), StatusCode::OK);
        assert_eq!(state.respond("/livez", start + 2 * MAX_ROUND_TIME).status(), StatusCode::SERVICE_UNAVAILABLE);
        assert!(state.metrics(start + MAX_ROUND_TIME).contains("milena_heal_last_success_age_seconds 600"));
    }
}
