//! Certificates and keys as OpenSSL makes them. Each is accepted, or its flaw is named with a command
//! that mends it. These commands are run here.

use std::fs;
use std::path::Path;
use std::process::Command;

use client::AccessArgs;
use frontend::{AccessFiles, TlsFiles};
use support::background::Background;
use support::cluster::TestCluster;
use support::ports::free_port;
use support::process::{client_program, command, finish, store_program};
use support::wait_for_log;
use transport::ClusterKey;

const P256: &str = "-newkey ec -pkeyopt ec_paramgen_curve:P-256";
const LEAF: &str = "-addext basicConstraints=CA:FALSE";
const NAMED: &str = "-addext basicConstraints=CA:FALSE -addext subjectAltName=DNS:localhost";

/// A folder with an authority, `ca.pem`, and a good certificate of it for localhost, `good.pem`.
struct Authority<'a>(&'a Path);

impl<'a> Authority<'a> {
    fn new(dir: &'a Path) -> Option<Self> {
        if !support::has(&["openssl"], "certificates of OpenSSL") {
            return None;
        }
        let authority = Authority(dir);
        authority.sh(&format!(
            "openssl req -x509 {P256} -nodes -subj /CN=ca -keyout ca.key -out ca.pem"
        ));
        authority.issue("good", &format!("{P256} {NAMED}"));
        Some(authority)
    }

    fn sh(&self, line: &str) {
        finish(Command::new("sh").current_dir(self.0).args(["-ec", line])).expect(0);
    }

    /// Makes `NAME.pem` and `NAME.key`.
    fn issue(&self, name: &str, options: &str) {
        self.sh(&format!(
            "openssl req -x509 -nodes -subj /CN=localhost -CA ca.pem -CAkey ca.key {options} \
             -keyout {name}.key -out {name}.pem"
        ));
    }

    /// Makes `NAME.pem` for `good.key`, with no extension but those that `options` ask for.
    fn sign(&self, name: &str, options: &str) {
        self.sh(&format!(
            "openssl req -new -key good.key -subj /CN=localhost {NAMED} -out request.csr
             openssl x509 -req -in request.csr -CA ca.pem -CAkey ca.key {options} -out {name}.pem"
        ));
    }

