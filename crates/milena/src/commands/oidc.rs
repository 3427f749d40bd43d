//! The console's single sign-on, from the flags of `milena console` or the settings of a node.

use std::sync::Arc;

use anyhow::{Result, anyhow};
use milena_cli::failure::usage;
use milena_cli::output::warn;
use milena_config::BrokerConfig;
use milena_console::{ClientSecret, OidcError, OidcProvider, OidcSettings};

/// The SASL mechanism that takes the provider's tokens.
pub const MECHANISM: &str = "OAUTHBEARER";
const SECRET_VARIABLE: &str = "MILENA_OIDC_CLIENT_SECRET";

/// The flags of single sign-on.
#[derive(Debug, clap::Args)]
#[command(next_help_heading = "Single sign-on")]
pub struct OidcArguments {
    /// Let users log in at this OpenID Connect provider; the cluster gets their tokens with OAUTHBEARER
    #[arg(long = "oidc-issuer", value_name = "URL", requires = "oidc_client_id")]
    issuer: Option<String>,
    /// The console's client id at the provider
    #[arg(long, value_name = "ID", requires = "issuer")]
    oidc_client_id: Option<String>,
    /// A file with the client secret, if there is one; or set MILENA_OIDC_CLIENT_SECRET
    #[arg(long, value_name = "FILE", requires = "issuer")]
    oidc_client_secret_file: Option<String>,
    /// Scopes besides openid; by default profile, email and offline_access, if the provider lists them
    #[arg(long, value_name = "SCOPE,...", value_delimiter = ',', requires = "issuer")]
    oidc_scope: Vec<String>,
    /// A further parameter of the authorization request, such as audience=kafka
    #[arg(long, value_name = "NAME=VALUE", requires = "issuer")]
    oidc_parameter: Vec<String>,
    /// The console's public URL, followed by /login/callback; by default the one that the browser uses
    #[arg(long, value_name = "URL", requires = "issuer", conflicts_with_all = ["profiles", "all_profiles"])]
    oidc_redirect_url: Option<String>,
    /// A PEM file with the provider's CAs, in place of the system's
    #[arg(long, value_name = "FILE", requires = "issuer")]
    oidc_ca_file: Option<String>,
}

impl OidcArguments {
    /// The provider, if there is an issuer.
    ///
    /// # Errors
    /// A flag is invalid.
    pub fn provider(&self) -> Result<Option<Arc<OidcProvider>>> {
        let Some(issuer) = &self.issuer else { return Ok(None) };
        let settings = OidcSettings {
            issuer: issuer.trim().to_owned(),
            client_id: self.oidc_client_id.clone().unwrap_or_default(),
            client_secret: secret(self.oidc_client_secret_file.clone()),
            scopes: self.oidc_scope.clone(),
            parameters: self.oidc_parameter.clone(),
            redirect_url: self.oidc_redirect_url.clone(),
            ca_file: self.oidc_ca_file.clone(),
            user_claim: None,
        };
        // A list is a repeated flag, whose name is singular.
        let flag = |setting: &str| setting.trim_end_matches('s').replace('.', "-");
        provider(settings, warn).map(Some).map_err(|error| usage!("--oidc-{}: {}", flag(error.setting), error.reason))
    }
}

/// Whether a node's console has single sign-on.
pub fn is_enabled(config: &BrokerConfig) -> bool {
    [config.milena_console_oidc_issuer(), config.milena_console_oidc_client_id()]
        .into_iter()
        .flatten()
        .any(|it| !it.is_empty())
}

/// The provider of a node's console, which connects to `listener`.
///
/// # Errors
/// A setting is invalid.
pub fn of_node(config: &BrokerConfig, listener: &str) -> Result<Arc<OidcProvider>> {
    let text = |value: Option<&str>| value.filter(|it| !it.is_empty()).map(str::to_owned);
    let own = format!("listener.name.{}.", listener.to_lowercase());
    let claim = |prefix| config.effective().get(&format!("{prefix}sasl.oauthbearer.sub.claim.name"));
    let user_claim = [format!("{own}oauthbearer."), own, String::new()].into_iter().find_map(claim);
    let settings = OidcSettings {
        issuer: text(config.milena_console_oidc_issuer()).unwrap_or_default(),
        client_id: text(config.milena_console_oidc_client_id()).unwrap_or_default(),
        client_secret: secret(text(config.milena_console_oidc_client_secret_file())),
        scopes: config.milena_console_oidc_scopes().to_vec(),
        parameters: config.milena_console_oidc_parameters().to_vec(),
        redirect_url: text(config.milena_console_oidc_redirect_url()),
        ca_file: text(config.milena_console_oidc_ca_file()),
        user_claim: text(user_claim.map(|name| name.trim())),
    };
    provider(settings, |line| tracing::warn!("{line}")).map_err(|error| anyhow!("milena.console.oidc.{error}"))
}

fn secret(file: Option<String>) -> Option<ClientSecret> {
    let variable = std::env::var(SECRET_VARIABLE).ok().filter(|text| !text.trim().is_empty());
    file.map(ClientSecret::File).or(variable.map(ClientSecret::Text))
}

fn provider(settings: OidcSettings, warn: fn(&str)) -> Result<Arc<OidcProvider>, OidcError> {
    if settings.is_unencrypted() {
        warn("tokens reach the console unencrypted: use an issuer with https://");
    }
    let provider = Arc::new(OidcProvider::new(settings, warn)?);
    let probed = Arc::clone(&provider);
    std::thread::spawn(move || probed.probe());
    Ok(provider)
}
