//! Runs the pods of the StatefulSet through the entry point. Each port of each pod becomes a loopback port.

use milena_testkit::scrape::{get, sum};
use milena_testkit::wait::wait_until;

use super::*;
use crate::monitoring::await_metrics;
use crate::{produce, run};

/// The DNS name of a pod in the namespace `test`.
fn host(index: usize) -> String {
    format!("milena-{index}.milena.test.svc")
}

/// The variables of a pod, resolved as by the kubelet.
fn environment(container: &Value, index: usize) -> Vec<(&str, String)> {
    let mut variables: Vec<(&str, String)> = Vec::new();
    for variable in container["env"].as_array().unwrap() {
        let value = match variable["valueFrom"]["fieldRef"]["fieldPath"].as_str() {
            Some("metadata.namespace") => "test".to_owned(),
            Some("metadata.name") => format!("milena-{index}"),
            Some("metadata.labels['apps.kubernetes.io/pod-index']") => index.to_string(),
            _ => variable["value"].as_str().unwrap().to_owned(),
        };
        let value =
            variables.iter().fold(value, |value, (name, earlier)| value.replace(&format!("$({name})"), earlier));
        variables.push((variable["name"].as_str().unwrap(), value));
    }
    variables
}

#[test]
fn the_pods_form_a_cluster_and_a_restarted_one_is_ready_once_it_has_caught_up() {
    let text = fs::read_to_string(concat!(env!("CARGO_MANIFEST_DIR"), "/../../deploy/kubernetes.yaml")).unwrap();
    let documents: Vec<_> = YamlLoader::load_from_str(&text).unwrap().iter().map(merged).collect();
    let [service, budget, set, ..] = &documents[..] else { panic!("{documents:?}") };
    let (pod, images) = (&set["spec"]["template"], [(); 3].map(|()| Image::new()));
    assert_eq!([&service["metadata"]["name"], &set["spec"]["serviceName"], &set["metadata"]["name"]], ["milena"; 3]);
    assert_eq!(
        [&service["spec"]["selector"], &budget["spec"]["selector"]["matchLabels"]],
        [&pod["metadata"]["labels"]; 2]
    );
    let container = &pod["spec"]["containers"][0];
    let names = (0..3).flat_map(|index| [9080, 9092, 9093, 9404].map(|port| format!("{}:{port}", host(index))));
    let network: BTreeMap<_, _> = names.map(|name| (name, format!("127.0.0.1:{}", ports::free()))).collect();
    let address = |index, port: u16| &network[&format!("{}:{port}", host(index))];
    let start = |index: usize| {
        let (mut command, volume) = (images[index].run(), container["volumeMounts"][0]["mountPath"].as_str().unwrap());
        for (name, value) in environment(container, index) {
            assert!(name != "KAFKA_LOG_DIRS" || value.starts_with(volume));
            let value = value.replace("://:", "://localhost:").replace("localhost", &host(index));
            let value = value.replace(volume, images[index].path("data").to_str().unwrap());
            command.env(name, network.iter().fold(value, |value, (from, to)| value.replace(from, to)));
        }
        let running = Running::start(&mut command);
        assert!(running.is_ready(), "{:?}", running.lines);
        running
    };
    let probe =
        |index, name: &str| get(address(index, 9404), container[name]["httpGet"]["path"].as_str().unwrap()).unwrap().0;
    let [_first, _second, third] = std::thread::scope(|scope| {
        [0, 1, 2].map(|index| scope.spawn(move || start(index))).map(|it| it.join().unwrap())
    });
    wait_until("readiness", || (0..3).all(|index| probe(index, "readinessProbe") == 200));
    let server = at(address(0, 9092));
    create_t(&server, "--replica-assignment 0:1:2 --config leader.replication.throttled.replicas=*", "one\n");
    third.stop();
    await_metrics(address(0, 9404), &[("kafka_server_replicamanager_underreplicatedpartitions", 1)]);

    // The throttle keeps the restarted node out of the ISR, because the records need more than one fetch.
    run(&server, "config set broker 0 leader.replication.throttled.rate=1");
    produce(&server, "t", &("x".repeat(900_000) + "\n").repeat(20));
    let _third = start(2);
    assert_eq!(["livenessProbe", "readinessProbe"].map(|name| probe(2, name)), [200, 503]);
    run(&server, "config set broker 0 leader.replication.throttled.rate=1000000000");
    wait_until("readiness", || probe(2, "readinessProbe") == 200);
    let expands = || sum(&get(address(0, 9404), "/metrics").unwrap().1, "kafka_server_replicamanager_isrexpands_total");
    wait_until("the ISR to expand", || expands() >= Some(1.0));
}
