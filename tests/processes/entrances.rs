//! Tests the other ways to reach a client port: a Unix socket, and a proxy that passes on client
//! addresses with the PROXY protocol.

use std::fs;
use std::io::{Read, Write};
use std::os::unix::fs::PermissionsExt;
use std::os::unix::net::UnixStream;

use base::os::folder_lock::holder;
use nix::sys::signal::Signal;
use support::background::Background;
use support::cluster::PATIENCE;
use support::memcached::Connection;
use support::process::{Finished, client_program, run, signal};
use support::{eventually, wait_for_log};

fn client(home: &Background, line: &str) -> Finished {
    run(client_program(), home.cwd(), &line.split(' ').collect::<Vec<_>>())
}

#[test]
fn clients_use_the_unix_sockets_of_load_balancers_and_servers() {
    let home = Background::new();
    let lb = home.cwd().join("lb.sock");
    let server = home.cwd().join("srv.sock");
    let mode = |path| fs::metadata(path).unwrap().permissions().mode() & 0o777;
    home.store(&format!("up --servers 1 -l {} -s lb.sock", home.lb.ip())).expect(0);
    client(&home, "-s lb.sock set color blue").expect(0);
    client(&home, "bench -s lb.sock -c 2 -n 20").expect(0);
    home.store("restart srv-1 --force -s srv.sock -a 0660").expect(0);
    client(&home, "get color --unix-socket srv.sock").expect(0).says("color blue");
    assert_eq!((mode(&lb), mode(&server)), (0o700, 0o660));

    let mut stream = UnixStream::connect(&lb).unwrap();
    stream.write_all(b"get color\r\nstats conns\r\nquit\r\n").unwrap();
    let mut answers = String::new();
    stream.read_to_string(&mut answers).unwrap();
    assert!(answers.starts_with("VALUE color 0 4\r\nblue\r\nEND\r\n"), "{answers}");
    assert!(answers.contains(&format!(",pid={}\r\n", std::process::id())), "{answers}");

    // Neither a socket in use nor another file is replaced.
    fs::write(home.cwd().join("notes"), "kept").unwrap();
    home.store("restart lb-1 -s notes").expect(2).complains("is not a socket");
    let second = home.store("addlb --name lb-2 --cport 0 --sport 0 --http off -s lb.sock");
    assert_ne!(second.complains("another process listens there").code, 0);
    assert_eq!(fs::read(home.cwd().join("notes")).unwrap(), b"kept");

    // That of a killed process is.
    signal(holder(&home.home().join("lb-1")).unwrap(), Signal::SIGKILL);
    home.store("start lb-1").expect(0);
    client(&home, "-s lb.sock get color").expect(0).says("color blue");
    home.store("down").expect(0);
    assert!(!lb.exists() && !server.exists());
    let nobody = client(&home, "-s lb.sock get color --timeout 200ms").expect(3);
    nobody.complains("lb.sock: No such file").complains("--unix-mask");
}

#[test]
fn proxy_protocol_identifies_clients_and_all_listeners_require_login() {
    let home = Background::new();
    fs::write(home.cwd().join("users"), "alice:secret\n").unwrap();
    let options = "-Y users -s lb.sock --proxy-protocol 127.0.0.0/8 --log-slow 1ns";
    home.store(&format!("up --servers 1 --ip {} {options}", home.lb.ip())).expect(0);
    client(&home, "-s lb.sock --login users set color blue").expect(0);
    assert_ne!(client(&home, "-s lb.sock get color").code, 0);

    let v1 = b"PROXY TCP4 192.0.2.9 192.0.2.1 4711 5002\r\n".to_vec();
    let v2 = b"\r\n\r\n\0\r\nQUIT\n\x21\x11\0\x0c\xc0\0\x02\x0a\xc0\0\x02\x01\x12\x68\x13\x8a";
    for (header, from) in [(&v1[..], "192.0.2.9:4711"), (&v2[..], "192.0.2.10:4712")] {
        let mut proxied = Connection::open(home.lb).unwrap();
        let login = [header, b"set login 0 0 12\r\nalice secret\r\n"].concat();
        assert_eq!(proxied.ask(login).unwrap(), "STORED");
        assert_eq!(proxied.get("color").unwrap().as_deref(), Some("blue"));
        let clients = proxied.ask_until("stats conns\r\n", "END").unwrap();
        assert!(clients.iter().any(|line| line.ends_with(&format!("tcp:{from}"))), "{clients:?}");
        // The log has ten such lines in a second, so some requests have none.
        eventually("the client in the log", PATIENCE, || {
            proxied.get("color").unwrap();
            support::look_in_log(&home.home().join("lb-1"), &[&format!("client={from}")])
        });
    }
    let mut anonymous = Connection::open(home.lb).unwrap();
    let answer = anonymous.ask([&v1[..], b"get color\r\n"].concat()).unwrap();
    assert!(answer.starts_with("CLIENT_ERROR"), "{answer}");

    // The Unix socket is not among the trusted places.
    let mut untrusted = UnixStream::connect(home.cwd().join("lb.sock")).unwrap();
    untrusted.write_all(&v1).unwrap();
    assert!(!matches!(untrusted.read(&mut [0]), Ok(1..)));
    wait_for_log(&home.home().join("lb-1"), &["add its address to --proxy-protocol"]);
}
