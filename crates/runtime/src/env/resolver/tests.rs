use milena_io::{SimClock, SimDisk};
use tokio::task::LocalSet;
use tokio::time::timeout;

use super::*;

const SECOND: Duration = Duration::from_secs(1);

/// Answers after a delay, with the address that a name has by then.
#[derive(Debug, Default)]
struct Dns {
    records: Mutex<BTreeMap<String, (Duration, Option<&'static str>)>>,
    asked: Mutex<Vec<String>>,
}

impl Dns {
    fn set(&self, host: &str, delay: Duration, ip: Option<&'static str>) {
        self.records.lock().insert(host.to_owned(), (delay, ip));
    }

    fn lookups(&self, host: &str) -> usize {
        self.asked.lock().iter().filter(|asked| *asked == host).count()
    }
}

impl Connector for Dns {
    fn resolve<'a>(&'a self, host: &'a str) -> Resolving<'a> {
        self.asked.lock().push(host.to_owned());
        let record = move || self.records.lock().get(host).copied().unwrap_or((Duration::ZERO, Some("any")));
        Box::pin(async move {
            sleep(record().0).await;
            Ok(vec![record().1.ok_or(io::ErrorKind::NotFound)?.to_owned()])
        })
    }

    fn connect<'a>(&'a self, _: &'a str, _: u16) -> Connecting<'a> {
        unreachable!("the resolver opens no stream")
    }
}

async fn with_resolver(test: impl AsyncFnOnce(&Resolver, &Dns)) {
    let dns = Arc::new(Dns::default());
    let env = Env::simulated(Arc::new(SimClock::new(0)), Arc::new(SimDisk::new(0)), 0).with_connector(dns.clone());
    LocalSet::new().run_until(test(&Resolver::new(env, "cluster".to_owned()), &dns)).await;
}

/// The address, whether it is remembered, and the time that it took.
async fn locate(resolver: &Resolver, host: &str) -> (String, bool, Duration) {
    let start = Instant::now();
    let Addresses { ips, next_answer } = resolver.locate(host).await.unwrap();
    (ips.concat(), next_answer.is_some(), start.elapsed())
}

#[tokio::test(start_paused = true)]
async fn the_last_answer_stands_in_for_a_late_or_failed_lookup() {
    with_resolver(async |resolver, dns| {
        dns.set("a", SECOND, None);
        assert_eq!(resolver.locate("a").await.err().unwrap().kind(), io::ErrorKind::NotFound);
        dns.set("a", SECOND, Some("1"));
        assert_eq!(locate(resolver, "a").await, ("1".into(), false, SECOND));
        dns.set("a", Duration::ZERO, Some("2"));
        assert_eq!(locate(resolver, "a").await, ("2".into(), false, Duration::ZERO));
        dns.set("a", Duration::ZERO, None);
        assert_eq!(locate(resolver, "a").await, ("2".into(), true, Duration::ZERO));

        dns.set("a", SECOND, Some("3"));
        assert_eq!(locate(resolver, "a").await, ("2".into(), true, LATE_AFTER));
        assert_eq!(locate(resolver, "a").await, ("2".into(), true, Duration::ZERO));
        // The late answer counts, although no caller waits for it.
        sleep(SECOND).await;
        assert_eq!(locate(resolver, "a").await, ("3".into(), true, LATE_AFTER));
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn the_next_answer_comes_once_a_name_has_an_address_again() {
    with_resolver(async |resolver, dns| {
        locate(resolver, "a").await;
        dns.set("a", Duration::ZERO, None);
        let mut next_answer = resolver.locate("a").await.unwrap().next_answer.unwrap();
        assert!(timeout(5 * SECOND, &mut next_answer).await.is_err());
        dns.set("a", Duration::ZERO, Some("moved"));
        assert_eq!(timeout(2 * RETRY_BACKOFF, next_answer).await.unwrap().unwrap(), ["moved"]);
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn hung_lookups_are_not_repeated_and_delay_no_other_name() {
    with_resolver(async |resolver, dns| {
        let hosts = Vec::from_iter((0..2 * MAX_RUNNING_FOR_REFRESH).map(|number| format!("hung-{number:03}")));
        hosts.iter().for_each(|host| dns.set(host, 1000 * SECOND, None));
        resolver.watch(&hosts.iter().map(String::as_str).collect(), &BTreeSet::new());
        for _ in 0..100 {
            assert!(timeout(SECOND, resolver.locate(&hosts[0])).await.is_err());
        }
        assert_eq!(dns.lookups(&hosts[0]), 1);
        assert_eq!(dns.asked.lock().len(), MAX_RUNNING_FOR_REFRESH);
        assert_eq!(locate(resolver, "other").await, ("any".into(), false, Duration::ZERO));
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_watched_name_is_refreshed_often_only_after_a_move() {
    with_resolver(async |resolver, dns| {
        let hosts = BTreeSet::from(["a", "b", "192.0.2.1"]);
        resolver.watch(&hosts, &BTreeSet::new());
        sleep(70 * SECOND).await;
        // After 0, 1, 3, 7, 15, 31 and 61 s.
        assert_eq!(["a", "b", "192.0.2.1"].map(|host| dns.lookups(host)), [7, 7, 0]);

        resolver.watch(&hosts, &["a"].into());
        sleep(2 * SECOND).await;
        resolver.watch(&BTreeSet::new(), &BTreeSet::new());
        sleep(100 * SECOND).await;
        assert_eq!(["a", "b"].map(|host| dns.lookups(host)), [9, 7]);
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn only_the_oldest_unwatched_names_are_forgotten() {
    with_resolver(async |resolver, _| {
        resolver.watch(&["watched"].into(), &BTreeSet::new());
        for number in 0..=MAX_NAMES {
            sleep(Duration::from_millis(1)).await;
            locate(resolver, &format!("host-{number}")).await;
        }
        let names = resolver.shared.names.lock();
        assert_eq!(names.len(), MAX_NAMES);
        assert_eq!(["watched", "host-1", "host-2"].map(|host| names.contains_key(host)), [true, false, true]);
    })
    .await;
}
