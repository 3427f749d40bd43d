//! Tiered storage as a mirror reads it.

use std::sync::Arc;
use std::time::Duration;

use milena_mirror::RemoteBatches;
use milena_remote::read::Reader;

const TIMEOUT: Duration = Duration::from_secs(10);

pub(crate) fn remote_batches(reader: &Arc<Reader>) -> RemoteBatches {
    let reader = Arc::clone(reader);
    Box::new(move |partition, offset| {
        let read = reader.read_batch(partition, offset, TIMEOUT);
        Box::pin(async {
            match read.await {
                Ok(fetched) => Ok(fetched.map(|fetched| fetched.slice)),
                Err(error) if error.is_damage() => Ok(None),
                Err(error) => Err(error.code()),
            }
        })
    })
}
