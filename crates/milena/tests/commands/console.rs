//! The web console, over HTTP and in a browser.

mod access;
mod audit;
mod browser;
mod chores;
mod copies;
mod daily;
mod direction;
mod mirrors;
mod nginx;
mod outages;
mod pages;
mod profiles;
mod providers;
mod proxy;
mod records;
mod schemas;
mod site;
mod sso;
mod tiers;
mod token;
mod webdriver;

use milena_client::{Client, Record};

use super::*;
use site::Site;

/// Markup that must be shown as text wherever a name or a record can contain it.
const MARKUP: &str = "\"'><i/id=markup>&amp;/../?#+%";

fn milena() -> Options {
    Options::new(Kind::Milena(binary().into()))
}

fn with_client(server: &Server, work: impl AsyncFnOnce(&Client)) {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(async {
        work(&Client::builder().bootstrap_servers(&server.addr().to_string()).build().unwrap()).await
    });
}

/// Produces records in the JSON format of `milena produce`.
fn produce_json(server: &Server, arguments: &str, records: impl IntoIterator<Item = Value>) {
    let lines: Vec<_> = records.into_iter().map(|record| record.to_string()).collect();
    produce(server, &format!("{arguments} --format json"), &lines.join("\n"));
}

/// The options for a mock schema registry that takes `delay` for each response. All visitors get its credentials.
fn registry_option(server: &Server, delay: Duration) -> String {
    let address = mock::start(move |stream| {
        std::thread::sleep(delay);
        stream
    });
    let properties = format!("schema.registry.url=http://{address}\nbasic.auth.user.info={}", mock::USER_INFO);
    format!("--no-login {}", config_option(server, &properties))
}

fn config_option(server: &Server, properties: &str) -> String {
    let file = server.dir().join("console.properties");
    std::fs::write(&file, properties).unwrap();
    format!("--command-config {}", file.display())
}

#[test]
#[ignore = "needs Apache Kafka"]
fn the_console_works_with_apache_kafka() {
    let server = Options::new(Kind::Kafka(milena_testkit::oracle::jars().unwrap())).start().unwrap();
    let site = Site::standalone(&server, "");
    site.expect("/", "The Kafka API has no byte rates");
    site.expect("/mirrors", "These brokers have no mirroring.");
    pages::topics(&site);
    pages::groups(&server, &site);
    pages::users_and_quotas(&site);
    records::paging(&server, &site);
    records::transactions(&server, &site);
    chores::on_one_broker(&server, &site);
}
