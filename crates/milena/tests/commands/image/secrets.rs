//! The variables that name stores and password files in `/etc/kafka/secrets`.

use super::*;

pub(super) const DATA: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../security/tests/data");

/// The entry point of a node whose listener `name` requires client certificates.
fn with_mutual_tls(image: &Image, name: &str) -> Command {
    let secrets = image.path("etc/kafka/secrets");
    fs::create_dir(&secrets).unwrap();
    symlink(DATA, secrets.join("the stores")).unwrap();
    fs::write(secrets.join("store"), "store-secret\n").unwrap();
    fs::write(secrets.join("key"), "key-secret\r\n").unwrap();
    let listeners = format!("{name}://localhost:{},BROKER://localhost:{}", ports::free(), ports::free());
    let mut command = image.run();
    as_test_containers(&mut command).envs([
        ("KAFKA_LISTENERS", &*format!("{listeners},CONTROLLER://localhost:{}", ports::free())),
        ("KAFKA_ADVERTISED_LISTENERS", &listeners),
        ("KAFKA_LISTENER_SECURITY_PROTOCOL_MAP", &format!("{name}:SSL,BROKER:PLAINTEXT,CONTROLLER:PLAINTEXT")),
        ("KAFKA_SSL_CLIENT_AUTH", "required"),
        ("KAFKA_SSL_KEYSTORE_FILENAME", "the stores/rsa.jks"),
        ("KAFKA_SSL_KEYSTORE_CREDENTIALS", "store"),
        ("KAFKA_SSL_KEY_CREDENTIALS", "key"),
        ("KAFKA_SSL_TRUSTSTORE_FILENAME", "the stores/trust.p12"),
        ("KAFKA_SSL_TRUSTSTORE_CREDENTIALS", "store"),
    ]);
    command
}

/// The option for a client with a certificate.
pub(super) fn tls_client(image: &Image) -> String {
    let file = image.path("tmp/client.properties");
    let stores = format!("ssl.truststore.location={DATA}/ca.crt\nssl.keystore.location={DATA}/unprotected.p12");
    fs::write(&file, format!("security.protocol=SSL\n{stores}")).unwrap();
    format!("--command-config {}", file.display())
}

#[test]
fn the_files_override_settings_only_where_the_apache_image_reads_them() {
    for (listener, key_file, key_password) in [("SSL", "key", "wrong"), ("CLIENT", "store", "key-secret")] {
        let image = Image::new();
        let mut command = with_mutual_tls(&image, listener);
        command.env("KAFKA_SSL_KEY_CREDENTIALS", key_file).env("KAFKA_SSL_KEY_PASSWORD", key_password);
        let running = Running::start(&mut command);
        assert!(running.is_ready(), "{:?}", running.lines);
        let server = at(&running.address(listener).replace("localhost", "127.0.0.1"));
        crate::run(&server, &format!("topic list {}", tls_client(&image)));
    }
}

#[test]
fn a_password_in_place_of_its_file_stops_the_start_and_is_not_shown() {
    let image = Image::new();
    let output = with_mutual_tls(&image, "SSL").env("KAFKA_SSL_KEY_CREDENTIALS", "key-secret").output().unwrap();
    assert_eq!(output.status.code(), Some(1));
    let error = String::from_utf8_lossy(&output.stderr);
    assert!(error.contains("KAFKA_SSL_KEY_CREDENTIALS must name a file") && !error.contains("key-secret"), "{error}");
}
