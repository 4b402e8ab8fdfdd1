//! Measures how long commands take with healthy nodes and with a hung load balancer.

use nix::sys::signal::Signal;
use support::background::Background;
use support::process::signal;

/// Prints how long each command takes.
pub(crate) fn measure() {
    let home = Background::new();
    let row = |when: &str, line: &str, code| {
        println!(
            "| {when} | `store {line}` | {} |",
            home.store(line).expect(code).took.as_millis()
        );
    };
    println!("| when | command | ms |");
    row("no folder", "status --dir nowhere", 2);
    row("no folder", &format!("up --ip {}", home.lb.ip()), 0);
    for line in ["status", "addsrv", "restart --all"] {
        row("healthy", line, 0);
    }
    let lb = base::os::folder_lock::holder(&home.home().join("lb-1")).expect("it runs");
    signal(lb, Signal::SIGSTOP);
    for (line, code) in
        [("status", 3), ("stop srv-3", 0), ("addsrv --name srv-3", 0), ("addsrv", 3), ("down", 3)]
    {
        row("lb-1 hangs", line, code);
    }
}
