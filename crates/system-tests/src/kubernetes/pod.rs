//! A pod as local processes. Its containers keep their command, arguments and variables, except that their mount paths are in a
//! directory of the pod, and that they listen on its loopback address instead of on all.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::os::unix::fs::symlink;
use std::path::PathBuf;
use std::process::{Command, ExitStatus};

use anyhow::{Context, Result, ensure};
use base64::prelude::{BASE64_STANDARD, Engine};
use milena_testkit::scrape;
use milena_testkit::server::process::Process;
use serde_json::{Value, json};

use super::api_server::ApiServer;

/// The parent of all mount paths.
const MOUNTS: &str = "/mnt/milena";

/// The elements of a list that may be absent.
pub(crate) fn items(list: &Value) -> &[Value] {
    list.as_array().map_or(&[], Vec::as_slice)
}

/// A string that may be absent.
pub(crate) fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

pub(super) fn is_ready(pod: &Value) -> bool {
    items(&pod["status"]["conditions"]).iter().any(|it| it["type"] == "Ready" && it["status"] == "True")
}

/// Stands for the empty host of an HTTP listener. Commands find the registry under it, so the nodes' certificate must match it.
pub(super) fn own_host(pod: &Value) -> String {
    format!("{}.{}.kafka.svc", text(&pod["metadata"]["uid"]), text(&pod["spec"]["subdomain"]))
}

/// The start of a command line that resolves only the names in the file `hosts`, and has the binary under test in its path.
pub(crate) fn in_network(api: &ApiServer) -> Command {
    let script =
        r#"for f in hosts nsswitch.conf; do mount --bind $f /etc/$f || exit; done; PATH=$PWD/bin:$PATH exec "$@""#;
    let mut command = api.in_pod("unshare".into(), "-Urm sh -c");
    command.args([script, "sh"]);
    command
}

/// The data of a Secret or a ConfigMap.
pub(crate) fn data(api: &ApiServer, resource: &str, name: &str) -> Result<BTreeMap<String, String>> {
    let mut data: BTreeMap<String, String> =
        serde_json::from_value(api.get(&format!("{resource}/{name}"))?["data"].take())?;
    for value in data.values_mut().filter(|_| resource == "secrets") {
        *value = String::from_utf8(BASE64_STANDARD.decode(&value)?)?;
    }
    Ok(data)
}

pub(super) struct Pod {
    object: Value,
    address: String,
    dir: PathBuf,
    /// The init containers, and then the main one.
    containers: Vec<Value>,
    pub(super) process: Option<Process>,
    /// The further containers, which run as long as the main one.
    sidecars: Vec<Process>,
    pub(super) is_stopping: bool,
}

impl Pod {
    pub(super) fn new(api: &ApiServer, object: &Value, address: &str) -> Result<Self> {
        let spec = &object["spec"];
        let pod = Self {
            object: object.clone(),
            address: address.to_owned(),
            dir: api.path("pods").join(text(&object["metadata"]["uid"])),
            containers: [items(&spec["initContainers"]), &items(&spec["containers"])[..1]].concat(),
            process: None,
            sidecars: Vec::new(),
            is_stopping: false,
        };
        pod.update_volumes(api)?;
        Ok(pod)
    }

    /// Creates the volumes, and gives those of Secrets and ConfigMaps their current files.
    pub(super) fn update_volumes(&self, api: &ApiServer) -> Result<()> {
        fs::create_dir_all(&self.dir)?;
        for volume in items(&self.object["spec"]["volumes"]) {
            let dir = self.dir.join(text(&volume["name"]));
            if let Some(name) = volume["persistentVolumeClaim"]["claimName"].as_str().filter(|_| !dir.exists()) {
                let claim = api.get(&format!("persistentvolumeclaims/{name}"))?;
                ensure!(claim["metadata"]["deletionTimestamp"].is_null(), "{name} is being deleted");
                let disk = api.path("disks").join(text(&claim["metadata"]["uid"]));
                fs::create_dir_all(disk.join("lost+found"))?;
                symlink(disk, &dir)?;
            }
            fs::create_dir_all(&dir)?;
            // The API server adds this volume if the pod asks for its service account's token.
            if volume["projected"].is_object() {
                let account = text(&self.object["spec"]["serviceAccountName"]);
                let token =
                    api.request("POST", &format!("namespaces/kafka/serviceaccounts/{account}/token"), &json!({}))?;
                self.write(self.dir.join("token"), text(&token["status"]["token"]))?;
            }
            for (kind, field, resource) in [("secret", "secretName", "secrets"), ("configMap", "name", "configmaps")] {
                let Some(name) = volume[kind][field].as_str() else { continue };
                let selected = items(&volume[kind]["items"]);
                for (key, content) in data(api, resource, name)? {
                    let path = selected.iter().find(|item| item["key"] == key).map(|item| text(&item["path"]));
                    if path.is_some() || selected.is_empty() {
                        self.write(dir.join(path.unwrap_or(&key)), &content)?;
                    }
                }
            }
        }
        Ok(())
    }

