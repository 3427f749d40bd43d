//! Single sign-on at a mock provider with the habits of Keycloak, Entra ID and Okta.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::UNIX_EPOCH;

use aws_lc_rs::signature::{Ed25519KeyPair, KeyPair};
use base64::prelude::{BASE64_URL_SAFE_NO_PAD as BASE64, Engine};
use milena_http::{Handler, Request, Response, StatusCode};
use milena_testkit::cluster::Cluster;
use milena_testkit::ports;

use super::sso::{log_in, with_tokens};
use super::*;

const REQUESTED_SCOPE: &str = "openid api://app/kafka offline_access";
const BRIEF_LIFETIME: Duration = Duration::from_secs(40);

type Form = BTreeMap<String, String>;

/// How the provider treats a user.
#[derive(Default)]
struct Account {
    /// The first token has the [`BRIEF_LIFETIME`].
    is_brief: bool,
    reported_scope: Option<&'static str>,
    /// The only one with which a refresh succeeds.
    accepted_scope: Option<&'static str>,
    /// The size of a claim in the ID token.
    group_bytes: usize,
    nonce: String,
    refreshes: usize,
    last_id_token: String,
}

#[derive(Default)]
struct State {
    issuer: String,
    /// The key that signs. All earlier ones stay published.
    key: u8,
    accounts: BTreeMap<String, Account>,
}

fn key_pair(id: u8) -> Ed25519KeyPair {
    Ed25519KeyPair::from_seed_unchecked(&[id; 32]).unwrap()
}

fn public_key(id: u8) -> Value {
    json!({ "kty": "OKP", "crv": "Ed25519", "kid": id.to_string(), "x": BASE64.encode(key_pair(id).public_key()) })
}

fn sign(key: u8, claims: &Value) -> String {
    let header = json!({ "alg": "EdDSA", "kid": key.to_string() });
    let signed = [&header, claims].map(|part| BASE64.encode(part.to_string())).join(".");
    format!("{signed}.{}", BASE64.encode(key_pair(key).sign(signed.as_bytes())))
}

impl State {
    fn respond(&mut self, request: &Request) -> Response {
        let fields = request.uri().query().map_or(&request.body()[..], str::as_bytes);
        let form: Form = form_urlencoded::parse(fields).into_owned().collect();
        let issuer = self.issuer.clone();

        let body = match request.uri().path() {
            "/authorize" => return self.authorize(&form),
            "/token" => self.tokens(&form),
            "/jwks" => json!({ "keys": Vec::from_iter((0..=self.key).map(public_key)) }),
            _ => json!({
                "issuer": issuer,
                "authorization_endpoint": format!("{issuer}/authorize"),
                "token_endpoint": format!("{issuer}/token"),
                "jwks_uri": format!("{issuer}/jwks"),
                "end_session_endpoint": format!("{issuer}/logout"),
            }),
        };
        let status = if body["error"].is_null() { StatusCode::OK } else { StatusCode::BAD_REQUEST };
        milena_http::response(status, "application/json", body.to_string())
    }

    fn authorize(&mut self, form: &Form) -> Response {
        self.accounts.entry(form["user"].clone()).or_default().nonce.clone_from(&form["nonce"]);

        let target = format!("{}?code={}&state={}", form["redirect_uri"], form["user"], form["state"]);
        let mut response = milena_http::text(StatusCode::SEE_OTHER, "");
        response.headers_mut().insert("location", target.parse().unwrap());
        response
    }

    /// The code and the refresh token are the user's name. Each refresh signs with a new key.
    fn tokens(&mut self, form: &Form) -> Value {
        let is_refresh = form["grant_type"] == "refresh_token";
        let user = &form[if is_refresh { "refresh_token" } else { "code" }];
        let account = self.accounts.get_mut(user).unwrap();
        if is_refresh {
            if form.get("scope").map(String::as_str) != account.accepted_scope {
                return json!({ "error": if account.accepted_scope.is_some() { "invalid_scope" } else { "invalid_grant" } });
            }
            account.refreshes += 1;
            self.key += 1;
        }

        let now = UNIX_EPOCH.elapsed().unwrap().as_secs();
        let mut claims = json!({ "iss": self.issuer, "sub": user, "aud": "urn:kafka", "iat": now, "exp": now + 3600 });
        let access_token = sign(self.key, &claims);

        claims["aud"] = "console".into();
        claims["nonce"] = account.nonce.clone().into();
        claims["groups"] = "g".repeat(account.group_bytes).into();
        account.last_id_token = sign(self.key, &claims);

        json!({
            "access_token": access_token,
            "id_token": account.last_id_token,
            "refresh_token": user,
            "scope": account.reported_scope,
            "expires_in": if account.is_brief && !is_refresh { BRIEF_LIFETIME.as_secs() } else { 3600 },
        })
    }
}

