//! The ready-to-run commands that `store up` suggests when it finishes.

use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;

use base::input::{text_file, user_fields};
use client_tools::lbs;
use frontend::AccessFiles;
use host::data_dir::DataDir;
use host::operator::shards::serves_cluster_clients;
use host::operator::{access, query};
use host::output::{say, suggestions, table};

/// Prints the next commands to try with the load balancer at `lb`.
pub(super) fn print(data_dir: &DataDir, lb: SocketAddr) {
    let (files, has_users) = protection(data_dir, lb);
    let mut client = ClientExample::of(&files, has_users);
    if !lbs::is_asked_anyway(lb) {
        client.options.insert_str(0, &format!(" --lb {lb}"));
    }
    let redis = redis_cli(lb, &files, has_users || files.users.is_some());
    let ClientExample { options, key, can_write, placeholder_notes } = client;
    let runnable = |line: &str| suggestions::complete_command_line(line);
    let steps = [
        (runnable(&format!("client set{options} {key} world")), "store a value"),
        match can_write {
            true => (runnable(&format!("client get{options} {key}")), "read it"),
            false => (
                runnable(&format!("client ping{options} {key}")),
                "log in as a user who only reads",
            ),
        },
        (redis, "use it as Redis"),
        (runnable("store status"), "see what each server does"),
        (runnable("store down"), "stop everything; the data stays"),
    ];

    // Leave out the `set` step for a user who can only read.
    print_steps(&steps[usize::from(!can_write)..]);
    for file in placeholder_notes {
        say!("{file}");
    }
}

/// Prints the commands to try on a sharded deployment.
pub(super) fn print_for_shard(data_dir: &DataDir, lb: SocketAddr) {
    let status = query::patient_status(&[lb]);
    let (files, has_users) = protection(data_dir, lb);
    let redis = redis_cli(lb, &files, has_users || files.users.is_some());
    let runnable = suggestions::complete_command_line;
    print_steps(&[
        match status.is_ok_and(|status| serves_cluster_clients(&status)) {
            true => (format!("{redis} -c"), "use it as a Redis Cluster"),
            false => (redis, "use it as one Redis"),
        },
        (runnable("store status"), "see what each shard does"),
        (runnable("store down"), "stop everything; the data stays"),
    ]);
}

/// Returns the access files of the directory's nodes, and whether the cluster itself stores users.
fn protection(data_dir: &DataDir, lb: SocketAddr) -> (AccessFiles, bool) {
    let is_open = |files: &AccessFiles| *files == AccessFiles::default();
    let files = access::files(data_dir).into_iter().find(|files| !is_open(files));
    let settings = query::patient_status(&[lb]).map_or_default(|status| status.settings);
    let has_users = settings.iter().any(|it| it.name == "users" && it.source != "default");
    (files.unwrap_or_default(), has_users)
}

fn print_steps(steps: &[(String, &str)]) {
    let rows = steps.iter().map(|(line, what)| vec![format!("  {line}"), (*what).into()]);
    let table = table::render(&["Type next:", ""], &[false, false], &Vec::from_iter(rows));
    say!("{}", table.trim_end());
}

/// Returns the `redis-cli` command line that connects to the load balancer.
fn redis_cli(lb: SocketAddr, files: &AccessFiles, has_users: bool) -> String {
    let mut line = "redis-cli".to_owned();
    if lb.ip() != Ipv4Addr::LOCALHOST {
        line.push_str(&format!(" -h {}", lb.ip()));
    }
    line.push_str(&format!(" -p {}", lb.port()));
    if has_users {
        line.push_str(" --user NAME --askpass");
    }
    if let Some(tls) = &files.tls {
        line.push_str(" --tls --cacert CA.pem");
        if tls.client_ca.is_some() {
            line.push_str(" --cert CLIENT.pem --key CLIENT.pem");
        }
    }
    line
}

/// The arguments that `client` needs to access the port.
struct ClientExample {
    /// The login and TLS options, each preceded by a space.
    options: String,
    /// A key that the user may access, quoted for the shell.
    key: String,
    can_write: bool,
    /// Explanations of the placeholders in `options` that the user must replace with file names.
    placeholder_notes: Vec<&'static str>,
}

impl ClientExample {
    /// Derives the arguments from the port's access files. `has_users` is true if the cluster
    /// stores users itself, rather than reading them from a file. An option is omitted if its
    /// environment variable is set.
    fn of(files: &AccessFiles, has_users: bool) -> ClientExample {
        let is_set = |variable| std::env::var_os(variable).is_some();
        let mut client = ClientExample {
            options: String::new(),
            key: "hello".into(),
            can_write: true,
            placeholder_notes: vec![],
        };
        match &files.users {
            _ if is_set("STORE_LOGIN") => {}
            Some(users) => client.log_in(users),
            None if has_users => {
                client.options.push_str(" --login LOGIN");
                client.placeholder_notes.push("For LOGIN, name a file with a line name:password.");
            }
            None => {}
        }
        let Some(tls) = &files.tls else { return client };
        if !is_set("STORE_TLS_CA") {
            client.options.push_str(" --tls-ca CA.pem");
            client
                .placeholder_notes
                .push("For CA.pem, name the certificate authority that signed the certificate.");
        }
        if tls.client_ca.is_some() && !is_set("STORE_TLS_IDENTITY") {
            client.options.push_str(" --tls-identity CLIENT.pem");
            client
                .placeholder_notes
                .push("For CLIENT.pem, name a client's certificate with its key.");
        }
        client
    }

    /// Adds `--login`. That option uses the first user in the file, so adapt the example to that
    /// user's key prefix and write permission.
    fn log_in(&mut self, users: &Path) {
        let here = std::env::current_dir().unwrap_or_default();
        let shown = suggestions::quoted_path(users.trim_prefix(here));
        self.options.push_str(&format!(" --login {shown}"));
        let text = text_file::read_decoded(users).unwrap_or_default();
        let mut lines = text.lines().map(|line| line.trim_ascii().as_bytes());
        let first = lines.find(|line| !matches!(line.first(), None | Some(b'#')));
        if let [_, _, prefix, permissions @ ..] = &user_fields(first.unwrap_or_default())[..] {
            self.key = suggestions::quoted(&format!("{}hello", String::from_utf8_lossy(prefix)));
            self.can_write = permissions.iter().all(|permissions| permissions.trim_ascii() != b"r");
        }
    }
}
