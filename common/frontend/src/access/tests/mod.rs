mod changes;
mod ends;
mod logins;
mod settings;

use std::net::Ipv4Addr;
use std::path::Path;
use std::time::Duration;

use bytes::Bytes;
use model::operation::{Delete, DeletePrefix, Flush, Operation};
use model::request::{ItemFormat, Keys, Request};
use rcgen::{BasicConstraints, CertificateParams, IsCa, Issuer, KeyPair};
use rustls::pki_types::ServerName;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

use super::*;
use crate::PortConfig;
use crate::tests::{Memory, Running, exchange, expect_end, start_with};

const USERS: &str = "\u{feff}\
# everybody\n\
alice:secret\r\n\
shop:pw1:shop/\n\
reports:pw2:shop/:r\n\
odd:pass\\:word::rw\n";

fn users() -> UsersFile {
    UsersFile::parse(Path::new("users"), USERS.as_bytes()).unwrap().0
}

impl UsersFile {
    /// Logs in at a port that has only this file.
    fn log_in(&self, name: &[u8], password: &[u8]) -> Option<Arc<account::UserPermissions>> {
        let port = Accounts::effective((Some(self), RedisConf("")), &Default::default(), None);
        port.unwrap().log_in(name, password)
    }
}

impl account::UserPermissions {
    fn allow(&self, request: &Request) -> bool {
        request.clone().authorize(&self.scope).is_ok()
    }
}

fn get(key: &'static str) -> Request {
    Request::Get { keys: Keys::One(key.into()), form: ItemFormat::Lines }
}

fn write(operation: Operation<Bytes>) -> Request {
    Request::Write { operation, confirm: model::request::AckFormat::Outcome }
}

#[test]
fn only_the_right_password_logs_in() {
    let users = users();
    assert!(users.log_in(b"alice", b"secret").is_some());
    assert!(users.log_in(b"odd", b"pass:word").is_some());
    for (name, password) in
        [("alice", "Secret"), ("alice", ""), ("", "secret"), ("alic", "esecret"), ("shop", "pw2")]
    {
        assert!(users.log_in(name.as_bytes(), password.as_bytes()).is_none(), "{name}:{password}");
    }
}

#[test]
fn users_are_confined_to_their_permissions() {
    let delete = |key: &'static str| write(Operation::Delete(Delete { key: key.into() }));
    let flush = write(Operation::Flush(Flush { exptime: 0 }));
    let rights = |name: &str, word: &str| users().log_in(name.as_bytes(), word.as_bytes()).unwrap();
    let allowed = |name, word| {
        let rights = rights(name, word);
        let requests = [get("shop/1"), get("other"), delete("shop/1"), delete("other")];
        (requests.map(|request| rights.allow(&request)), rights.allow(&flush))
    };
    assert_eq!(allowed("alice", "secret"), ([true; 4], true));
    assert_eq!(allowed("shop", "pw1"), ([true, false, true, false], false));
    assert_eq!(allowed("reports", "pw2"), ([true, false, false, false], false));
    let clear = |prefix: &'static str| {
        let request = write(Operation::DeletePrefix(DeletePrefix { prefix: prefix.into() }));
        [("alice", "secret"), ("shop", "pw1"), ("reports", "pw2")]
            .map(|(name, word)| rights(name, word).allow(&request))
    };
    assert_eq!(clear("shop/1"), [true, true, false]);
    assert_eq!(clear("shop/"), [true, true, false]);
    assert_eq!(clear("shop"), [true, false, false], "it would go beyond the prefix");
    let two = Request::Get { keys: ["shop/1", "x"].iter().collect(), form: ItemFormat::Lines };
    assert!(!rights("shop", "pw1").allow(&two), "one key of many is enough");
}

#[test]
fn read_only_user_cannot_claim_a_stale_item() {
    let key = Bytes::from_static(b"shop/1");
    let flags = Bytes::from_static(b" v");
    let get = Request::MetaGet { key, flags, debug: false, claims: true, peeks: false };
    for (name, word, wins) in [("alice", "secret", true), ("reports", "pw2", false)] {
        let mut passed = get.clone();
        passed.authorize(&users().log_in(name.as_bytes(), word.as_bytes()).unwrap().scope).unwrap();
        assert!(matches!(passed, Request::MetaGet { claims, .. } if claims == wins), "{name}");
    }
}

