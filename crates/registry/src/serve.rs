//! Runs requests on the store.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use tokio::time::timeout;

use crate::api::{Response, handle};
use crate::change::Change;
use crate::error::ApiError;
use crate::request::{Request, Route, SettingsRoute, SubjectRoute};
use crate::rights::Rights;
use crate::state::State;
use crate::store::{Store, StoreError};

/// How long a consumer's request waits for an unavailable topic before the last known state serves it.
const STALE_READ_DELAY: Duration = Duration::from_secs(1);

/// What a route needs of the store.
enum Access {
    None,
    /// A read that consumers depend on. An id never changes its schema, so an old state can serve a hit.
    StableRead,
    Read,
    Write,
}

fn access(route: &Route) -> Access {
    match route {
        Route::Root | Route::ClusterId | Route::ServerVersion | Route::Types => Access::None,
        Route::Id(_) | Route::IdText(_) | Route::Guid(_) | Route::Associations { .. } => Access::StableRead,
        Route::Settings(_, SettingsRoute::GetConfig | SettingsRoute::GetMode) => Access::Read,
        Route::Subject(_, SubjectRoute::Register | SubjectRoute::Delete | SubjectRoute::DeleteVersion(_))
        | Route::Settings(..)
        | Route::DeleteContext => Access::Write,
        _ => Access::Read,
    }
}

impl Request {
    /// Whether it may change the registry.
    pub fn is_write(&self) -> bool {
        matches!(access(&self.route), Access::Write)
    }
}

impl From<StoreError> for Response {
    fn from(error: StoreError) -> Self {
        ApiError::new(error.code(), error.to_string()).into()
    }
}

/// Whether a read parses no schema and builds no long list, so that it can run on the listener's thread.
fn is_quick(request: &Request) -> bool {
    match request.route {
        Route::Id(_)
        | Route::IdText(_)
        | Route::Guid(_)
        | Route::Subject(_, SubjectRoute::Version(_) | SubjectRoute::Text(_)) => request.parameter("format").is_none(),
        Route::Associations { .. } | Route::Settings(..) => true,
        _ => false,
    }
}

/// Serves `request`. A write is committed before its response, and a read sees the writes acknowledged before it.
pub fn respond(store: &Store, request: Request, rights: Arc<dyn Rights>) -> BoxFuture<'_, Response> {
    Box::pin(async move { serve(store, Arc::new(request), rights).await.unwrap_or_else(Response::from) })
}

/// Serves a write. One that succeeds without effect, such as a repeated registration, is no [`Change`].
pub async fn write(store: &Store, request: Arc<Request>, rights: Arc<dyn Rights>) -> (Response, Option<Change>) {
    let cluster_id = store.cluster_id().to_owned();
    let decided = Arc::clone(&request);
    let written = store.write(move |state| {
        let (records, response) = handle(state, &decided, &*rights, &cluster_id);
        let scope = match &decided.route {
            Route::Subject(subject, _) => state.follow_alias(subject).into_owned(),
            _ => decided.resource().1,
        };
        let has_no_effect = records.is_empty() && response.status < 400;
        let change = if has_no_effect { None } else { Change::new(&decided, scope, &response, false) };
        (records, (response, change))
    });
    written.await.unwrap_or_else(|error| {
        let may_take_effect =
            matches!(error, StoreError::WriteTimeout(_) | StoreError::Unavailable(_) | StoreError::Aborted);
        let response = error.into();
        let change = Change::new(&request, request.resource().1, &response, may_take_effect);
        (response, change)
    })
}

async fn serve(store: &Store, request: Arc<Request>, rights: Arc<dyn Rights>) -> Result<Response, StoreError> {
    match access(&request.route) {
        Access::None => return Ok(handle(&State::default(), &request, &*rights, store.cluster_id()).1),
        Access::Write => return Ok(write(store, request, rights).await.0),
        _ if store.is_current() => {}
        Access::Read => store.sync().await?,
        Access::StableRead => {
            let mut sync = pin!(store.sync());
            match timeout(STALE_READ_DELAY, &mut sync).await {
                Ok(synced) => synced?,
                Err(_) => match read_stale(store, &request, &rights).await {
                    Some(response) => return Ok(response),
                    None => sync.await?,
                },
            }
        }
    }
    read(store, &request, &rights).await
}

async fn read_stale(store: &Store, request: &Arc<Request>, rights: &Arc<dyn Rights>) -> Option<Response> {
    drop(store.state()?);
    read(store, request, rights).await.ok().filter(|response| response.status == 200)
}

async fn read(store: &Store, request: &Arc<Request>, rights: &Arc<dyn Rights>) -> Result<Response, StoreError> {
    if is_quick(request) {
        let state = store.state().ok_or(StoreError::Aborted)?;
        return Ok(handle(&state, request, &**rights, store.cluster_id()).1);
    }
    let request = Arc::clone(request);
    let rights = Arc::clone(rights);
    let cluster_id = store.cluster_id().to_owned();
    store.compute(move |state| handle(state, &request, &*rights, &cluster_id).1).await
}
