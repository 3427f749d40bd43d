//! Drives headless Chromium through `chromedriver`, which must be in the path.

use milena_testkit::ports;
use milena_testkit::server::process::Process;
use tempfile::TempDir;

use super::site::send;
use super::*;

const FLAGS: &str = "--headless --disable-gpu --disable-quic --no-first-run --disable-background-networking \
                     --disable-component-update --disable-sync --disable-dev-shm-usage --no-proxy-server --window-size=1400,1000";

pub(super) struct Browser {
    session: String,
    _driver: Process,
    _profile: TempDir,
}

impl Browser {
    pub(super) fn start() -> Self {
        let (port, profile) = (ports::free(), TempDir::new().unwrap());
        let driver = Process::spawn(Command::new("chromedriver").args([&format!("--port={port}"), "--silent"]));
        let driver = driver.expect("chromedriver is installed");
        let url = format!("http://127.0.0.1:{port}");
        wait_until("chromedriver", || send("GET", &format!("{url}/status"), &[], "").is_ok());
        let directory = format!("--user-data-dir={}", profile.path().display());
        let mut args: Vec<_> = FLAGS.split_whitespace().collect();
        args.extend([
            &directory,
            "--host-resolver-rules=MAP console.test 127.0.0.1, MAP * ~NOTFOUND, EXCLUDE 127.0.0.1",
        ]);
        // Chromium has no sandbox for root.
        args.extend(rustix::process::geteuid().is_root().then_some("--no-sandbox"));
        // The password manager's dialogs would take the keyboard.
        let prefs = json!({ "credentials_enable_service": false, "profile.password_manager_leak_detection": false });
        let options = json!({
            "acceptInsecureCerts": true,
            "goog:chromeOptions": { "args": args, "prefs": prefs },
            "goog:loggingPrefs": { "browser": "SEVERE" },
        });
        let created = post(&format!("{url}/session"), &json!({ "capabilities": { "alwaysMatch": options } })).unwrap();
        Self {
            session: format!("{url}/session/{}", created["sessionId"].as_str().unwrap()),
            _driver: driver,
            _profile: profile,
        }
    }

    #[track_caller]
    pub(super) fn call(&self, command: &str, body: &Value) -> Value {
        post(&format!("{}/{command}", self.session), body).unwrap()
    }

    pub(super) fn open(&self, site: &Site, path: &str) {
        self.call("url", &json!({ "url": format!("{}{path}", site.url) }));
    }

    /// Evaluates JavaScript on a loaded page. `$` finds an element.
    pub(super) fn eval(&self, expression: &str) -> Result<Value, String> {
        let script = format!(
            "const $ = s => document.querySelector(s); return document.readyState == 'complete' && ({expression})"
        );
        post(&format!("{}/execute/sync", self.session), &json!({ "script": script, "args": [] }))
    }

    #[track_caller]
    pub(super) fn wait(&self, condition: &str) {
        let is_true = || self.eval(&format!("!!({condition})")) == Ok(json!(true));
        let waited = wait_for(condition, || is_true().then_some(()).context("it is false"));
        assert!(waited.is_ok(), "{condition} is false on {:?}", self.eval("location.href + document.body.innerText"));
    }

    #[track_caller]
    pub(super) fn wait_for_text(&self, selector: &str, text: &str) {
        self.wait(&format!("$({}).innerText.includes({})", json!(selector), json!(text)));
    }

    #[track_caller]
    pub(super) fn click(&self, selector: &str) {
        let found = self.call("element", &json!({ "using": "css selector", "value": selector }));
        let id = found.as_object().unwrap().values().next().unwrap().as_str().unwrap();
        self.call(&format!("element/{id}/click"), &json!({}));
    }

    /// Presses keys. Tab, line feed and escape stand for their keys.
    pub(super) fn press(&self, keys: &str) {
        let keys = keys.replace('\t', "\u{e004}").replace('\n', "\u{e007}").replace('\x1b', "\u{e00c}");
        let actions =
            keys.chars().flat_map(|key| ["keyDown", "keyUp"].map(|kind| json!({ "type": kind, "value": key })));
        self.call(
            "actions",
            &json!({ "actions": [{ "type": "key", "id": "keyboard", "actions": Value::from_iter(actions) }] }),
        );
    }

    /// The cookies that another web server of this machine would get at this path.
    pub(super) fn cookies_for_another_port(&self, path: &str) -> Value {
        let params = json!({ "urls": [format!("http://127.0.0.1:1{path}")] });
        self.call("goog/cdp/execute", &json!({ "cmd": "Network.getCookies", "params": params }))["cookies"].take()
    }

    /// The script errors and policy violations since the last call.
    pub(super) fn errors(&self) -> Vec<Value> {
        let log = self.call("se/log", &json!({ "type": "browser" }));
        log.as_array().unwrap().iter().filter(|entry| entry["source"] != "network").cloned().collect()
    }
}

impl Drop for Browser {
    fn drop(&mut self) {
        _ = send("DELETE", &self.session, &[], "");
    }
}

fn post(url: &str, body: &Value) -> Result<Value, String> {
    let page = send("POST", url, &[], &body.to_string()).map_err(|error| error.to_string())?;
    if page.status == 200 {
        Ok(serde_json::from_str::<Value>(&page.body).unwrap()["value"].take())
    } else {
        Err(page.body)
    }
}
