//! Transactional ids and their transactions.

use askama::Template;
use milena_client::admin::{TransactionDescription, TransactionFilter, TransactionListing};
use milena_http::Response;
use milena_operations::time::now_ms;

use super::groups::by_topic;
use crate::context::{Context, Pager, redirect};
use crate::error::Result;
use crate::figures::Figure;

const ONGOING: &str = "Ongoing";

#[derive(Template)]
#[template(path = "transactions.html")]
struct TransactionsPage<'a> {
    cx: &'a Context,
    rows: Vec<(String, Result<TransactionDescription, milena_client::Error>)>,
    pager: Pager,
    notice: String,
    acls_may_hide: bool,
}

/// How long a transaction has been open, in milliseconds.
fn age(transaction: &TransactionDescription) -> Option<i64> {
    transaction.started.filter(|_| transaction.state == ONGOING).map(|started| (now_ms() - started).max(0))
}

fn timeout(transaction: &TransactionDescription) -> i64 {
    transaction.timeout.into()
}

pub(crate) async fn list(cx: &Context) -> Result<Response> {
    let (listings, matches) = (cx.admin().list_transactions(&TransactionFilter::default()).await?, cx.search());
    let (open, other): (Vec<TransactionListing>, _) = listings.into_iter().partition(|it| it.state == ONGOING);
    let ids: Vec<_> = open.into_iter().chain(other).map(|it| it.id).filter(|id| matches(id)).collect();
    let (ids, pager) = cx.paginate(&ids);
    let notice = cx.cluster().coordinator_notice("__transaction_state", "Transactions").await;
    let acls_may_hide = ids.is_empty() && cx.cluster().acls_may_hide().await;
    cx.live_page(
        "Transactions",
        &TransactionsPage { cx, rows: cx.admin().describe_transactions(ids).await?, pager, notice, acls_may_hide },
    )
}

pub(crate) async fn abort(cx: &Context) -> Result<Response> {
    cx.admin().terminate_transaction(cx.params.required("id")?).await?;
    redirect("/transactions", &[("done", "Aborted")])
}
