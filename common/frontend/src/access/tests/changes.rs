//! Tests of open connections while the users change, and of password hashing.

use std::num::NonZeroU32;

use base::auth::unauthenticated::UnauthenticatedTasks;
use cluster::ids::ClusterId;
use model::settings::{
    AUTH_FILE, Change, Options, PasswordHash, Source, StoredUser, TRACKED, UNHASHED_USERS,
};
use protocol::{Login, Notice};

use super::*;

const LOGIN: &str = "set _ 0 0 6\r\napp pw\r\n";
const SET: &str = "set a 0 0 1\r\n1\r\n";

/// Returns a user with the cheap hash that earlier releases stored.
fn user(name: &str, password: &str, writes: bool) -> String {
    let iterations = NonZeroU32::new(4096).unwrap();
    let password = PasswordHash::with_iterations(password.as_bytes(), &[writes.into()], iterations);
    StoredUser { name: name.into(), prefix: Vec::new(), writes, password }.to_string()
}

fn set_users(access: &Access, users: &[String]) -> Arc<ClusterSettings> {
    let mut settings = ClusterSettings::clone(&access.settings.lock().unwrap());
    let change = Change::of(Source::Options, AUTH_FILE, Some(users.join("\n")));
    settings.apply(settings.version() + 1, change);
    let settings = Arc::new(settings);
    access.set_settings(&settings, true);
    settings
}

#[tokio::test]
async fn connection_stays_open_while_its_login_remains_valid() {
    let (running, access) = start(AccessFiles::default()).await;
    set_users(&access, &[user("other", "pw", true)]);
    let mut client = running.connect().await;
    exchange(&mut client, "get a\r\n", "CLIENT_ERROR unauthenticated\r\n").await;
    set_users(&access, &[user("app", "pw", true)]);
    exchange(&mut client, LOGIN, "STORED\r\n").await;
    set_users(&access, &[]);
    exchange(&mut client, SET, "STORED\r\n").await;
    set_users(&access, &[user("app", "pw", false)]);
    exchange(&mut client, SET, "CLIENT_ERROR not permitted\r\n").await;
    // A client with the old password must not gain the new permissions of the same name.
    set_users(&access, &[user("app", "new", true)]);
    expect_end(&mut client).await;
}

#[tokio::test]
async fn permissions_stay_known_before_a_review_unless_the_new_rules_affect_them() {
    let (_running, access) = start(AccessFiles::default()).await;
    let mut gate = Gate::new(&access.shared_rules, PendingAuth::default());
    let mut settings = ClusterSettings::default();
    settings.apply(1, Change::of(Source::Membership, TRACKED, Some(true.to_string())));
    access.set_settings(&Arc::new(settings), true);
    assert!(gate.is_outdated() && gate.current_scope().is_some());
    set_users(&access, &[user("app", "pw", true)]);
    assert!(gate.current_scope().is_none());

    gate.review(true);
    let login = Login::Password { name: "app".into(), password: "pw".into() };
    assert!(gate.password_check(Some(&login)).unwrap().run());
    gate.log_in(&login, false);
    set_users(&access, &[user("app", "pw", true), user("other", "pw", true)]);
    assert!(gate.is_outdated() && gate.current_scope().is_some());
    set_users(&access, &[user("app", "pw", false)]);
    assert!(gate.current_scope().is_none());
}

#[tokio::test]
async fn waiting_login_is_checked_against_the_first_users() {
    for (password, replies) in [("pw", "+OK\r\n+PONG\r\n"), ("px", "-WRONGPASS")] {
        let (running, access) = start(AccessFiles::default()).await;
        access.set_settings(&Arc::default(), false);
        let mut client = running.connect().await;
        exchange(&mut client, &format!("AUTH app {password}\r\nPING\r\n"), "").await;
        running.until(|counters| counters.bytes_read() > 0).await;
        set_users(&access, &[user("app", "pw", true)]);
        exchange(&mut client, "", replies).await;
    }
}

#[tokio::test]
async fn the_rest_of_a_removed_users_pipeline_does_not_run() {
    let (running, access) = start(AccessFiles::default()).await;
    set_users(&access, &[user("app", "pw", true)]);
    let mut client = running.connect().await;
    let large = format!("{LOGIN}set k 0 0 100000\r\n{}\r\n", "v".repeat(100_000));
    exchange(&mut client, &large, "STORED\r\nSTORED\r\n").await;
    exchange(&mut client, &("get k\r\n".repeat(300) + SET), "VALUE").await;
    set_users(&access, &[user("other", "pw", true)]);
    // The connection may end with a reset.
    let _ = client.read_to_end(&mut Vec::new()).await;
    set_users(&access, &[]);
    exchange(&mut running.connect().await, "get a\r\n", "END\r\n").await;
}

#[test]
fn each_password_is_hashed_once_also_if_other_users_change() {
    let access = Access::default();
    let check =
        |password| access.shared_rules.rules().users.unwrap().password_check(b"app", password);
    set_users(&access, &[user("app", "pw", true)]);
    assert!(!check(b"stale").unwrap().run() && check(b"stale").is_none());
    assert!(check(b"pw").unwrap().run());
    set_users(&access, &[user("app", "pw", true), user("other", "pw", true)]);
    assert!(check(b"pw").is_none() && check(b"guess").is_none());
    set_users(&access, &[user("app", "new", true)]);
    assert!(!check(b"pw").unwrap().run());
}

