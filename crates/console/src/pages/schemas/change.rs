//! Checks, registers and deletes schemas.

use askama::Template;
use milena_http::{Response, StatusCode};
use milena_schema::{Definition, found};

use super::with_registry;
use crate::context::{Context, redirect};
use crate::error::{PageError, Result};
use crate::params::trim;

const TITLE: &str = "Register a schema";
const TYPES: [(&str, &str); 3] = [("AVRO", "Avro"), ("PROTOBUF", "Protobuf"), ("JSON", "JSON Schema")];

#[derive(Template)]
#[template(path = "schema_register.html")]
struct RegisterPage<'a> {
    cx: &'a Context,
    schema_type: &'a str,
    text: &'a str,
    references: &'a str,
    /// `None` before a check.
    problems: Option<Vec<String>>,
}

/// The form, filled with the subject's latest version.
pub(crate) async fn form(cx: &Context) -> Result<Response> {
    let mut latest = Definition::default();
    if let Some(subject) = cx.params.get("subject").map(str::to_owned)
        && let Some(version) = with_registry(cx, move |registry| found(registry.version(&subject, None))).await?
    {
        latest = Definition { text: version.definition.indented(), ..version.definition };
    }
    let references = &String::from_iter(latest.references.iter().map(|reference| format!("{reference}\n")));
    cx.page(
        TITLE,
        &RegisterPage { cx, schema_type: &latest.schema_type, text: &latest.text, references, problems: None },
    )
}

enum Outcome {
    Registered { subject: String, version: u32 },
    Checked { problems: Vec<String> },
}

/// Unless the schema is registered, the form returns with its input and the verdict.
pub(crate) async fn submit(cx: &Context) -> Result<Response> {
    check_access(cx)?;
    let (status, problems) = match check_or_register(cx).await {
        Ok(Outcome::Registered { subject, version }) => {
            return redirect("/schema", &[("subject", &subject), ("version", &version.to_string()), ("done", "Saved")]);
        }
        Ok(Outcome::Checked { problems }) => (StatusCode::OK, problems),
        Err(error) => (error.status, vec![error.to_string()]),
    };
    let [schema_type, text, references] = ["type", "schema", "references"].map(|name| cx.params.text(name));
    let mut response = cx.page(TITLE, &RegisterPage { cx, schema_type, text, references, problems: Some(problems) })?;
    *response.status_mut() = status;
    Ok(response)
}

async fn check_or_register(cx: &Context) -> Result<Outcome> {
    // An existing subject is taken verbatim, and a typed name without its blanks.
    let subject = cx.params.get("subject").map_or_else(|| cx.params.required("name"), Ok)?.to_owned();
    let references = cx.params.text("references").lines().map(trim).filter(|line| !line.is_empty());
    let definition = Definition {
        schema_type: cx.params.required("type")?.to_owned(),
        // A form sends each line break as CRLF.
        text: cx.params.required("schema")?.replace("\r\n", "\n"),
        references: references.map(|line| line.parse().map_err(PageError::invalid)).collect::<Result<_>>()?,
        ..Definition::default()
    };
    let normalize = cx.params.has("normalize");
    let only_checks = cx.params.has("check");
    let outcome = with_registry(cx, move |registry| {
        if only_checks {
            return Ok(Outcome::Checked {
                problems: registry.incompatibilities(&subject, None, &definition, normalize)?,
            });
        }
        let (version, _) = registry.register(&subject, &definition, normalize)?;
        Ok(Outcome::Registered { subject, version })
    });
    outcome.await
}

/// Soft-deletes a version.
pub(crate) async fn delete(cx: &Context) -> Result<Response> {
    check_access(cx)?;
    let subject = cx.params.required("subject")?;
    let version = cx.params.required_number("version")?;
    let name = subject.to_owned();
    with_registry(cx, move |registry| registry.delete(&name, Some(version), false)).await?;
    redirect("/schema", &[("subject", subject), ("done", "Deleted")])
}

fn check_access(cx: &Context) -> Result<()> {
    let denial = || PageError::forbidden("This console has no schema registry that takes your login.");
    cx.can_write_schemas().then_some(()).ok_or_else(denial)
}