#[test]
fn malformed_users_file_is_rejected_with_line_number() {
    for (text, why) in [
        ("", "users: there are no users in it"),
        ("# nobody\n\n", "users: there are no users in it"),
        ("a:b\nalice\n", "users: line 2: name:password is wanted"),
        (":b", "users: line 1: the name or the password is empty"),
        ("a:", "users: line 1: the name or the password is empty"),
        (
            "a:b::x",
            "users: line 1: the permissions are r or rw; write a colon in a password as \\:",
        ),
        ("a:b:c:r:d", "users: line 1: too many fields; write a colon in a password as \\:"),
    ] {
        let error = UsersFile::parse(Path::new("users"), text.as_bytes()).err().unwrap();
        assert_eq!(error.to_string(), why, "{text:?}");
    }
}

/// A certificate authority, with a server certificate and a client certificate that it has issued.
struct Certificates {
    dir: tempfile::TempDir,
    ca: rcgen::Certificate,
    issuer: Issuer<'static, KeyPair>,
}

impl Certificates {
    fn new() -> Self {
        let key = KeyPair::generate().unwrap();
        let mut params = CertificateParams::new(Vec::new()).unwrap();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let ca = params.self_signed(&key).unwrap();
        let issuer = Issuer::new(params, key);
        let certificates = Certificates { dir: tempfile::tempdir().unwrap(), ca, issuer };
        certificates.write("ca.pem", certificates.ca.pem());
        certificates.issue("server");
        certificates.issue("client");
        certificates
    }

    fn write(&self, name: &str, text: impl AsRef<[u8]>) {
        std::fs::write(self.path(name), text).unwrap();
    }

    fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    fn issue(&self, name: &str) {
        let key = KeyPair::generate().unwrap();
        let params = CertificateParams::new(vec!["localhost".to_owned()]).unwrap();
        let certificate = params.signed_by(&key, &self.issuer).unwrap();
        self.write(&format!("{name}.pem"), certificate.pem());
        self.write(&format!("{name}.key"), key.serialize_pem());
    }

    fn files(&self, asks_for_certificate: bool) -> AccessFiles {
        let client_ca = asks_for_certificate.then(|| self.path("ca.pem"));
        let tls =
            TlsFiles { cert: self.path("server.pem"), key: self.path("server.key"), client_ca };
        AccessFiles { users: None, tls: Some(tls) }
    }

    async fn connect(&self, running: &Running, with_certificate: bool) -> TlsStream<TcpStream> {
        let mut roots = rustls::RootCertStore::empty();
        roots.add(self.ca.der().clone()).unwrap();
        let provider = Arc::new(base::auth::tls_provider());
        let config = rustls::ClientConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_root_certificates(roots);
        let config = match with_certificate {
            false => config.with_no_client_auth(),
            true => {
                use rustls::pki_types::pem::PemObject as _;
                use rustls::pki_types::{CertificateDer, PrivateKeyDer};
                let chain = vec![CertificateDer::from_pem_file(self.path("client.pem")).unwrap()];
                let key = PrivateKeyDer::from_pem_file(self.path("client.key")).unwrap();
                config.with_client_auth_cert(chain, key).unwrap()
            }
        };
        let name = ServerName::try_from("localhost").unwrap();
        let socket = running.connect().await;
        TlsConnector::from(Arc::new(config)).connect(name, socket).await.unwrap()
    }
}

fn key(byte: u8) -> ClusterKey {
    ClusterKey::from_bytes([byte; 32])
}

async fn start(files: AccessFiles) -> (Running, Arc<Access>) {
    let access = Arc::new(Access::load(files, &key(1)).unwrap());
    let config = PortConfig { access: Arc::clone(&access), ..PortConfig::default() };
    (start_with(Memory::default(), config).await, access)
}

#[tokio::test]
async fn requests_and_replies_of_any_size_go_through_tls() {
    let certificates = Certificates::new();
    let (running, _) = start(certificates.files(false)).await;
    let mut client = certificates.connect(&running, false).await;
    for bytes in [1, 100, 16 * 1024, 70_000, 1_000_000] {
        let value = "v".repeat(bytes);
        let set = format!("set k 0 0 {bytes}\r\n{value}\r\nget k\r\n");
        let reply = format!("STORED\r\nVALUE k 0 {bytes}\r\n{value}\r\nEND\r\n");
        exchange(&mut client, &set, &reply).await;
    }
    let many = 2000;
    exchange(&mut client, &"get none\r\n".repeat(many), &"END\r\n".repeat(many)).await;
    // The port must send `close_notify`, or clients would suspect that the data was truncated.
    client.write_all(b"quit\r\n").await.unwrap();
    assert_eq!(client.read(&mut [0; 10]).await.unwrap(), 0);
}

#[tokio::test]
async fn plaintext_client_of_tls_port_gets_an_error() {
    let certificates = Certificates::new();
    let (running, _) = start(certificates.files(false)).await;
    let mut client = running.connect().await;
    exchange(&mut client, "get a\r\n", "CLIENT_ERROR this port speaks TLS only\r\n").await;
    expect_end(&mut client).await;
}