#[test]
fn copier_keeps_cheap_hashes_and_hashes_new_passwords_at_full_cost() {
    let old = [user("a", "1", true), user("b", "2", true)];
    let settings = set_users(&Access::default(), &old);
    let mut copier = UsersFileHasher::default();
    let mut copy = |text: &str, may_hash| {
        let users = UsersFile::parse(Path::new("users"), text.as_bytes()).unwrap().0;
        copier.hashed_copy(&users, (ClusterId(1), &settings), || may_hash)
    };
    assert_eq!(copy("a:1\nb:2", false), Some(old.join("\n")));
    assert_eq!(copy("a:1\nb:3", false), None);
    let new = copy("a:1\nb:3", true).unwrap();
    assert!(new.starts_with(&old[0]) && new.contains(":pbkdf2-sha256:600000:"), "{new}");
    assert_eq!(copy("a:1\nb:3", false), Some(new));
}

#[test]
fn users_that_are_not_hashed_yet_close_an_open_cluster_and_replace_no_copy() {
    let options = Options::from([(AUTH_FILE.to_owned(), UNHASHED_USERS.to_owned())]);
    let access = Access::default();
    assert_eq!(set_users(&access, &[]).adoptable(&options), options);
    assert!(set_users(&access, &[user("a", "1", true)]).adoptable(&options).is_empty());
    set_users(&access, &[UNHASHED_USERS.to_owned()]);
    assert!(access.closed_reason().is_some());
}

#[tokio::test(start_paused = true)]
async fn only_the_first_password_may_wait_for_its_hash_beyond_the_time_limit() {
    const LIMIT: Duration = Duration::from_secs(10);
    let login = |text: &'static str| Login::Password { name: "app".into(), password: text.into() };
    for (first, notice) in [("pw", Notice::LoggedIn), ("guess", Notice::LoginFailed)] {
        let access = Access::default();
        set_users(&access, &[user("app", "pw", true)]);
        let mut tasks = UnauthenticatedTasks::default();
        let mut gate = Gate::default();
        tasks.add(|pending_auth| {
            gate = Gate::new(&access.shared_rules, pending_auth);
            tokio::spawn(std::future::pending::<()>()).abort_handle()
        });
        let mut ends_within = async |time| {
            tokio::time::timeout(time, tasks.abort_next_timed_out(LIMIT)).await.is_ok()
        };
        let check = gate.password_check(Some(&login(first))).unwrap();
        assert!(!ends_within(LIMIT * 7 / 2).await);
        check.run();
        assert_eq!(gate.log_in(&login(first), false), notice);
        let _queued = gate.password_check(Some(&login("another guess")));
        assert_eq!(ends_within(LIMIT).await, notice == Notice::LoginFailed);
    }
}

#[tokio::test]
async fn turning_logins_on_keeps_a_client_whose_right_password_is_not_read_yet() {
    let (running, access) = start(AccessFiles::default()).await;
    let mut clients = Vec::new();
    for _ in 0..4 {
        let mut client = running.connect().await;
        exchange(&mut client, "PING\r\n", "+PONG\r\n").await;
        clients.push(client);
    }
    let [right, wrong, queued, none] = &mut clients[..] else { unreachable!() };
    exchange(queued, "MULTI\r\n", "+OK\r\n").await;
    // Nothing yields between these writes and `set_users`, so the port reads them under the new
    // rules.
    for (client, line) in
        [(&*right, "AUTH app pw"), (wrong, "AUTH app px"), (queued, "GET a"), (none, "GET a")]
    {
        client.try_write(format!("{line}\r\nPING\r\n").as_bytes()).unwrap();
    }
    set_users(&access, &[user("app", "pw", false)]);
    exchange(right, "SET a 1\r\n", "+OK\r\n+PONG\r\n-NOPERM").await;
    for (client, last) in [(wrong, "-WRONGPASS"), (queued, ""), (none, "")] {
        let mut said = String::new();
        // The connection may end with a reset.
        let _ = client.read_to_string(&mut said).await;
        assert_eq!(said.split(' ').next(), Some(last), "{said}");
        assert!(!said.contains("PONG"));
    }
}

#[tokio::test]
async fn turning_logins_on_keeps_a_client_that_has_sent_the_right_password() {
    let (running, access) = start(AccessFiles::default()).await;
    let refused = "-WRONGPASS invalid username-password pair or user is disabled.\r\n";
    let mut right = running.connect().await;
    exchange(&mut right, "AUTH app pw\r\n", refused).await;
    let mut wrong = running.connect().await;
    exchange(&mut wrong, "AUTH app px\r\n", refused).await;
    set_users(&access, &[user("app", "pw", false)]);
    expect_end(&mut wrong).await;
    exchange(&mut right, "PING\r\nSET a 1\r\n", "+PONG\r\n-NOPERM").await;
}
