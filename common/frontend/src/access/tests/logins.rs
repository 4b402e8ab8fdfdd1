//! Tests of logins in memcached's text protocol. The expected replies are those of memcached
//! 1.6.45.

use super::*;

const FAILURE: &str = "CLIENT_ERROR authentication failure\r\n";

async fn start_with_users(users: &str) -> (Running, tempfile::TempDir) {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("users");
    std::fs::write(&path, users).unwrap();
    (start(AccessFiles { users: Some(path), tls: None }).await.0, dir)
}

fn login(words: &str) -> String {
    format!("set _ _ _ {}\r\n{words}\r\n", words.len())
}

fn warnings(text: &str) -> Vec<String> {
    let (_, warnings) = UsersFile::parse(Path::new("users"), text.as_bytes()).unwrap();
    warnings.iter().map(ToString::to_string).collect()
}

#[tokio::test]
async fn login_command_ignores_all_fields_but_the_length() {
    let (running, _dir) = start_with_users("a:a\n").await;
    for line in [
        "set _ _ _ 3",
        "set auth x 0 3",
        "set k -1 never 3",
        "set k 0 0 3 noreply",
        "set k 0 0 3 @no-token",
        "set  k 0 0  3 and more",
        &format!("set {} 0 0 3", "k".repeat(300)),
    ] {
        let requests = format!("{line}\r\na a\r\nget k\r\nset _ _ _ 3\r\na a\r\n");
        let replies = "STORED\r\nEND\r\nCLIENT_ERROR bad command line format\r\n";
        exchange(&mut running.connect().await, &requests, replies).await;
    }
}

#[tokio::test]
async fn a_password_is_all_that_follows_the_first_blank() {
    let (running, _dir) =
        start_with_users("bob:correct horse\ncarol:pw\ndan: two  blanks \n").await;
    for words in ["bob correct horse", "carol pw", "dan  two  blanks "] {
        exchange(&mut running.connect().await, &login(words), "STORED\r\n").await;
    }
    let mut refused = tokio::task::JoinSet::new();
    for words in
        ["bob correct", "carol pw extra", "carol pw ", "carol  pw", " carol pw", "dan two blanks"]
    {
        let mut client = running.connect().await;
        refused.spawn(async move {
            exchange(&mut client, &login(words), FAILURE).await;
            exchange(&mut client, "get k\r\n", "CLIENT_ERROR unauthenticated\r\n").await;
        });
    }
    refused.join_all().await;
}

#[tokio::test]
async fn malformed_login_gets_an_error_and_next_login_works() {
    let (running, _dir) = start_with_users("a:a\n").await;
    for (request, error) in [
        (&login("aa")[..], "bad authentication token format"),
        (&login(""), "bad authentication token format"),
        ("set _ _ _ 3\r\na a..", "bad command line termination"),
        ("set _ _ _ 2147483646\r\n", "auth token too long"),
        (&login(&"a ".repeat(10_000)), "auth token too long"),
        ("set _ _ _ x\r\n", "unauthenticated"),
        ("set _ _ 3\r\n", "unauthenticated"),
        ("add k 0 0 3\r\na a\r\n", "unauthenticated"),
    ] {
        let replies = format!("CLIENT_ERROR {error}\r\nSTORED\r\n");
        exchange(&mut running.connect().await, &(request.to_owned() + &login("a a")), &replies)
            .await;
    }
}

#[test]
fn ambiguous_users_line_is_read_as_prefix_with_a_warning() {
    for line in ["app:hunter:two", "app:hunter:two/", "app:hunter:", "app:hunter:r"] {
        let text = format!("# users\n{line}\n");
        let [warning] = &warnings(&text)[..] else { panic!("{line}") };
        assert!(warning.starts_with("users: line 2: the password ends at the second colon"));
        assert!(warning.contains("name:password:prefix:rw") && warning.contains("pass\\:word"));
        assert!(!warning.contains("hunter") && !warning.contains("two"), "{warning}");
        let (users, _) = UsersFile::parse(Path::new("users"), text.as_bytes()).unwrap();
        assert!(users.log_in(b"app", b"hunter").is_some());
        // Logging in with the password and prefix joined, as memcached would read them, must fail.
        assert!(users.log_in(b"app", &line.as_bytes()[4..]).is_none());
    }
    assert_eq!(warnings("a:pa:ss:rw\nb:pa\\:ss\nc:pw::r\nd:correct horse\n"), [""; 0]);
}

#[test]
fn unusable_users_lines_produce_warnings() {
    for (line, why) in [
        ("alice: ", "the password has only spaces"),
        ("al ice:secret", "the name has a space"),
        (&format!("alice:{}", "s".repeat(1019)), "the name and the password are too long"),
    ] {
        let [warning] = &warnings(line)[..] else { panic!("{line}") };
        assert!(warning.starts_with(&format!("users: line 1: {why}")), "{warning}");
    }
}

#[test]
fn a_user_logs_in_with_stray_blanks_or_without_them() {
    let parse = |text: &str| UsersFile::parse(Path::new("users"), text.as_bytes()).unwrap().0;
    for line in
        ["alice:secret ", "alice:secret\t", "alice: secret", "  alice:secret", "alice :secret"]
    {
        let (name, password) = line.split_once(':').unwrap();
        assert!(parse(line).log_in(b"alice", b"secret").is_some(), "{line:?}");
        assert!(parse(line).log_in(name.as_bytes(), password.as_bytes()).is_some(), "{line:?}");
        assert!(parse(line).log_in(b"alice", b"secret  ").is_none(), "{line:?}");
        let [warning] = &warnings(line)[..] else { panic!("{line}") };
        assert!(warning.contains("line 1: the name or the password begins or ends with a space"));
    }
    assert!(parse("alice: ").log_in(b"alice", b"").is_none());
    assert!(!parse("a:pw \na:pw::r").log_in(b"a", b"pw").unwrap().may_write());
    assert!(!parse("a:pw: ").log_in(b"a", b"pw").unwrap().scope.has_all_permissions());
}

#[test]
fn empty_lines_and_comments_may_have_blanks() {
    let text = "a:1\r \t\r  # old:2\rb:3::r \r";
    let (users, warnings) = UsersFile::parse(Path::new("users"), text.as_bytes()).unwrap();
    assert!(warnings.is_empty());
    assert!(users.log_in(b"a", b"1").is_some_and(|rights| rights.scope.has_all_permissions()));
    assert!(users.log_in(b"b", b"3").is_some_and(|rights| !rights.may_write()));
    assert!(users.log_in(b"  # old", b"2").is_none());
}
