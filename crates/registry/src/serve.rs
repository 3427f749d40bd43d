//! Runs requests on the store.

use std::pin::pin;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use tokio::sync::OwnedMutexGuard;
use tokio::time::timeout;

use crate::api::{Response, decide, handle};
use crate::change::Change;
use crate::error::ApiError;
use crate::record::Record;
use crate::request::{Request, Route, SettingsRoute, SubjectRoute};
use crate::rights::Rights;
use crate::state::State;
use crate::store::{Store, StoreError};
use crate::work::Work;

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

/// A request in progress. It is decided again until it needs no more parsing or comparing.
pub struct Operation {
    request: Arc<Request>,
    rights: Arc<dyn Rights>,
    cluster_id: String,
    work: Arc<Mutex<Work>>,
    subject_lock: OnceLock<OwnedMutexGuard<()>>,
}

impl Operation {
    /// Does nothing yet.
    pub fn new(store: &Store, request: Arc<Request>, rights: Arc<dyn Rights>) -> Arc<Self> {
        let cluster_id = store.cluster_id().to_owned();
        let work = Arc::new(Work::new(store.memory()).into());
        Arc::new(Self { request, rights, cluster_id, work, subject_lock: OnceLock::new() })
    }

    fn decide(&self, state: &State) -> Option<(Vec<Record>, Response)> {
        decide(state, &self.request, &*self.rights, &self.cluster_id, &mut self.work.lock())
    }

    /// Serves a write, or returns `None` if [`prepare`](Self::prepare) must come first. A write that succeeds without
    /// effect, such as a repeated registration, is no [`Change`].
    pub async fn try_write(self: &Arc<Self>, store: &Store) -> Option<(Response, Option<Change>)> {
        let this = Arc::clone(self);
        let adds = matches!(
            self.request.route,
            Route::Subject(_, SubjectRoute::Register)
                | Route::Settings(_, SettingsRoute::SetConfig | SettingsRoute::SetMode)
        );
        let max_bytes = store.near_limit().filter(|_| adds);
        let written = store.write(move |state| {
            let Some((mut records, mut response)) = this.decide(state) else { return (Vec::new(), None) };
            if let Some(max_bytes) = max_bytes.filter(|max_bytes| !records.is_empty() && state.bytes() > *max_bytes) {
                records.clear();
                response = StoreError::Full(max_bytes >> 20).into();
            }

            let scope = match &this.request.route {
                Route::Subject(subject, _) => state.follow_alias(subject).into_owned(),
                _ => this.request.resource().1,
            };
            let has_no_effect = records.is_empty() && response.status < 400;
            let change = if has_no_effect { None } else { Change::new(&this.request, scope, &response, false) };
            (records, Some((response, change)))
        });
        written.await.unwrap_or_else(|error| {
            let may_take_effect =
                matches!(error, StoreError::WriteTimeout(_) | StoreError::Unavailable(_) | StoreError::Aborted);
            let response = error.into();
            let change = Change::new(&self.request, self.request.resource().1, &response, may_take_effect);
            Some((response, change))
        })
    }

    /// Parses and compares for the next decision. It changes nothing, and ends when its future is dropped.
    ///
    /// # Errors
    /// If the store has stopped, or a task panics.
    pub async fn prepare(&self, store: &Store) -> Result<(), StoreError> {
        // Each new version outdates the checks for its subject, and many producers may register the same schema at once.
        if self.request.is_write() && self.subject_lock.get().is_none() && self.work.lock().is_comparing() {
            let guard = store.lock_subject(self.request.resource().1).await;
            self.subject_lock.get_or_init(|| guard);
            return Ok(());
        }
        store.run_tasks(&self.work).await
    }

    async fn run(self: Arc<Self>, store: &Store) -> Result<Response, StoreError> {
        loop {
            let response = if self.request.is_write() {
                self.try_write(store).await.map(|(response, _)| response)
            } else {
                let this = Arc::clone(&self);
                store.compute(move |state| this.decide(state)).await?.map(|(_, response)| response)
            };
            match response {
                Some(response) => return Ok(response),
                None => self.prepare(store).await?,
            }
        }
    }
}

async fn serve(store: &Store, request: Arc<Request>, rights: Arc<dyn Rights>) -> Result<Response, StoreError> {
    match access(&request.route) {
        Access::None => return Ok(handle(&State::default(), &request, &*rights, store.cluster_id()).1),
        Access::Write => return Operation::new(store, request, rights).run(store).await,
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
    Operation::new(store, Arc::clone(request), Arc::clone(rights)).run(store).await
}