/// A provider, two brokers that each lead a partition of `t`, and the console of the first.
struct Fixture {
    site: Site,
    state: Arc<Mutex<State>>,
    _cluster: Cluster,
    _provider: milena_http::Server,
}

impl Fixture {
    fn start() -> Self {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let issuer = format!("http://{}", listener.local_addr().unwrap());
        let state = Arc::new(Mutex::new(State { issuer: issuer.clone(), ..State::default() }));
        let shared = Arc::clone(&state);
        let handler: Handler =
            Arc::new(move |request| Box::pin(std::future::ready(shared.lock().unwrap().respond(&request))));
        let provider = milena_http::Server::start(listener, milena_http::Options::default(), handler).unwrap();

        let broker = || {
            with_tokens(milena(), &issuer, ports::free())
                .set("listener.security.protocol.map", "PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT,SSO:SASL_PLAINTEXT")
                .set("sasl.oauthbearer.jwks.endpoint.retry.backoff.max.ms", "100")
        };
        let address = format!("127.0.0.1:{}", ports::free());
        let with_console = broker()
            .set("milena.console.listener", &address)
            .set("milena.console.oidc.issuer", &issuer)
            .set("milena.console.oidc.client.id", "console")
            .set("milena.console.oidc.scopes", REQUESTED_SCOPE);
        let cluster = Cluster::start(milena(), vec![with_console, broker()]).unwrap();
        nodes::create_t(cluster.node(1), "--replica-assignment 1,2", "from-first\n");
        produce(cluster.node(1), "t -p 1", "from-second\n");

        let site = Site::at(&format!("http://{address}"));
        site.expect("/login", "single sign-on");
        Self { site, state, _cluster: cluster, _provider: provider }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap()
    }

    fn log_in(&self, user: &str, account: Account) -> Site {
        self.state().accounts.insert(user.to_owned(), account);
        log_in(&self.site, user)
    }

    fn logout_url(&self, user: &str) -> String {
        let state = self.state();
        format!("{}/logout?client_id=console&id_token_hint={}", state.issuer, state.accounts[user].last_id_token)
    }
}

/// The first request must succeed, so this does not poll.
#[track_caller]
fn assert_reads_both_brokers(visitor: &Site) {
    visitor.get("/messages?topic=t").assert(200, "from-first").assert(200, "from-second");
}

/// Returns the link to the provider's logout page.
fn log_out(visitor: &Site) -> String {
    visitor.get(&visitor.submit("/logout", "")).between("id=\"leave\" href=\"", "\"").remove(0)
}

#[test]
fn the_first_login_with_a_new_key_reaches_every_broker() {
    let fixture = Fixture::start();
    fixture.state().key += 1;
    assert_reads_both_brokers(&fixture.log_in("ann", Account::default()));
}

#[test]
#[ignore = "long"]
fn a_refresh_finds_the_scope_that_the_provider_takes_and_survives_a_new_key() {
    let fixture = Fixture::start();
    let cases = [
        ("as-requested", None, Some(REQUESTED_SCOPE)),
        ("fewer", Some("api://app/kafka"), Some("api://app/kafka")),
        ("renamed", Some("kafka"), Some(REQUESTED_SCOPE)),
        ("none", Some("openid"), None),
    ];
    let visitors = cases.map(|(user, reported_scope, accepted_scope)| {
        (user, fixture.log_in(user, Account { is_brief: true, reported_scope, accepted_scope, ..Account::default() }))
    });

    std::thread::sleep(BRIEF_LIFETIME);
    for (user, visitor) in &visitors {
        assert_eq!(fixture.state().accounts[*user].refreshes, 1, "{user}");
        assert_reads_both_brokers(visitor);
        assert_eq!(visitor.get(&log_out(visitor)).header("location"), fixture.logout_url(user));
    }
}

#[test]
fn only_a_browser_that_has_logged_out_gets_its_id_token() {
    let fixture = Fixture::start();
    let [ann, bob, carol] = [("ann", 0), ("bob", 4000), ("carol", 9000)]
        .map(|(user, group_bytes)| fixture.log_in(user, Account { group_bytes, ..Account::default() }));

    let link = log_out(&ann);
    assert_eq!(ann.get(&link).header("location"), fixture.logout_url("ann"));
    for other in [&ann, &bob, &fixture.site] {
        assert!(other.get(&link).header("location").ends_with("client_id=console"));
    }

    // These tokens are too long for a redirect, and for any URL.
    assert_eq!(log_out(&bob), fixture.logout_url("bob"));
    assert!(carol.get(&log_out(&carol)).header("location").ends_with("client_id=console"));
}
