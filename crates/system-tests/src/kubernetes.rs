//! Strimzi's config providers against a real Kubernetes API server on loopback, with a service account and RBAC.

mod api_server;
pub(crate) mod cluster;

use std::path::Path;

use anyhow::{Context, Result, ensure};
use milena_testkit::ports;
use milena_testkit::server::CLUSTER_ID;
use milena_testkit::system;
use milena_testkit::wait::wait_for;

use api_server::ApiServer;

/// The settings that the node and its client share.
const STORES: &str = "config.providers=secrets,maps
    config.providers.secrets.class=io.strimzi.kafka.KubernetesSecretConfigProvider
    config.providers.maps.class=io.strimzi.kafka.KubernetesConfigMapConfigProvider
    ssl.keystore.type=PEM
    ssl.keystore.key=${secrets:kafka/node:ec.key}
    ssl.keystore.certificate.chain=${secrets:kafka/node:ec.crt}
    ssl.truststore.type=PEM
    ssl.truststore.certificates=${secrets:trust:*.crt}";

pub(crate) fn run(binary: &Path) -> Result<()> {
    let api = ApiServer::start()?;
    for line in [
        "create namespace kafka",
        "create serviceaccount node",
        "create role read --verb=get --resource=secrets,configmaps --resource-name=node --resource-name=trust --resource-name=absent",
        "create rolebinding read --role=read --serviceaccount=kafka:node",
        "create secret generic node --from-file=keys/ec.key,keys/ec.crt",
        "create secret generic trust --from-file=keys/ca.crt,keys/pinned.crt,keys/trust.p12",
        "create secret generic private --from-literal=key=value",
        "create configmap node --from-literal=rack=eu-west",
    ] {
        api.kubectl(line)?;
    }
    api.write("token", &api.kubectl("create token node")?)?;
    wait_for("the role", || api.kubectl("auth can-i get secret/node --as=system:serviceaccount:kafka:node"))?;

    let [broker, controller] = [(); 2].map(|()| format!("127.0.0.1:{}", ports::free()));
    let node = format!(
        "{STORES}\nnode.id=1\nprocess.roles=broker,controller\nlog.dirs=data\nbroker.rack=${{maps:node:rack}}
        listeners=B://{broker},C://{controller}\nlistener.security.protocol.map=B:SSL,C:SSL\nssl.client.auth=required
        inter.broker.listener.name=B\ncontroller.listener.names=C\ncontroller.quorum.voters=1@{controller}"
    );
    api.write("node.properties", &node)?;
    api.write("client.properties", &format!("{STORES}\nsecurity.protocol=SSL"))?;
    let milena = |line: &str| api.in_pod(binary.to_owned(), line);
    system::run(&mut milena(&format!("storage format -c node.properties -t {CLUSTER_ID}")))?;
    let _node = api.spawn(milena("start -c node.properties"))?;
    let describe = format!("cluster describe -b {broker} --command-config client.properties");
    let cluster = wait_for("the node", || system::output(&mut milena(&describe))).with_context(|| api.log_tail())?;
    ensure!(cluster.contains("eu-west"), "the rack is not that of the ConfigMap: {cluster}");

    let failures = [("absent", "not found"), ("private", "needs a Role"), ("default/node", "needs a Role")];
    for (path, cause) in failures {
        api.write("client.properties", &format!("{STORES}\nclient.id=${{secrets:{path}:key}}"))?;
        let outcome = system::run(&mut milena(&describe));
        ensure!(outcome.as_ref().is_err_and(|error| error.to_string().contains(cause)), "{path}: {outcome:?}");
    }
    Ok(())
}