    fn write(&self, path: PathBuf, content: &str) -> Result<()> {
        let partial = self.dir.join("partial");
        fs::write(&partial, content)?;
        Ok(fs::rename(partial, path)?)
    }

    /// Starts the container whose turn it is. Returns the exit status once the pod has ended.
    pub(super) fn advance(&mut self, api: &ApiServer) -> Result<Option<ExitStatus>> {
        for sidecar in &mut self.sidecars {
            if let Some(status) = sidecar.try_wait()? {
                return Ok(Some(status));
            }
        }

        if let Some(process) = &mut self.process {
            match process.try_wait()? {
                Some(status) if status.success() && self.containers.len() > 1 && !self.is_stopping => {}
                status => return Ok(status),
            }
            self.containers.remove(0);
            self.process = None;
        }

        self.process = Some(self.spawn(api, &self.containers[0])?);
        if self.containers.len() == 1 {
            for container in &items(&self.object["spec"]["containers"])[1..] {
                self.sidecars.push(self.spawn(api, container)?);
            }
        }
        Ok(None)
    }

    fn spawn(&self, api: &ApiServer, container: &Value) -> Result<Process> {
        let root = self.dir.join(text(&container["name"])).display().to_string();
        fs::create_dir_all(format!("{root}/volumes"))?;
        for mount in items(&container["volumeMounts"]) {
            if let Some(path) = text(&mount["mountPath"]).strip_prefix(MOUNTS) {
                symlink(self.dir.join(text(&mount["name"])), format!("{root}{path}"))?;
            }
        }
        let resolve = |value: &Value, variables: &BTreeMap<String, String>| {
            expand(text(value), variables)
                .replace(MOUNTS, &root)
                .replace("://:", &format!("://{}:", own_host(&self.object)))
        };
        let mut variables = BTreeMap::from([("LISTEN_HOST".to_owned(), self.address.clone())]);
        for source in items(&container["envFrom"]) {
            variables.extend(data(api, "secrets", text(&source["secretRef"]["name"]))?);
        }
        for variable in items(&container["env"]) {
            let value = match variable["valueFrom"]["fieldRef"]["fieldPath"].as_str() {
                Some(path) => path.split('.').fold(&self.object, |object, field| &object[field]),
                None => &variable["value"],
            };
            variables.insert(text(&variable["name"]).to_owned(), resolve(value, &variables));
        }
        let mut command = in_network(api);
        let words = items(&container["command"]).iter().chain(items(&container["args"]));
        command.args(words.map(|word| resolve(word, &variables))).envs(&variables);
        command.env("KUBERNETES_AUTH_SERVICEACCOUNT_TOKEN", self.dir.join("token"));
        let metadata = &self.object["metadata"];
        let labels = &metadata["labels"];
        // The pods of a Deployment have random names.
        let owner = if labels["pod-template-hash"].is_string() { container } else { metadata };
        let name = labels["job-name"].as_str().or(owner["name"].as_str()).context("no name")?;
        let log = File::options().create(true).append(true).open(api.path("logs").join(name))?;
        Process::spawn_group(command.stdout(log.try_clone()?).stderr(log))
    }

    pub(super) fn passes_probes(&self) -> bool {
        let [container] = &self.containers[..] else { return false };
        let address = |action: &Value| format!("{}:{}", self.address, action["port"]);
        ["livenessProbe", "readinessProbe"].iter().filter_map(|name| container.get(name)).all(|probe| {
            match probe.get("httpGet") {
                Some(get) => scrape::get(&address(get), text(&get["path"])).is_ok_and(|(status, _)| status == 200),
                None => std::net::TcpStream::connect(address(&probe["tcpSocket"])).is_ok(),
            }
        })
    }
}

/// Replaces `$(NAME)` with that variable, and `$$` with `$`.
fn expand(text: &str, variables: &BTreeMap<String, String>) -> String {
    let expand = |part: &str| {
        variables.iter().fold(part.to_owned(), |part, (name, value)| part.replace(&format!("$({name})"), value))
    };
    Vec::from_iter(text.split("$$").map(expand)).join("$")
}
