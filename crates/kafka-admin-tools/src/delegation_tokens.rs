//! kafka-delegation-tokens.

use std::process::ExitCode;
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD_NO_PAD;
use jiff::Timestamp;
use jiff::tz::TimeZone;
use milena_cli::output::{escape, print, print_error};
use milena_client::Admin;
use milena_client::admin::DelegationToken;
use milena_kafka_tools::jopt_simple::{Flag, Options};
use milena_kafka_tools::{JavaException, ToolError, end, read, reject_combination, require};

use super::with_admin;

const ABOUT: &str = "This tool helps to create, renew, expire, or describe delegation tokens.";
const OWNER: &str = "owner-principal";
const RENEWER: &str = "renewer-principal";
const LIFETIME: &str = "max-life-time-period";
const RENEWAL: &str = "renew-time-period";
const EXPIRY: &str = "expiry-time-period";

const FLAGS: &[Flag] = &[
    Flag::value("bootstrap-server", "REQUIRED: the brokers to connect to."),
    Flag::value("command-config", "REQUIRED: a properties file with the client's login."),
    Flag::switch("create", "Create a token."),
    Flag::switch("describe", "List the tokens of each --owner-principal."),
    Flag::switch("expire", "Remove a token, or set its expiry."),
    Flag::optional(EXPIRY, "Milliseconds until the token expires; -1 removes it."),
    Flag::switch("help", "Print usage information."),
    Flag::optional("hmac", "The token's HMAC, in base64."),
    Flag::optional(LIFETIME, "The token's longest lifetime in milliseconds; -1 for the cluster's limit."),
    Flag::optional(OWNER, "An owner, such as User:alice."),
    Flag::switch("renew", "Extend a token."),
    Flag::optional(RENEWAL, "Milliseconds until the token expires; -1 for the cluster's limit."),
    Flag::optional(RENEWER, "A principal that may renew and expire the token."),
    Flag::switch("version", "Display Kafka version."),
];

/// Each action with the options that it requires, and those that it excludes.
const ACTIONS: [(&str, &[&str], &[&str]); 4] = [
    ("create", &[LIFETIME], &["hmac", RENEWAL, EXPIRY]),
    ("renew", &["hmac", RENEWAL], &[RENEWER, LIFETIME, EXPIRY, OWNER]),
    ("expire", &["hmac", EXPIRY], &[LIFETIME, RENEWAL, OWNER]),
    ("describe", &[], &[RENEWAL, LIFETIME, "hmac", EXPIRY]),
];

/// Runs the tool.
pub(crate) fn run(arguments: &[String]) -> ExitCode {
    end(execute(arguments), FLAGS, |exception| {
        let (message, text) = exception.caught();
        print_error(&format!("{message}\n{text}\n"));
        1
    })
}

fn execute(arguments: &[String]) -> Result<(), ToolError> {
    let options = read(FLAGS, ABOUT, arguments)?;
    let actions: Vec<_> = ACTIONS.into_iter().filter(|(name, ..)| options.has(name)).collect();
    let [(action, required, excluded)] = actions[..] else {
        let message = "Command must include exactly one action: --create, --renew, --expire or --describe";
        return Err(ToolError::Usage(message.to_owned()));
    };
    require(&options, &[&["bootstrap-server", "command-config"], required].concat())?;
    reject_combination(&options, action, excluded)?;
    with_admin(&options, async |admin| match action {
        "create" => create(admin, &options).await,
        "describe" => describe(admin, &options).await,
        _ => change(admin, &options, action).await,
    })
}

async fn create(admin: &Admin, options: &Options) -> Result<(), ToolError> {
    let (renewers, (ms, lifetime)) = (principals(options, RENEWER)?, period(options, LIFETIME)?);
    let listed = renewers.join(", ");
    print(&format!("Calling create token operation with renewers :[{}] , {LIFETIME} :{ms}\n", escape(&listed)));
    let token =
        admin.create_delegation_token(principals(options, OWNER)?.first().copied(), &renewers, lifetime).await?;
    print(&format!("Created delegation token with tokenId : {}\n", escape(&token.id)));
    print_tokens(&[token]);
    Ok(())
}

async fn change(admin: &Admin, options: &Options, action: &str) -> Result<(), ToolError> {
    let (hmac, renews) = (options.value("hmac")?.unwrap_or_default(), action == "renew");
    let (ms, period) = period(options, if renews { RENEWAL } else { EXPIRY })?;
    print(&format!("Calling {action} token operation with hmac :{} , {action}-time-period :{ms}\n", escape(hmac)));
    let hmac = STANDARD_NO_PAD.decode(hmac.trim_end_matches('='));
    let hmac = hmac.map_err(|error| JavaException::argument(format!("Illegal base64 in --hmac: {error}")))?;
    let expiry = match renews {
        true => admin.renew_delegation_token(&hmac, period).await?,
        false => admin.expire_delegation_token(&hmac, period).await?,
    };
    print(&format!("Completed {action} operation. New expiry date : {}", date(expiry)));
    Ok(())
}

/// Without an owner, Kafka's tool sends an empty list, which matches no token.
async fn describe(admin: &Admin, options: &Options) -> Result<(), ToolError> {
    let owners = principals(options, OWNER)?;
    let subject =
        if owners.is_empty() { "current user.".to_owned() } else { format!("owners: [{}]", owners.join(", ")) };
    print(&format!("Calling describe token operation for {}\n", escape(&subject)));
    let tokens = admin.describe_delegation_tokens(Some(&owners)).await?;
    print(&format!("Total number of tokens : {}", tokens.len()));
    print_tokens(&tokens);
    Ok(())
}

fn principals<'o>(options: &'o Options, name: &str) -> Result<Vec<&'o str>, JavaException> {
    let principals: Vec<_> = options.values(name).into_iter().map(str::trim).collect();
    match principals.iter().find(|text| !text.contains(':')) {
        Some(text) => Err(JavaException::argument(format!(
            "expected a string in format principalType:principalName but got {text}"
        ))),
        None => Ok(principals),
    }
}

/// The option's milliseconds, also as a duration unless they are negative.
fn period(options: &Options, name: &str) -> Result<(i64, Option<Duration>), ToolError> {
    let ms: i64 = options.number(name)?.ok_or_else(|| JavaException::argument(format!("--{name} needs a value")))?;
    Ok((ms, u64::try_from(ms).ok().map(Duration::from_millis)))
}

fn date(ms: i64) -> String {
    let time = Timestamp::from_millisecond(ms).unwrap_or(Timestamp::MAX);
    time.to_zoned(TimeZone::system()).strftime("%Y-%m-%dT%H:%M").to_string()
}

fn print_tokens(tokens: &[DelegationToken]) {
    print_row(["TOKENID", "HMAC", "OWNER", "REQUESTER", "RENEWERS", "ISSUEDATE", "EXPIRYDATE", "MAXDATE"]);
    for token in tokens {
        let [issued, expires, max] = [token.issued_ms, token.expires_ms, token.max_ms].map(date);
        let renewers = format!("[{}]", token.renewers.join(", "));
        print_row([&token.id, &token.password(), &token.owner, &token.requester, &renewers, &issued, &expires, &max]);
    }
}

fn print_row(cells: [&str; 8]) {
    const WIDTHS: [usize; 8] = [15, 30, 15, 15, 25, 15, 15, 15];
    let cells: Vec<_> = cells.into_iter().zip(WIDTHS).map(|(cell, width)| format!("{:width$}", escape(cell))).collect();
    print(&format!("\n{}\n", cells.join(" ")));
}
