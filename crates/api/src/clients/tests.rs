use milena_protocol::ErrorCode;

use super::*;

const DAY: Duration = RETENTION;

fn connect(clients: &Arc<Clients>, client_id: &str) -> Connection {
    let identity = Identity {
        user: "u".into(),
        client_id: client_id.into(),
        host: [127, 0, 0, 1].into(),
        software: "".into(),
        listener: "L".into(),
    };
    Connection::new(clients, identity)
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
    let clients = Arc::<Clients>::default();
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
    let clients = Arc::<Clients>::default();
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
    let clients = Arc::<Clients>::default();
    let open = connect(&clients, "open");
    read(&open, 0);
    for number in 0..50_000 {
        assert!(read(&connect(&clients, &format!("{number:0256}")), 0));
    }

    let rows = clients.rows(|_| true);
    assert_eq!(rows.len() as u64 + clients.dropped_rows(), 50_001);
    assert!((10_000..ledger::MAX_BYTES / 900).contains(&rows.len()), "{} rows", rows.len());
    let has = |id: &str| rows.keys().any(|(_, identity)| *identity.client_id == *id);
    assert!(has("open") && has(&format!("{:0256}", 49_999)) && !has(&format!("{:0256}", 0)));

    for days in [1, 3] {
        clients.tick(days * DAY, |_| true);
    }
    assert_eq!(clients.dropped_rows(), 0);
}

#[test]
fn open_rows_beyond_the_limits_are_dropped_and_counted() {
    let clients = Arc::<Clients>::default();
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
