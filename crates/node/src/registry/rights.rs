//! The rights on subjects, in terms of topic and cluster ACLs. Kafka nodes would reject another resource type.

use milena_acl::{Caller, Operation, ResourceType};
use milena_registry::{Action, Rights, split_subject};

/// The endings of subjects that are named after an imported file, and so have no record name.
const FILE_EXTENSIONS: [&str; 3] = [".avsc", ".json", ".proto"];

pub(super) struct AclRights(pub Caller);

impl Rights for AclRights {
    fn allows(&self, action: Action, subject: Option<&str>) -> bool {
        use Operation::{AlterConfigs, Delete, Describe, DescribeConfigs, Read, Write};
        let caller = &self.0;
        let Some(topic) = subject.map(topic_of) else {
            return match action {
                Action::List | Action::Read | Action::ReadConfig => caller.may_on_cluster(DescribeConfigs),
                _ => caller.cluster(AlterConfigs).is_ok(),
            };
        };
        // Only the denial of a change is logged, because the other actions also filter lists.
        let may = |operation| caller.may(operation, ResourceType::Topic, topic);
        let requires = |operation| caller.topic(operation, topic).is_ok();
        let is_denied = |operation| caller.is_denied(operation, ResourceType::Topic, topic);
        match action {
            Action::List => may(Describe),
            Action::Read => may(Read) || may(Write),
            Action::Register => requires(Write),
            Action::Delete => requires(Delete),
            Action::ReadConfig => may(DescribeConfigs) || ((may(Read) || may(Write)) && !is_denied(DescribeConfigs)),
            // A producer of KafkaJS sets the compatibility level of its new subject.
            Action::AlterConfig => (may(Write) && !is_denied(AlterConfigs)) || requires(AlterConfigs),
            Action::AlterMode => requires(AlterConfigs),
        }
    }
}

/// The topic whose ACLs decide. There is only one, so that a DENY entry cannot be bypassed through another.
fn topic_of(subject: &str) -> &str {
    let (_, name) = split_subject(subject);
    match name.rsplit_once('-') {
        Some((topic, suffix)) if matches!(suffix, "key" | "value") || is_record_name(suffix) => topic,
        _ => name,
    }
}

fn is_record_name(name: &str) -> bool {
    let is_file = name.contains('/') || FILE_EXTENSIONS.iter().any(|extension| name.ends_with(extension));
    !is_file && (name.contains('.') || name.starts_with(char::is_uppercase))
}
