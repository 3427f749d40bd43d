use milena_protocol::ErrorCode;

use super::*;

const DAY: Duration = RETENTION;

fn no_clients() -> Clients {
    Clients::new(milena_memory::Budget::default().share(milena_memory::Use::ClientList))
}

fn identity(user: &str, client_id: &str) -> Identity {
    Identity {
        user: user.into(),
        client_id: client_id.into(),
        host: [127, 0, 0, 1].into(),
        software: "".into(),
        listener: "L".into(),
    }
}

fn connect(clients: &Arc<Clients>, client_id: &str) -> Connection {
    Connection::new(clients, identity("u", client_id))
}

fn failed_login(user: &str, client_id: &str) -> FailedLogin<'static> {
    let error = ErrorCode::SASL_AUTHENTICATION_FAILED;
    FailedLogin { identity: identity(user, client_id), mechanism: Some("SCRAM-SHA-512"), error, reason: &"" }
}

fn topic(number: u128) -> Use {
    Use { topic: Uuid::from_bytes((number + 1).to_be_bytes()), activity: Activity::Reads }
}

/// Returns whether the row exists.
fn read(connection: &Connection, number: u128) -> bool {
    connection.recorder().row(topic(number), 1).map(|usage| usage.bytes += 10).is_some()
}

fn bytes(clients: &Clients) -> Vec<u64> {
    clients.rows(|_| true).into_values().map(|usage| usage.bytes).collect()
}

#[test]
fn connections_are_added_up_and_stay_for_a_day_unless_their_topic_is_deleted() {
    let clients = Arc::new(no_clients());
    let [open, closed] = ["a", "a"].map(|id| connect(&clients, id));
    assert!(read(&open, 0) && read(&closed, 0) && read(&closed, 1) && read(&closed, 2));
    drop(closed);
    assert_eq!(bytes(&clients), [20, 10, 10]);

    clients.tick(DAY, |id| id != topic(1).topic);
    assert_eq!(bytes(&clients), [20, 10]);
    read(&open, 0);
    clients.tick(DAY + Duration::from_secs(1), |_| true);
    assert_eq!(bytes(&clients), [20]);
}

#[test]
fn a_new_leader_is_no_error_and_an_error_is_forgotten_after_a_day() {
    let clients = Arc::new(no_clients());
    let connection = connect(&clients, "a");
    for error in [ErrorCode::MESSAGE_TOO_LARGE, ErrorCode::NOT_LEADER_OR_FOLLOWER, ErrorCode::FENCED_LEADER_EPOCH] {
        connection.recorder().row(topic(0), 1).unwrap().fail(error);
    }
    let errors = || clients.rows(|_| true).into_values().map(|it| (it.errors, it.last_error)).next().unwrap();
    assert_eq!(errors(), (1, Some((ErrorCode::MESSAGE_TOO_LARGE, 0))));

    clients.tick(2 * DAY, |_| true);
    read(&connection, 0);
    assert_eq!(errors(), (1, None));
}

#[test]
fn many_short_connections_drop_the_oldest_rows_and_no_open_one() {
    let clients = Arc::new(no_clients());
    let open = connect(&clients, "open");
    read(&open, 0);
    for number in 0..50_000 {
        assert!(read(&connect(&clients, &format!("{number:0256}")), 0));
    }

    let rows = clients.rows(|_| true);
    assert_eq!(rows.len() as u64 + clients.dropped_rows(), 50_001);
    assert!((10_000..milena_memory::Use::ClientList.bytes(None) / 900).contains(&rows.len()), "{} rows", rows.len());
    let has = |id: &str| rows.keys().any(|(_, identity)| *identity.client_id == *id);
    assert!(has("open") && has(&format!("{:0256}", 49_999)) && !has(&format!("{:0256}", 0)));

    for days in [1, 3] {
        clients.tick(days * DAY, |_| true);
    }
    assert_eq!(clients.dropped_rows(), 0);
}

#[test]
fn open_rows_beyond_the_limits_are_dropped_and_counted() {
    let clients = Arc::new(no_clients());
    let wide = connect(&clients, "wide");
    let listed = (0..3000).filter(|number| read(&wide, *number)).count();
    assert_eq!((listed, clients.dropped_rows()), (2 * MAX_OPEN_ROWS, 1));
    clients.tick(Duration::from_secs(60), |_| true);
    assert!(read(&wide, 3000));

    let open = Vec::from_iter((0..30_000).map(|number| connect(&clients, &number.to_string())));
    let listed = open.iter().filter(|connection| read(connection, 0)).count();
    assert!((20_000..30_000).contains(&listed), "{listed} connections");
    drop(open);
    assert!(read(&connect(&clients, "later"), 0));
}

#[test]
fn a_flood_of_failed_logins_displaces_no_row_of_another_user() {
    let clients = Arc::new(no_clients());
    read(&connect(&clients, "closed"), 0);
    clients.login_failed(&failed_login("alice", "a"));
    for number in 0..50_000 {
        clients.login_failed(&failed_login(["", "admin"][number % 2], &format!("{number:0256}")));
    }
    clients.login_failed(&failed_login("alice", "a"));

    let errors =
        |user: &str| Vec::from_iter(clients.rows(|(_, it)| *it.user == *user).values().map(|usage| usage.errors));
    assert_eq!([errors("u"), errors("alice")], [[0], [2]]);
    assert_eq!([errors(""), errors("admin")], [[1; logins::MAX_ROWS_PER_USER]; 2]);
    assert_eq!(clients.dropped_rows(), 0);
}

#[test]
fn each_user_has_its_own_lines_and_the_next_one_counts_those_left_out() {
    let mut failures = FailedLogins::default();
    let start = Instant::now();
    let lines = (0..100).filter_map(|_| failures.add(&failed_login("", "a"), 0, start)).count();
    assert_eq!(lines, logins::MAX_LINES_PER_USER as usize);

    assert_eq!(failures.add(&failed_login("alice", "a"), 0, start), Some(0));
    assert_eq!(failures.add(&failed_login("", "a"), 0, start + logins::LOG_INTERVAL), Some(100 - lines as u64));
}

#[test]
fn a_client_that_falls_back_to_another_mechanism_is_not_failing() {
    let clients = no_clients();
    clients.login_failed(&failed_login("alice", "a"));
    for (client_id, mechanism, rows) in [("a", "SCRAM-SHA-512", 1), ("b", "PLAIN", 1), ("a", "PLAIN", 0)] {
        clients.login_succeeded(&identity("alice", client_id), mechanism);
        assert_eq!(clients.rows(|_| true).len(), rows, "{client_id} {mechanism}");
    }
}