#[tokio::test]
async fn resp_is_detected_inside_tls() {
    let certificates = Certificates::new();
    let (running, _) = start(certificates.files(false)).await;
    for ping in ["*1\r\n$4\r\nPING\r\n", "PING\r\n"] {
        let mut client = certificates.connect(&running, false).await;
        exchange(&mut client, ping, "+PONG\r\n").await;
        exchange(&mut client, "QUIT\r\n", "+OK\r\n").await;
        assert_eq!(client.read(&mut [0; 10]).await.unwrap(), 0, "an orderly end");
    }
    let mut plain = running.connect().await;
    exchange(&mut plain, "*1\r\n$4\r\nPING\r\n", "-ERR this port speaks TLS only\r\n").await;
    expect_end(&mut plain).await;
}

#[tokio::test]
async fn stalled_handshake_does_not_delay_other_clients() {
    let certificates = Certificates::new();
    let (running, _) = start(certificates.files(false)).await;
    let mut silent = Vec::new();
    for _ in 0..20 {
        let mut client = running.connect().await;
        client.write_all(&[22, 3, 1]).await.unwrap();
        silent.push(client);
    }
    let mut client = certificates.connect(&running, false).await;
    exchange(&mut client, "get a\r\n", "END\r\n").await;
}

#[tokio::test]
async fn client_ca_rejects_clients_without_a_certificate() {
    let certificates = Certificates::new();
    assert!(certificates.files(false).are_open() && !certificates.files(true).are_open());
    let (running, _) = start(certificates.files(true)).await;
    let mut client = certificates.connect(&running, true).await;
    exchange(&mut client, "get a\r\n", "END\r\n").await;
    // In TLS 1.3, the client completes the handshake before it learns that it was rejected.
    let mut stranger = certificates.connect(&running, false).await;
    let sent = stranger.write_all(b"get a\r\n").await;
    let answer = stranger.read(&mut [0; 10]).await;
    assert!(sent.is_err() || answer.is_err(), "{answer:?}");
}

#[tokio::test]
async fn reload_applies_changed_files_and_ignores_broken_ones() {
    let certificates = Certificates::new();
    let (running, access) = start(certificates.files(false)).await;
    assert!(!access.reload().unwrap());
    let mut before = certificates.connect(&running, false).await;
    certificates.write("server.pem", "nothing");
    let error = access.reload().unwrap_err().to_string();
    assert!(error.contains("server.pem: no certificate"), "{error}");
    exchange(&mut certificates.connect(&running, false).await, "get a\r\n", "END\r\n").await;
    certificates.issue("server");
    assert!(access.reload().unwrap());
    exchange(&mut before, "get a\r\n", "END\r\n").await;
    exchange(&mut certificates.connect(&running, false).await, "get a\r\n", "END\r\n").await;
    certificates.write("server.key", KeyPair::generate().unwrap().serialize_pem());
    let error = access.reload().unwrap_err().to_string();
    assert!(error.contains("does not go with"), "{error}");
}

/// Connects as a management command that has the cluster key `key`.
async fn connect_by_key(running: &Running, key: &ClusterKey) -> io::Result<TlsStream<TcpStream>> {
    let mut socket = running.connect().await;
    socket.write_all(&[CLUSTER_KEY_MAGIC]).await?;
    let name = ServerName::try_from("store").unwrap();
    TlsConnector::from(key.dialling_tls()).connect(name, socket).await
}

#[tokio::test]
async fn the_cluster_key_opens_every_port() {
    let certificates = Certificates::new();
    certificates.write("users", USERS);
    for tls in [None, certificates.files(true).tls] {
        let users = Some(certificates.path("users"));
        let (running, access) = start(AccessFiles { users, tls }).await;
        for (now, other) in [(key(1), key(2)), (key(2), key(1))] {
            access.set_key(&now);
            let mut command = connect_by_key(&running, &now).await.unwrap();
            exchange(&mut command, "get other\r\n", "END\r\n").await;
            // A command with a different key does not trust this port.
            assert!(connect_by_key(&running, &other).await.is_err());
        }
    }
}

