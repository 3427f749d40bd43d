//! The internal topics of Kafka Streams applications.

use milena_client::{Admin, Error};
use regex_lite::Regex;

/// The endings of the names that Kafka Streams gives to internal topics.
const INTERNAL_SUFFIX: &str = concat!(
    "-(changelog|repartition|subscription-(registration|response)-topic",
    r"|KTABLE-FK-JOIN-SUBSCRIPTION-(REGISTRATION|RESPONSE)-\d+-topic)$",
);

/// Whether Kafka Streams may have chosen this name for an internal topic of the application.
pub(crate) fn has_internal_name(application: &str, topic: &str) -> bool {
    topic.starts_with(&format!("{application}-"))
        && Regex::new(INTERNAL_SUFFIX).expect("the expression is valid").is_match(topic)
}

/// Returns the topics that were not deleted.
pub(crate) async fn delete_topics(admin: &Admin, topics: &[String]) -> Result<Vec<(String, Error)>, Error> {
    let outcomes = admin.delete_topics(topics).await?.into_iter();
    Ok(outcomes.filter_map(|(topic, outcome)| Some((topic, outcome.err()?))).collect())
}
