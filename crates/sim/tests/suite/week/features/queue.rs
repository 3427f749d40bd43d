//! A share group with a back-off and a delay, whose workers fail some jobs a few times. Each job is done in the end.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::rc::Rc;

use milena_client::{AcknowledgeType, AcknowledgementMode, Acks};
use milena_sim::{ClientFactory, ClientHost};

use super::{Feature, Stream};
use crate::share::set_configs;
use crate::week::journal::{Harm, Journal};
use crate::week::{SECOND, Week, admin};
use crate::workload::{CLOSE_TIMEOUT, POLL_TIMEOUT, client, read_topics};

const TOPIC: &str = "queue";
const GROUP: &str = "backing-off";
const PARTITIONS: i32 = 2;
const CONFIGS: [(&str, &str); 4] = [
    ("share.auto.offset.reset", "earliest"),
    ("share.delivery.count.limit", "10"),
    ("milena.share.retry.backoff.ms", "500,3000"),
    ("milena.share.delivery.delay.ms", "300"),
];

#[derive(Default)]
struct Progress {
    /// The partitions and offsets of the jobs.
    done: RefCell<BTreeSet<(i32, i64)>>,
    is_over: Cell<bool>,
}

struct Queue {
    stream: Box<Stream>,
    progress: Rc<Progress>,
    workers: [ClientHost<()>; 2],
}

pub(super) fn start(week: &mut Week<'_>) -> Box<dyn Feature> {
    week.create(admin::topic(TOPIC, PARTITIONS, &[]));
    week.sim.block_on(async |clients| set_configs(&clients, GROUP, &CONFIGS).await);
    let stream = Stream::start(week, TOPIC, PARTITIONS, Acks::All);

    let progress = Rc::<Progress>::default();
    let workers = ["worker-1", "worker-2"].map(|name| {
        let (progress, journal) = (Rc::clone(&progress), Rc::clone(&week.journal));
        week.sim.spawn(name, async move |clients| work(&clients, &progress, &journal).await)
    });
    Box::new(Queue { stream, progress, workers })
}

async fn work(clients: &ClientFactory, progress: &Progress, journal: &Journal) {
    let builder = client(clients).share_consumer().group_id(GROUP);
    let mut consumer = builder.acknowledgement_mode(AcknowledgementMode::Explicit).build().unwrap();
    consumer.subscribe([TOPIC]).unwrap();

    while !progress.is_over.get() {
        let records = match consumer.poll(POLL_TIMEOUT).await {
            Ok(Some(records)) => records,
            Err(error) if !error.is_retriable() => {
                return journal.report(Harm::ClientError, format_args!("a worker: {error}"));
            }
            _ => continue,
        };
        for record in &records {
            // Every fifth job fails twice.
            let fails = record.offset % 5 == 0 && records.delivery_count(record.offset) <= Some(2);
            let kind = if fails { AcknowledgeType::Release } else { AcknowledgeType::Accept };
            if consumer.acknowledge(&records, record.offset, kind).is_ok() && !fails {
                progress.done.borrow_mut().insert((records.partition(), record.offset));
            }
        }
    }
    let _ = consumer.close(CLOSE_TIMEOUT).await;
}

impl Feature for Queue {
    fn finish(self: Box<Self>, week: &mut Week<'_>) {
        self.stream.finish(week);
        let logs = week.sim.block_on(async |clients| read_topics(&client(&clients), &[TOPIC], PARTITIONS).await);

        // A lock lasts 30 s.
        let mut open = Vec::from_iter(logs.keys().map(|(_, partition, offset)| (*partition, *offset)));
        week.sim.run_at_most(120 * SECOND, |_| {
            open.retain(|job| !self.progress.done.borrow().contains(job));
            open.is_empty()
        });
        if !open.is_empty() {
            week.journal.report(Harm::LostRecord, format_args!("the share group has dropped {open:?}"));
        }

        self.progress.is_over.set(true);
        for worker in self.workers {
            week.sim.join(worker);
        }
    }
}