#[tokio::test]
async fn text_clients_log_in_as_with_memcached() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("users");
    std::fs::write(&path, USERS).unwrap();
    let files = AccessFiles { users: Some(path), tls: None };
    assert!(!files.are_open());
    let (running, _) = start(files).await;
    let mut client = running.connect().await;
    exchange(&mut client, "get a\r\n", "CLIENT_ERROR unauthenticated\r\n").await;
    exchange(&mut client, "version\r\n", "CLIENT_ERROR unauthenticated\r\n").await;
    let wrong = "set x 0 0 11\r\nalice wrong\r\n";
    let started = tokio::time::Instant::now();
    exchange(&mut client, &wrong.repeat(2), &"CLIENT_ERROR authentication failure\r\n".repeat(2))
        .await;
    assert!(started.elapsed() >= Duration::from_secs(1), "each of them takes its time");
    let large = format!("set x 0 0 5000\r\n{}\r\n", "x".repeat(5000));
    exchange(&mut client, &large, "CLIENT_ERROR auth token too long\r\n").await;
    // Bytes that follow the login in the same packet are treated as a request.
    exchange(&mut client, "set x 0 0 8\r\nshop pw1\r\nget shop/1\r\n", "STORED\r\nEND\r\n").await;
    let value = "x".repeat(5000);
    exchange(&mut client, &format!("set shop/1 0 0 5000\r\n{value}\r\n"), "STORED\r\n").await;
    exchange(&mut client, "get other\r\n", "CLIENT_ERROR not permitted\r\n").await;
    let others = "set other 0 0 1 noreply\r\n1\r\nget x\r\n";
    exchange(&mut client, others, "CLIENT_ERROR not permitted\r\n").await;
    assert_eq!((running.counters.logins(), running.counters.failed_logins()), (3, 2));
    assert!(running.counters.needs_login());
    let stranger = TcpStream::connect((Ipv4Addr::LOCALHOST, running.address.port())).await;
    exchange(&mut stranger.unwrap(), "get shop/1\r\n", "CLIENT_ERROR unauthenticated\r\n").await;
}

#[tokio::test]
async fn http_request_or_overlong_line_closes_connection_before_login() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("users");
    std::fs::write(&path, USERS).unwrap();
    let (running, _) = start(AccessFiles { users: Some(path), tls: None }).await;
    let mut browser = running.connect().await;
    browser.write_all(b"POST / HTTP/1.1\r\n\r\n").await.unwrap();
    expect_end(&mut browser).await;
    let mut client = running.connect().await;
    let line = format!("{}\r\n", "x".repeat(20_000));
    exchange(&mut client, &line, "CLIENT_ERROR line too long\r\n").await;
    expect_end(&mut client).await;
}

/// Builds a request frame of memcached's binary protocol.
fn frame(opcode: u8, key: &str, value: &str) -> String {
    let body = key.len() + value.len();
    let head = [0x80, opcode, 0, key.len() as u8, 0, 0, 0, 0, 0, 0, 0, body as u8];
    let mut frame = head.to_vec();
    frame.extend([0; 12]);
    frame.extend_from_slice(key.as_bytes());
    frame.extend_from_slice(value.as_bytes());
    frame.iter().map(|byte| char::from(*byte)).collect()
}

/// Sends `frame` and returns the status and body of the reply.
async fn ask(client: &mut TcpStream, frame: &str) -> (u8, String) {
    let bytes: Vec<u8> = frame.chars().map(|char| char as u8).collect();
    client.write_all(&bytes).await.unwrap();
    let mut head = [0; 24];
    client.read_exact(&mut head).await.unwrap();
    let mut body = vec![0; head[11].into()];
    client.read_exact(&mut body).await.unwrap();
    (head[7], String::from_utf8(body).unwrap())
}

#[tokio::test]
async fn binary_clients_log_in_by_sasl() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("users");
    std::fs::write(&path, USERS).unwrap();
    let (running, _) = start(AccessFiles { users: Some(path), tls: None }).await;
    let mut client = running.connect().await;
    let refused = (0x20, "Auth failure.".to_owned());
    assert_eq!(ask(&mut client, &frame(0x0b, "", "")).await, refused);
    assert_eq!(ask(&mut client, &frame(0x20, "", "")).await, (0, "PLAIN".to_owned()));
    assert_eq!(ask(&mut client, &frame(0x21, "PLAIN", "\0alice\0wrong")).await, refused);
    assert_eq!(ask(&mut client, &frame(0x21, "PLAIN", "alice")).await, refused);
    assert_eq!(ask(&mut client, &frame(0x21, "SCRAM", "\0alice\0secret")).await, refused);
    let entered = (0, "Authenticated".to_owned());
    assert_eq!(ask(&mut client, &frame(0x21, "PLAIN", "\0reports\0pw2")).await, entered);
    assert_eq!(ask(&mut client, &frame(0x00, "shop/1", "")).await.0, 1, "permitted, and not found");
    assert_eq!(ask(&mut client, &frame(0x04, "shop/1", "")).await, refused);

    let (open, _) = start(AccessFiles::default()).await;
    let unknown = (0x81, "Unknown command".to_owned());
    assert_eq!(ask(&mut open.connect().await, &frame(0x20, "", "")).await, unknown);
}
