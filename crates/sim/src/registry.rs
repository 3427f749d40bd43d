//! Requests to a node's schema registry. They run in its process, and bypass HTTP and the network.

use std::cell::RefCell;
use std::convert::Infallible;
use std::rc::Rc;
use std::sync::Arc;

use milena_registry::{AllRights, CONTENT_TYPE, Request, Response, Store, respond};
use tokio::sync::{mpsc, oneshot};

type Queue = mpsc::UnboundedSender<(Request, oneshot::Sender<Response>)>;

/// The schema registry of one node, across its restarts.
#[derive(Clone, Default)]
pub struct Registry(Rc<RefCell<Option<Queue>>>);

impl Registry {
    /// `None` if the node is not running, or ends before it responds.
    ///
    /// # Panics
    /// If there is no such route.
    pub async fn call(&self, method: &str, target: &str, body: &str) -> Option<Response> {
        let request = Request::parse(method, target, Some(CONTENT_TYPE), body.as_bytes()).expect("invalid request");
        let (sender, response) = oneshot::channel();
        self.0.borrow().as_ref()?.send((request, sender)).ok()?;
        response.await.ok()
    }

    /// Serves the requests to one process.
    pub(crate) async fn serve(&self, store: Option<Arc<Store>>) -> Infallible {
        let (queue, mut requests) = mpsc::unbounded_channel();
        self.0.replace(Some(queue));
        loop {
            let (request, response) = requests.recv().await.expect("`self` has a sender");
            let store = store.clone().expect("a controller has no registry");
            store.serve();
            tokio::task::spawn_local(async move {
                drop(response.send(respond(&store, request, Arc::new(AllRights)).await))
            });
        }
    }
}
