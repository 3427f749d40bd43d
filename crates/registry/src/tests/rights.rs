use super::run;
use crate::{Action, Rights};

/// Allows the actions on the subjects that start with `own`.
struct Own(&'static [Action]);

impl Rights for Own {
    fn allows(&self, action: Action, subject: Option<&str>) -> bool {
        self.0.contains(&action) && subject.is_some_and(|subject| subject.starts_with("own"))
    }
}

const ACTIONS: &[Action] = &[
    Action::List,
    Action::Read,
    Action::Register,
    Action::Delete,
    Action::ReadConfig,
    Action::AlterConfig,
    Action::AlterMode,
];

#[test]
fn each_route_needs_its_action() {
    for (request, needed) in [
        ("POST /subjects/own/versions {$LONG}", Action::Register),
        ("POST /subjects/own {$INT}", Action::Read),
        ("POST /compatibility/subjects/own/versions {$INT}", Action::Read),
        ("GET /subjects/own/versions", Action::Read),
        ("GET /subjects/own/versions/1", Action::Read),
        ("GET /subjects/own/versions/1/schema", Action::Read),
        ("GET /subjects/own/versions/1/referencedby", Action::Read),
        ("GET /subjects/own/metadata?key=a&value=1", Action::Read),
        ("GET /schemas/ids/1", Action::Read),
        ("GET /schemas/ids/1/schema", Action::Read),
        ("GET /schemas/ids/1/versions", Action::Read),
        ("DELETE /subjects/own", Action::Delete),
        ("DELETE /subjects/own/versions/1", Action::Delete),
        ("GET /config/own", Action::ReadConfig),
        ("GET /mode/own", Action::ReadConfig),
        ("PUT /config/own {}", Action::AlterConfig),
        ("DELETE /config/own", Action::AlterConfig),
        (r#"PUT /mode/own {"mode":"READONLY"}"#, Action::AlterMode),
        ("DELETE /mode/own", Action::AlterMode),
    ] {
        for actions in ACTIONS.chunks(1) {
            let mut registry = run(r#"
                POST /subjects/own/versions {$INT,"metadata":{"properties":{"a":"1"}}}
                PUT /config/own {"normalize":false}
                PUT /mode/own {"mode":"READWRITE"}
            "#);
            let outcome = if actions == [needed] { "" } else { " => !40301" };
            registry.run_as(&Own(actions), &format!("{request}{outcome}"));
        }
    }
}

#[test]
fn rights_on_a_subject_reach_only_the_versions_that_it_refers_to() {
    let mut registry = run(r#"
        POST /subjects/r/versions {$EMPTY}
        POST /subjects/r/versions {$OPTIONAL}
        POST /subjects/other/versions {$ARRAY,$USES_R}
        POST /subjects/own/versions {$ARRAY,$USES_R}
        POST /subjects/:.c:s/versions {$INT}
        PUT /config/own-alias {"alias":"other"}
    "#);
    let script = r#"
        GET /associations/resources/-/other => []
        GET /subjects => ["own"]
        GET /schemas => [{"subject":"own"}]
        GET /contexts => ["."]
        GET /schemas/ids/3?subject=other => {"subject":"own"}
        GET /schemas/ids/3/subjects => ["own"]
        GET /subjects/r/versions/1?deleted=true => {$EMPTY}
        POST /subjects/r {$EMPTY} => {"version":1}
        POST /subjects/r {$OPTIONAL} => !40301
        POST /subjects/r {$REQUIRED} => !40301
        GET /subjects/r/versions/2 => !40301
        GET /subjects/r/versions/3 => !40301
        GET /schemas/ids/2?subject=own => !40301
        GET /schemas/guids/ef524ea1-b91e-7317-3d93-8ade36c1db32 => !40301
        GET /schemas/guids/ef524ea1-b91e-7317-3d93-8ade36c1db32/ids => !40301
        POST /subjects/own/versions {$ARRAY,"references":[{"name":"R","subject":"r","version":2}]} => !40301
        GET /subjects/own-alias/versions/1 => !40301
        DELETE /config/own-alias => !40301
        PUT /config/own {"alias":"other"} => !40301
        PUT /mode/own?force=true {"mode":"IMPORT"} => !40301
        PUT /config {} => !40301
        PUT /config/:.c: {} => !40301
        DELETE /contexts/.c => !40301
    "#;
    registry.run_as(&Own(ACTIONS), script);
}
