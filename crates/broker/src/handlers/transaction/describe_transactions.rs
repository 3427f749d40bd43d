//! DescribeTransactions. v0: flexible.

use std::sync::Arc;

use milena_acl::{Caller, Operation};
use milena_coordinator::transaction::{Reply as TransactionReply, Request};
use milena_protocol::messages::DescribeTransactionsRequest;
use milena_protocol::messages::describe_transactions_response::{
    DescribeTransactionsResponse, TopicData, TransactionState,
};
use milena_protocol::{ApiKey, ErrorCode};

use crate::guarded::GuardedCoordinators;
use milena_api::ListenerKind;
use milena_api::frame;
use milena_api::{Api, Cost, Handler, HandlerFuture};
use milena_api::{OwnedRequest, ResponseBudget, YieldBudget};

/// Returns the transaction state of transactional ids.
pub(in crate::handlers) const API: Api<Arc<GuardedCoordinators>> =
    Api::per_resource(ApiKey::DESCRIBE_TRANSACTIONS, 0..=0, ListenerKind::Broker, Cost::Admin, Handler::Later(handle));

fn handle(request: OwnedRequest, coordinators: Arc<GuardedCoordinators>) -> HandlerFuture {
    Box::pin(async move {
        let call = request.call();
        let requested: DescribeTransactionsRequest<'_> = call.request()?;
        let mut budget = ResponseBudget::new(call.session);
        let mut yields = YieldBudget::default();
        let mut transaction_states = Vec::with_capacity(requested.transactional_ids.len());
        for id in &requested.transactional_ids {
            yields.tick().await;
            let described = match describe(id, &call.session.caller, &coordinators).await {
                Ok(described) => described,
                Err(error) => {
                    TransactionState { error_code: error.0, transactional_id: id.as_ref().into(), ..Default::default() }
                }
            };
            budget.take(bytes_of(&described))?;
            transaction_states.push(described);
        }
        frame(|out| call.respond(out, &DescribeTransactionsResponse { transaction_states, ..Default::default() }))
    })
}

/// Memory used by a transaction's description, in bytes.
fn bytes_of(transaction: &TransactionState<'_>) -> usize {
    let topic = |topic: &TopicData<'_>| size_of_val(topic) + topic.topic.len() + size_of_val(&*topic.partitions);
    size_of_val(transaction) + transaction.topics.iter().map(topic).sum::<usize>()
}

async fn describe(
    id: &str,
    caller: &Caller,
    coordinators: &Arc<GuardedCoordinators>,
) -> Result<TransactionState<'static>, ErrorCode> {
    let authorized = caller.transactional_id(Operation::Describe, id)?;
    if id.is_empty() {
        return Err(ErrorCode::INVALID_REQUEST);
    }
    match coordinators.transactions().request(&authorized, Request::Describe(id)).get().await? {
        TransactionReply::Described(described) => Ok(*described),
        _ => Err(ErrorCode::UNKNOWN_SERVER_ERROR),
    }
}
