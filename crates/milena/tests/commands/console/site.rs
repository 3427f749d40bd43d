//! An HTTP client of a console.

use milena_testkit::ports;
use milena_testkit::server::process::Process;
use ureq::Agent;
use ureq::http::{HeaderMap, Request};

use super::*;

pub(super) struct Site {
    pub(super) url: String,
    /// The path of `url`.
    pub(super) base: String,
    pub(super) cookie: String,
    /// Sent with every request.
    pub(super) headers: Vec<(&'static str, String)>,
    process: Option<Process>,
}

#[derive(Debug)]
pub(super) struct Page {
    pub(super) status: u16,
    headers: HeaderMap,
    pub(super) body: String,
}

pub(super) fn send(method: &str, url: &str, headers: &[(&str, &str)], body: &str) -> Result<Page, ureq::Error> {
    let config = Agent::config_builder().proxy(None).max_redirects(0).http_status_as_error(false);
    let agent = config.timeout_global(Some(TIMEOUT * 3)).build().new_agent();
    let request =
        headers.iter().fold(Request::builder().method(method).uri(url), |it, (name, value)| it.header(*name, *value));
    let response = if method == "POST" { agent.run(request.body(body)?) } else { agent.run(request.body(())?) };
    let (head, mut body) = response?.into_parts();
    let body = String::from_utf8_lossy(&body.with_config().read_to_vec()?).into_owned();
    Ok(Page { status: head.status.as_u16(), headers: head.headers, body })
}

pub(super) fn encode(text: &str) -> String {
    form_urlencoded::byte_serialize(text.as_bytes()).collect()
}

impl Site {
    pub(super) fn at(url: &str) -> Self {
        let base = url.match_indices('/').nth(2).map_or("", |(index, _)| &url[index..]).to_owned();
        Self { url: url.to_owned(), base, cookie: String::new(), headers: Vec::new(), process: None }
    }

    pub(super) fn under(&self, path: &str) -> Self {
        Self::at(&format!("{}{path}", self.url))
    }

    /// A link without the base, which it must have.
    #[track_caller]
    pub(super) fn local(&self, link: &str) -> String {
        assert!(link.starts_with(&format!("{}/", self.base)), "{link} leaves {}", self.url);
        link[self.base.len()..].to_owned()
    }

    pub(super) fn standalone(server: &Server, arguments: &str) -> Self {
        Self::spawn(command(server, &format!("console --listen 127.0.0.1:0 {arguments}")))
    }

    pub(super) fn spawn(mut command: Command) -> Self {
        let mut process = Process::spawn(command.stderr(Stdio::piped())).unwrap();
        capture_stderr(process.child());

        let url = lines(process.child(), 1)[0].strip_prefix("milena: console at ").expect("an address").to_owned();
        Self { process: Some(process), ..Self::at(&url) }
    }

    /// The next line that a standalone console prints.
    pub(super) fn next_line(&mut self) -> String {
        lines(self.process.as_mut().unwrap().child(), 1).remove(0)
    }

    pub(super) fn embedded(options: Options) -> (Server, Self) {
        let address = format!("127.0.0.1:{}", ports::free());
        let server = options.set("milena.console.listener", &address).start().unwrap();
        let site = Self::at(&format!("http://{address}"));
        wait_until("the console", || site.get("/assets/logo.svg").status == 200);
        (server, site)
    }

    pub(super) fn request(&self, method: &str, path: &str, headers: &[(&str, &str)], body: &str) -> Page {
        let own = Vec::from_iter(self.headers.iter().map(|(name, value)| (*name, value.as_str())));
        send(method, &format!("{}{path}", self.url), &[headers, &own, &[("cookie", &self.cookie)]].concat(), body)
            .unwrap()
    }

    pub(super) fn get(&self, path: &str) -> Page {
        self.request("GET", path, &[], "")
    }

    /// The CSRF token of a page's forms.
    pub(super) fn token(&self, path: &str) -> String {
        self.get(path).between("name=\"csrf\" value=\"", "\"").remove(0)
    }

    pub(super) fn post(&self, path: &str, form: &str) -> Page {
        let token = self.token(if path == "/login" { path } else { "/topics" });
        self.request("POST", path, &[], &format!("csrf={token}&{form}"))
    }

    /// Posts a form that must succeed, and returns the next URL.
    #[track_caller]
    pub(super) fn submit(&self, path: &str, form: &str) -> String {
        self.local(self.post(path, form).assert(303, "").header("location"))
    }

    /// Reloads a page until it has a text, because of caches and the delay of metadata.
    #[track_caller]
    pub(super) fn expect(&self, path: &str, text: &str) -> Page {
        let page = wait_for(text, || {
            let page = self.get(path);
            ensure!(page.text().contains(text), "{page:?}");
            Ok(page)
        });
        page.unwrap().assert(200, text)
    }

    /// Another visitor of the same console.
    pub(super) fn log_in(&self, user: &str, password: &str) -> Self {
        let page = self.post("/login", &format!("user={user}&password={}", encode(password))).assert(303, "");
        let (cookie, attributes) = page.header("set-cookie").split_once(';').unwrap();
        let path = self.base.trim_start_matches('/');
        assert!(attributes.contains(&format!("Path=/{path}; HttpOnly; SameSite=Lax")), "{attributes}");
        Self { cookie: cookie.to_owned(), headers: self.headers.clone(), ..Self::at(&self.url) }
    }
}

impl Page {
    pub(super) fn header(&self, name: &str) -> &str {
        self.headers[name].to_str().unwrap()
    }

    /// The names and values that the response sets.
    pub(super) fn cookies(&self) -> Vec<(String, String)> {
        let lines = self.headers.get_all("set-cookie").into_iter();
        let pairs = lines.filter_map(|line| line.to_str().ok()?.split(';').next()?.split_once('='));
        pairs.map(|(name, value)| (name.to_owned(), value.to_owned())).collect()
    }

    /// The words without the tags, separated by single blanks.
    pub(super) fn text(&self) -> String {
        let texts = self.body.split('<').map(|part| part.split_once('>').map_or(part, |(_, text)| text));
        unescape(&texts.flat_map(str::split_whitespace).collect::<Vec<_>>().join(" "))
    }

    pub(super) fn between(&self, before: &str, after: &str) -> Vec<String> {
        self.body.split(before).skip(1).map(|rest| unescape(rest.split_once(after).unwrap().0)).collect()
    }

    #[track_caller]
    pub(super) fn assert(self, status: u16, text: &str) -> Self {
        let shown = self.text();
        assert!(
            self.status == status && shown.contains(text),
            "expected {status} with `{text}`, got {}: {shown}",
            self.status
        );
        assert!(!self.body.contains("<i/id=markup"), "unescaped markup in {}", self.body);
        self
    }
}

pub(super) fn unescape(html: &str) -> String {
    "\"'<>&"
        .chars()
        .fold(html.replace("&amp;", "&"), |text, c| text.replace(&format!("&#{};", u32::from(c)), &c.to_string()))
}