    /// Makes `v1.pem` for `good.key`. Since OpenSSL 3.2, that takes an option.
    fn sign_version_1(&self) {
        self.sign("v1", "");
        self.sh("openssl x509 -in v1.pem -text | grep -q 'Version: 1' ||
                 openssl req -x509v1 -config /dev/null -key good.key -subj /CN=localhost \
                     -CA ca.pem -CAkey ca.key -out v1.pem");
    }

    /// Runs the command that a message advises.
    fn follow(&self, message: &str) {
        let command = message.split('`').find(|part| part.starts_with("openssl "));
        let command = command.unwrap_or_else(|| panic!("no command in: {message}"));
        self.sh(&format!("rm -f new.pem new.key; {}", command.replace("NAME", "localhost")));
    }

    /// What a port says about these files: its error, or its warnings.
    fn port(&self, cert: &str, key: &str) -> Result<String, String> {
        let tls = TlsFiles { cert: self.0.join(cert), key: self.0.join(key), client_ca: None };
        let warnings = AccessFiles { users: None, tls: Some(tls) }.warnings();
        warnings.map(|all| all.concat()).map_err(|error| error.to_string())
    }

    /// What a node says about them as the certificate for its links.
    fn node(&self, cert: &str, key: &str) -> Result<(), String> {
        let path = self.0.join("named.key");
        fs::write(&path, format!("\u{feff}# host\r\nca ca.pem\r\ncert {cert}\r\nkey {key}"))
            .unwrap();
        ClusterKey::read(&path).map(drop).map_err(|error| error.to_string())
    }

    /// What `client` says about both in one file.
    fn client(&self, cert: &str, key: &str) -> Result<(), String> {
        self.sh(&format!("cat '{cert}' '{key}' > both.pem"));
        let [tls_ca, tls_identity] = ["ca.pem", "both.pem"].map(|name| Some(self.0.join(name)));
        let args = AccessArgs { tls_ca, tls_identity, ..AccessArgs::default() };
        args.read().map(drop).map_err(|error| error.to_string())
    }

    fn accepts(&self, cert: &str, key: &str) {
        assert_eq!(self.port(cert, key).as_deref(), Ok(""), "{cert} {key}");
        assert_eq!(self.node(cert, key), Ok(()), "{cert} {key}");
    }
}

#[track_caller]
fn has(message: &str, text: &str) {
    assert!(message.contains(text), "no {text:?} in: {message}");
}

#[test]
fn files_are_read_in_the_forms_that_people_have() {
    let dir = tempfile::tempdir().unwrap();
    let Some(ca) = Authority::new(dir.path()) else { return };
    for make in [
        "openssl x509 -in good.pem -outform DER -out c; openssl pkey -in good.key -outform DER -out k",
        "openssl x509 -in good.pem -text -out c; openssl ec -in good.key -out k",
        "cat ca.pem good.pem > c; cp good.key k",
        "cat good.key good.pem > c; cp c k",
        "printf %s \"$(cat ca.pem)\" \"$(cat good.pem)\" > c; cp good.key k",
        "sed 's/.*/  & /' good.pem > c; sed 's/^/\t/' good.key > k",
        "printf '\\357\\273\\277' | cat - good.pem > c; iconv -t UTF-16 good.key > k",
    ] {
        ca.sh(make);
        ca.accepts("c", "k");
    }
    for kind in ["-newkey ed25519", "-newkey ec -pkeyopt ec_paramgen_curve:P-384"] {
        ca.issue("other", &format!("{kind} {NAMED}"));
        ca.accepts("other.pem", "other.key");
    }
}

#[test]
fn a_file_in_another_form_is_converted_by_the_advised_command() {
    let dir = tempfile::tempdir().unwrap();
    let Some(ca) = Authority::new(dir.path()) else { return };
    let encrypt = "-in good.key -passout pass:open";
    for (make, cause) in [
        (format!("pkey -aes256 {encrypt}"), "the private key is encrypted"),
        (format!("ec -aes256 {encrypt}"), "the private key is encrypted"),
        (format!("pkcs8 -topk8 -outform DER {encrypt}"), "the private key is encrypted"),
        ("ec -no_public -in good.key".to_owned(), "the key lacks its public half"),
    ] {
        ca.sh(&format!("openssl {make} -out 'my key'"));
        let message = ca.port("good.pem", "my key").unwrap_err();
        has(&message, &format!("my key: {cause}"));
        has(&ca.node("good.pem", "my key").unwrap_err(), cause);
        if !make.contains("DER") {
            has(&ca.client("good.pem", "my key").unwrap_err(), cause);
        }
        // A person types the passphrase.
        ca.follow(&message.replace(" -out ", " -passin pass:open -out "));
        ca.accepts("good.pem", "new.key");
    }
    for (make, cause, answer) in [
        ("pkcs12 -export -in good.pem -inkey good.key -passout pass:", "PKCS#12", "-passin pass:"),
        ("crl2pkcs7 -nocrl -certfile good.pem", "PKCS#7", ""),
        ("crl2pkcs7 -nocrl -certfile good.pem -outform DER", "PKCS#7", ""),
        ("x509 -in good.pem -addtrust serverAuth", "OpenSSL's own form", ""),
    ] {
        ca.sh(&format!("openssl {make} -out 'my cert'"));
        let message = ca.port("my cert", "good.key").unwrap_err();
        has(&message, cause);
        has(&ca.node("my cert", "good.key").unwrap_err(), cause);
        ca.follow(&message.replace(" -out ", &format!(" {answer} -out ")));
        ca.accepts("new.pem", "good.key");
    }
}

#[test]
fn a_wrong_file_is_named_for_what_it_is() {
    let dir = tempfile::tempdir().unwrap();
    let Some(ca) = Authority::new(dir.path()) else { return };
    ca.sign("signed", "");
    ca.sh("openssl pkey -in good.key -pubout -out public; : > empty; head -n 3 good.key > half
           sed 3d good.pem > damaged");
    let secret = fs::read_to_string(dir.path().join("good.key")).unwrap();
    for (cert, key, cause) in [
        ("good.key", "good.pem", "good.key: no certificate: it has only a private key; are two"),
        ("good.pem", "good.pem", "good.pem: no private key: it has only certificates"),
        ("request.csr", "good.key", "request.csr: no certificate: it has a request"),
        ("good.pem", "public", "public: no private key: it has only a public key"),
        ("empty", "good.key", "empty: no certificate: the file is empty"),
        ("good.pem", "half", "half: no private key: the text after a line -----BEGIN is damaged"),
        ("damaged", "good.key", "damaged: certificate 1 is damaged"),
        ("good.pem", "ca.key", "the certificate was made for another key"),
    ] {
        for message in [ca.port(cert, key).unwrap_err(), ca.node(cert, key).unwrap_err()] {
            has(&message, cause);
            assert!(!message.contains(secret.lines().nth(1).unwrap()), "{message}");
        }
    }
}

#[test]
fn keys_that_are_not_supported_are_named_and_replaced_by_the_advised_command() {
    let dir = tempfile::tempdir().unwrap();
    let Some(ca) = Authority::new(dir.path()) else { return };
    let (mut at_port, mut at_node) = (String::new(), String::new());
    for (kind, name) in [
        ("ec -pkeyopt ec_paramgen_curve:P-521", "P-521"),
        ("ec -pkeyopt ec_paramgen_curve:secp256k1", "secp256k1"),
        ("ed448", "Ed448"),
        ("rsa:1024", "RSA with fewer than 2048 bits"),
        ("rsa-pss -pkeyopt rsa_keygen_bits:1024", "RSA-PSS"),
    ] {
        ca.issue("odd", &format!("-newkey {kind} {NAMED}"));
        at_port = ca.port("odd.pem", "odd.key").unwrap_err();
        at_node = ca.node("odd.pem", "odd.key").unwrap_err();
        for message in [&at_port, &at_node, &ca.client("odd.pem", "odd.key").unwrap_err()] {
            has(message, &format!(": the key is {name}, and only RSA"));
        }
    }
    ca.follow(&at_port);
    ca.accepts("new.pem", "new.key");
    ca.follow(&at_node);
    assert_eq!(ca.node("new.pem", "new.key"), Ok(()));

    ca.sh("openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-521 -nodes -subj /CN=ca \
           -keyout ca.key -out ca.pem");
    ca.issue("good", &format!("{P256} {NAMED}"));
    has(&ca.node("good.pem", "good.key").unwrap_err(), "authority 1 is accepted: its key is P-521");
}

/// The flawed certificates: the names of their files, and what is said about each.
fn flawed(ca: &Authority<'_>) -> Vec<(&'static str, &'static str, &'static str)> {
    ca.sign("expired", "-copy_extensions copy -days -1");
    ca.issue("authority", &format!("{P256} -addext subjectAltName=DNS:localhost"));
    ca.issue("mail", &format!("{P256} {NAMED} -addext extendedKeyUsage=emailProtection"));
    ca.sign_version_1();
    vec![
        ("expired.pem", "good.key", "it has expired"),
        ("authority.pem", "authority.key", "it is one for an authority (CA:TRUE)"),
        ("mail.pem", "mail.key", "its extendedKeyUsage lacks"),
        ("v1.pem", "good.key", "it is X.509 version 1"),
    ]
}

#[test]
fn a_port_warns_of_a_flawed_certificate_and_a_node_refuses_it() {
    let dir = tempfile::tempdir().unwrap();
    let Some(ca) = Authority::new(dir.path()) else { return };
    for (cert, key, cause) in flawed(&ca) {
        for message in [ca.port(cert, key).unwrap(), ca.node(cert, key).unwrap_err()] {
            has(&message, cause);
            has(&message, "make another with `openssl req");
        }
    }
    ca.issue("nameless", &format!("{P256} {LEAF}"));
    has(&ca.port("nameless.pem", "nameless.key").unwrap(), "it has no subjectAltName");
    assert_eq!(ca.node("nameless.pem", "nameless.key"), Ok(()), "names do not count between nodes");
    ca.issue("sha1", &format!("{P256} {NAMED} -sha1"));
    has(&ca.node("sha1.pem", "sha1.key").unwrap_err(), "it is signed with SHA-1");
}

#[test]
fn a_refused_client_learns_why_and_the_log_says_it_once() {
    let home = Background::new();
    let Some(ca) = Authority::new(home.cwd()) else { return };
    let ip = home.lb.ip();
    ca.issue("port", &format!("{P256} {LEAF} -addext subjectAltName=IP:{ip}"));
    let tls = "--tls-cert port.pem --tls-key port.key --tls-client-ca ca.pem";
    home.store(&format!("up --servers 1 --ip {ip} {tls}")).expect(0);
    let with = "--tls-ca ca.pem --tls-identity both.pem";
    let (flawed, began) = (flawed(&ca), std::time::Instant::now());
    let mut message = String::new();
    for (cert, key, cause) in flawed.iter().rev() {
        ca.client(cert, key).unwrap();
        let refused = home.client(&format!("{with} set a 1")).expect(3);
        message = refused.complains("it refuses this client's certificate").complains(cause).err;
    }
    home.client("--tls-ca ca.pem get a").expect(3).complains("specify one with --tls-identity");
    let lb = home.home().join("lb-1");
    wait_for_log(&lb, &["WARN", "its certificate is refused", flawed.last().unwrap().2, "openssl"]);
    let log = fs::read_to_string(lb.join("server.log")).unwrap();
    let lines = log.matches("TLS handshake with a client failed").count();
    assert!(lines as u64 <= 1 + began.elapsed().as_secs() / 10, "{lines} lines");
    ca.follow(&message);
    ca.client("new.pem", "new.key").unwrap();
    home.client(&format!("{with} set a 1")).expect(0);
}

#[test]
fn a_certificate_may_have_the_typed_name_or_the_address() {
    let dir = tempfile::tempdir().unwrap();
    let Some(ca) = Authority::new(dir.path()) else { return };
    ca.issue("address", &format!("{P256} {LEAF} -addext subjectAltName=IP:127.0.0.1"));
    ca.issue("other", &format!("{P256} {LEAF} -addext subjectAltName=DNS:other.example"));
    let mut cluster = TestCluster::empty(1);
    let in_folder = |name: &str| dir.path().join(name).display().to_string();
    let tls = |name: &str| {
        let (cert, key) = (in_folder(&format!("{name}.pem")), in_folder(&format!("{name}.key")));
        format!("--tls-cert {cert} --tls-key {key}")
    };
    cluster.start_lb_with(&tls("good"));
    let ports = format!("--cport {} --sport {}", free_port(), free_port());
    cluster.start_server_with("srv-1", &format!("{ports} {}", tls("good")));
    let port = cluster.lb_client().port();
    let run = |program, line: &str| {
        let mut command = command(program, dir.path(), &[]);
        finish(command.env("STORE_TLS_CA", "ca.pem").args(line.split(' ')))
    };
    let client = |line: &str| run(client_program(), line);
    // The server is known only by its address, and has the name of the load balancer.
    client(&format!("--lb localhost:{port} --timeout 30s set a 1")).expect(0);
    client(&format!("--lb localhost:{port} bench --op get --requests 10 --keys 5 -c 1")).expect(0);
    client(&format!("--server localhost:{port} get a")).expect(0).says("a 1");
    run(store_program(), &format!("status --lb localhost:{port}")).expect(0).says("srv-1");
    let by_address = client(&format!("--lb 127.0.0.1:{port} get a")).expect(3);
    by_address.complains("it is for localhost, not for 127.0.0.1: --tls-name");
    client(&format!("--lb localhost:{port} --tls-name other.example get a")).expect(3);

    cluster.kill_lb();
    cluster.start_lb_with(&tls("address"));
    client(&format!("--lb localhost:{port} --timeout 30s get a")).expect(0).says("a 1");
    cluster.kill_lb();
    cluster.start_lb_with(&tls("other"));
    let other = client(&format!("--lb localhost:{port} --timeout 2s get a")).expect(3);
    other.complains("it is for other.example, not for localhost");
}
