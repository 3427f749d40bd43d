//! Azure Blob Storage.

use object_store::Attributes;
use object_store::azure::{AzureConfigKey as Key, MicrosoftAzureBuilder as Builder};

use super::backend::{Backend, Signer, no_retries};
use super::credentials::{malformed, missing};
use super::renewal::Issuer;
use crate::bucket::{Bucket, endpoint};
use crate::error::OpenError;
use crate::http;
use crate::variables::Variables;

const MANAGED_IDENTITY: &str = "managed_identity";
/// The variables of an identity in Microsoft Entra.
const IDENTITY: [(Key, &str); 6] = [
    (Key::AuthorityHost, "AZURE_AUTHORITY_HOST"),
    (Key::AuthorityId, "AZURE_TENANT_ID"),
    (Key::ClientId, "AZURE_CLIENT_ID"),
    (Key::ClientSecret, "AZURE_CLIENT_SECRET"),
    (Key::FederatedTokenFile, "AZURE_FEDERATED_TOKEN_FILE"),
    (Key::MsiEndpoint, "IDENTITY_ENDPOINT"),
];

pub(super) fn backend(bucket: &Bucket, variables: &Variables) -> Result<Backend, OpenError> {
    let field = |name| connection_field(bucket, variables, name);
    if field("UseDevelopmentStorage").is_some() {
        return Err(OpenError::new(
            "UseDevelopmentStorage is not supported",
            "give AccountName, AccountKey and BlobEndpoint",
        ));
    }
    let (credentials, builder) = choose_credentials(bucket, variables)?;
    let account = bucket.get("account").or(field("AccountName"));
    let account = account.or(variables.first(&["AZURE_STORAGE_ACCOUNT", "AZURE_STORAGE_ACCOUNT_NAME"]));
    let server = bucket.get("endpoint").or(field("BlobEndpoint"));
    let server = server.or(variables.first(&["AZURE_STORAGE_SERVICE_ENDPOINT", "AZURE_STORAGE_ENDPOINT"]));
    if account.is_none() && (server.is_none() || credentials == "access_key") {
        return Err(OpenError::new(
            "the storage account is not named",
            "set AZURE_STORAGE_ACCOUNT or the option account",
        ));
    }
    let account = account.unwrap_or_default().to_owned();
    let scheme = field("DefaultEndpointsProtocol").unwrap_or("https");
    let domain = field("EndpointSuffix").unwrap_or("core.windows.net");
    let server = endpoint(server.unwrap_or(&format!("{scheme}://{account}.blob.{domain}")))?;
    let url = format!("{server}/{}", bucket.name);
    let [http, tokens] = http::clients(&url, bucket, variables)?;
    let builder = builder.with_account(&account).with_container_name(&bucket.name).with_endpoint(server);
    let builder = builder.with_retry(no_retries());
    let issuer =
        if credentials == MANAGED_IDENTITY { Issuer::of_managed_identity(tokens) } else { Issuer::new(tokens) };
    let source = builder.clone().with_http_connector(issuer.connector()).build().map_err(malformed)?;
    let builder = builder.with_credentials(issuer.renew(source.credentials().clone()));
    let api = builder.with_http_connector(http.clone()).build().map_err(malformed)?;
    let signer = Signer::Azure { credentials: api.credentials().clone(), account };
    Ok(Backend { api: Box::new(api), http, signer, url, credentials, attributes: Attributes::new() })
}

/// A field of the connection string. That of the environment does not apply if the settings have credentials.
fn connection_field<'a>(bucket: &'a Bucket, variables: &'a Variables, name: &str) -> Option<&'a str> {
    let has_own = bucket.get("account_key").or(bucket.get("sas_token")).is_some();
    let text =
        bucket.get("connection_string").or(variables.get("AZURE_STORAGE_CONNECTION_STRING").filter(|_| !has_own))?;
    let mut fields = text.trim_matches(['"', '\'']).split(';').filter_map(|field| field.split_once('='));
    fields.find(|(key, _)| key.trim().eq_ignore_ascii_case(name)).map(|(_, value)| value.trim())
}

/// The sources have the library's names. With one of them set, it tries no other.
pub(super) fn choose_credentials(bucket: &Bucket, variables: &Variables) -> Result<(&'static str, Builder), OpenError> {
    let field = |name| connection_field(bucket, variables, name);
    let key_variables = ["AZURE_STORAGE_KEY", "AZURE_STORAGE_ACCOUNT_KEY", "AZURE_STORAGE_ACCESS_KEY"];
    let secrets = [
        ("access_key", Key::AccessKey, bucket.get("account_key").or(field("AccountKey"))),
        ("sas_token", Key::SasKey, bucket.get("sas_token").or(field("SharedAccessSignature"))),
        ("access_key", Key::AccessKey, variables.first(&key_variables)),
        ("sas_token", Key::SasKey, variables.get("AZURE_STORAGE_SAS_TOKEN")),
    ];
    let mut config = Vec::from_iter(IDENTITY.into_iter().filter_map(|(key, name)| Some((key, variables.get(name)?))));
    let source = match secrets.into_iter().find_map(|(source, key, value)| Some((source, key, value?))) {
        Some((source, key, value)) => {
            config.push((key, value));
            source
        }
        None if variables.get("AZURE_CLIENT_SECRET").is_some() => "client_secret",
        None if variables.get("AZURE_FEDERATED_TOKEN_FILE").is_some() => "workload_identity",
        None if bucket.is("instance_credentials") => MANAGED_IDENTITY,
        None => return Err(missing("AZURE_STORAGE_CONNECTION_STRING, AZURE_STORAGE_KEY or AZURE_STORAGE_SAS_TOKEN")),
    };
    let builder = config.into_iter().fold(Builder::new(), |builder, (key, value)| builder.with_config(key, value));
    Ok((source, builder.with_config(Key::CredentialType, source)))
}
