//! ListTransactions. v0: flexible. v1: by duration. v2: by a pattern of transactional ids.

use std::collections::BTreeSet;
use std::sync::Arc;

use milena_acl::Caller;
use milena_coordinator::transaction::{ListFilter, Reply as TransactionReply, State};
use milena_protocol::messages::{ListTransactionsRequest, ListTransactionsResponse};
use milena_protocol::{ApiKey, ErrorCode};
use milena_re2::Expression;

use crate::guarded::GuardedCoordinators;
use milena_api::ListenerKind;
use milena_api::OwnedRequest;
use milena_api::frame;
use milena_api::{Api, Cost, Handler, HandlerFuture};

/// Lists the transactions that this broker coordinates.
pub(in crate::handlers) const API: Api<Arc<GuardedCoordinators>> =
    Api::per_resource(ApiKey::LIST_TRANSACTIONS, 0..=2, ListenerKind::Broker, Cost::Admin, Handler::Later(handle));

fn handle(request: OwnedRequest, coordinators: Arc<GuardedCoordinators>) -> HandlerFuture {
    Box::pin(async move {
        let call = request.call();
        let requested: ListTransactionsRequest<'_> = call.request()?;
        let mut response = list(&requested, &call.session.caller, &coordinators).await;
        if response.error_code == 0 {
            let unknown = requested.state_filters.iter().filter(|name| !State::is_name(name)).cloned();
            response.unknown_state_filters = unknown.collect::<BTreeSet<_>>().into_iter().collect();
        }
        frame(|out| call.respond(out, &response))
    })
}

async fn list<'r>(
    requested: &ListTransactionsRequest<'r>,
    caller: &Caller,
    coordinators: &Arc<GuardedCoordinators>,
) -> ListTransactionsResponse<'r> {
    let failed = |error: ErrorCode| ListTransactionsResponse { error_code: error.0, ..Default::default() };
    let Ok(pattern) = pattern(requested.transactional_id_pattern.as_deref()) else {
        return failed(ErrorCode::INVALID_REGULAR_EXPRESSION);
    };

    let filter = ListFilter {
        states: requested.state_filters.iter().map(ToString::to_string).collect(),
        producer_ids: requested.producer_id_filters.iter().copied().collect(),
        longer_than_ms: requested.duration_filter,
    };
    let matching = |reply| {
        let TransactionReply::Listed(mut page) = reply else { return None };
        if let Some(pattern) = &pattern {
            page.entries.retain(|listed| pattern.matches(&listed.transactional_id));
        }
        Some(page)
    };

    match coordinators.transactions().list(caller, filter, matching).await {
        Ok(transaction_states) => ListTransactionsResponse { transaction_states, ..Default::default() },
        Err(error) => failed(error),
    }
}

/// Compiles the transactional id filter. An empty pattern means no filter.
fn pattern(requested: Option<&str>) -> Result<Option<Expression>, milena_re2::Error> {
    requested.filter(|pattern| !pattern.is_empty()).map(Expression::new).transpose()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pattern_matches_whole_ids() {
        let matches = |requested, id| pattern(requested).unwrap().is_none_or(|pattern| pattern.matches(id));
        assert!(matches(Some("tx-.*"), "tx-1") && matches(Some("a|tx-1"), "tx-1"));
        assert!(matches(Some(r"\pL+[\d-.]+"), "zürich-1"));
        assert!(matches(None, "x") && matches(Some(""), "x"));
        assert!(!matches(Some("tx"), "tx-1") && !matches(Some("x-1"), "tx-1"));
        for wrong in ["(", "a)(b", "[", "(?:.?){1000}{80}"] {
            assert!(pattern(Some(wrong)).is_err(), "{wrong}");
        }
    }
}
