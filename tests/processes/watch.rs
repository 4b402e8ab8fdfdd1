//! Tests `store status --watch`. On a terminal it must show the cluster and restore the terminal on
//! exit, even after SIGTERM. Otherwise it must print plain text.

use std::io::{BufRead, BufReader};
use std::process::{Child, Stdio};

use nix::pty::Winsize;
use nix::sys::signal::Signal;
use support::background::Background;
use support::cluster::PATIENCE;
use support::eventually;
use support::process::{command, signal, store_program};
use support::terminal::Terminal;

/// Begins and ends the view: what was on the terminal before comes back.
const ENTER: &str = "\x1b[?1049h";
const LEAVE: &str = "\x1b[?1049l";

/// The view, and who looks at it.
struct Viewer {
    view: Child,
    terminal: Terminal,
}

impl Viewer {
    fn sit_down(home: &Background, no_color: &str) -> Viewer {
        let size = Winsize { ws_row: 40, ws_col: 120, ws_xpixel: 0, ws_ypixel: 0 };
        let mut view = command(store_program(), home.cwd(), &["status", "--watch"]);
        view.env("TERM", "xterm").env("NO_COLOR", no_color);
        let (view, terminal) = Terminal::start(&mut view, Some(&size));
        let viewer = Viewer { view, terminal };
        for text in [ENTER, "SERVER", "srv-2", "reads/s"] {
            viewer.sees(text);
        }
        viewer
    }

    fn sees(&self, text: &str) {
        eventually(text, PATIENCE, || match self.terminal.screen() {
            screen if screen.contains(text) => Ok(()),
            screen => Err(format!("{screen:?}")),
        });
    }

    /// The view has ended, and left the terminal as it was. Returns everything that was written.
    fn leaves(mut self) -> String {
        assert!(self.view.wait().unwrap().success());
        self.sees(LEAVE);
        self.terminal.screen().clone()
    }
}

#[test]
fn watch_shows_the_cluster_and_restores_the_terminal_on_exit() {
    const GREEN: &str = "\x1b[32m";
    let home = Background::new();
    home.up(2);
    for key in ["q", "\x1b", "\x03"] {
        let mut viewer = Viewer::sit_down(&home, "");
        // The leader has a colour.
        viewer.sees(GREEN);
        viewer.terminal.types(key);
        viewer.leaves();
    }
    let viewer = Viewer::sit_down(&home, "1");
    signal(viewer.view.id(), Signal::SIGTERM);
    let screen = viewer.leaves();
    assert!(!screen.contains(GREEN), "{screen:?}");
    home.store("down").expect(0);
}

#[test]
fn watch_prints_plain_text_repeatedly_without_a_terminal() {
    let home = Background::new();
    home.up(1);
    let mut watch = command(store_program(), home.cwd(), &["status", "--watch"]);
    let mut watch = watch.stdout(Stdio::piped()).spawn().unwrap();
    let lines = BufReader::new(watch.stdout.take().unwrap()).lines().map(Result::unwrap);
    let lines = lines.inspect(|line| assert!(!line.contains('\x1b'), "{line:?}"));
    let headers: Vec<_> = lines.filter(|line| line.starts_with("SERVER")).take(2).collect();
    assert!(!headers[0].contains("READS/S") && headers[1].contains("READS/S"), "{headers:?}");
    // It ends by itself when nobody reads any more.
    watch.wait().unwrap();
    home.store("down").expect(0);
}
