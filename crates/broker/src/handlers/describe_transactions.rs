//! DescribeTransactions. v0: flexible.

use std::sync::Arc;

use milena_coordinator::transaction::{Reply as TransactionReply, Request};
use milena_protocol::messages::DescribeTransactionsRequest;
use milena_protocol::messages::describe_transactions_response::{
    DescribeTransactionsResponse, TopicData, TransactionState,
};
use milena_protocol::{ApiKey, ErrorCode};

use crate::dispatch::frame;
use crate::registry::{Api, Handler, HandlerFuture};
use crate::request::{OwnedRequest, ResponseBudget, YieldBudget};
use crate::services::Services;

/// Returns the transaction state of transactional ids.
pub const API: Api = Api::new(ApiKey::DESCRIBE_TRANSACTIONS, 0..=0, Handler::Later(handle));

fn handle(request: OwnedRequest, services: Arc<Services>) -> HandlerFuture {
    Box::pin(async move {
        let call = request.call();
        let asked: DescribeTransactionsRequest<'_> = call.request()?;
        let (mut room, mut turns) = (ResponseBudget::default(), YieldBudget::default());
        let mut transaction_states = Vec::with_capacity(asked.transactional_ids.len());
        for id in &asked.transactional_ids {
            turns.tick().await;
            let described = match describe(id, &services).await {
                Ok(described) => described,
                Err(error) => {
                    TransactionState { error_code: error.0, transactional_id: id.as_ref().into(), ..Default::default() }
                }
            };
            room.take(bytes_of(&described))?;
            transaction_states.push(described);
        }
        frame(|out| call.answer(out, &DescribeTransactionsResponse { transaction_states, ..Default::default() }))
    })
}

/// Memory used by a transaction's description, in bytes.
fn bytes_of(transaction: &TransactionState<'_>) -> usize {
    let topic = |topic: &TopicData<'_>| size_of_val(topic) + topic.topic.len() + size_of_val(&*topic.partitions);
    size_of_val(transaction) + transaction.topics.iter().map(topic).sum::<usize>()
}

async fn describe(id: &str, services: &Services) -> Result<TransactionState<'static>, ErrorCode> {
    if id.is_empty() {
        return Err(ErrorCode::INVALID_REQUEST);
    }
    match services.coordinators.transactions().request(id, Request::Describe(id)).get().await? {
        TransactionReply::Described(described) => Ok(*described),
        _ => Err(ErrorCode::UNKNOWN_SERVER_ERROR),
    }
}
