//! `store status --watch` on a terminal. A separate thread polls the cluster, so that the view
//! responds to keys even while no node replies.

use std::io;
use std::sync::mpsc::{self, Receiver, SyncSender, TryRecvError};
use std::time::Duration;

use anstream::{AutoStream, ColorChoice};
use anyhow::Context;
use base::os::time::unix_ms;
use cluster::status::ClusterEvent;
use crossterm::cursor::{Hide, MoveTo, Show};
use crossterm::event::{self, Event, KeyCode, KeyEvent, KeyModifiers};
use crossterm::execute;
use crossterm::style::Print;
use crossterm::terminal::{self, Clear, ClearType, EnterAlternateScreen, LeaveAlternateScreen};
use host::operator::{Cluster, query};
use host::output::CommandResult;
use host::process::signals;
use tokio_util::sync::CancellationToken;

use super::screen::{Screen, Update};
use super::view::Tone;
use super::{Observation, REFRESH_INTERVAL, observe};

/// How long to wait for a key press before checking for updates and signals.
const KEY_POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Shows the live view until the user quits or a signal arrives.
pub(super) fn run(cluster: Cluster, is_wide: bool) -> CommandResult {
    // Catch signals, so that the terminal is not left in raw mode.
    let stopped = signals::listen()?;
    // Use a rendezvous channel, so that the next poll starts only after the previous result has
    // been received.
    let (sender, update) = mpsc::sync_channel(0);
    std::thread::Builder::new()
        .name("status".to_owned())
        .spawn(move || poll_cluster(&cluster, &sender))
        .context("cannot start a thread")?;
    let shown = Terminal::enter()
        .and_then(|terminal| event_loop(&terminal, Screen::new(is_wide), &update, &stopped));
    Ok(shown
        .context("cannot draw on this terminal: `store status` prints the same information once")?)
}

/// Polls the cluster every second until the receiver is dropped.
fn poll_cluster(cluster: &Cluster, update: &SyncSender<Update>) {
    loop {
        let observed = observe(cluster).map_err(|failure| failure.message);
        let events = observed.as_ref().map_or(Vec::new(), fetch_events);
        if update.send(Update { observed, events }).is_err() {
            return;
        }
        std::thread::sleep(REFRESH_INTERVAL);
    }
}

/// Fetches the latest cluster events, which only a load balancer knows.
fn fetch_events(observed: &Observation) -> Vec<ClusterEvent> {
    let lb = observed.view.status.lb.as_ref();
    lb.and_then(|lb| query::events(lb.client).ok()).unwrap_or_default()
}

/// Redraws the screen after each update or resize, until the user quits or a signal arrives.
fn event_loop(
    terminal: &Terminal,
    mut screen: Screen,
    update: &Receiver<Update>,
    stopped: &CancellationToken,
) -> io::Result<()> {
    let mut needs_redraw = true;
    while !stopped.is_cancelled() {
        if std::mem::take(&mut needs_redraw) {
            terminal.draw(&screen)?;
        }
        if event::poll(KEY_POLL_INTERVAL)? {
            match event::read()? {
                Event::Key(key) if is_quit_key(&key) => return Ok(()),
                Event::Resize(..) => needs_redraw = true,
                _ => {}
            }
        }
        match update.try_recv() {
            Ok(update) => {
                screen.update(update, unix_ms());
                needs_redraw = true;
            }
            Err(TryRecvError::Empty) => {}
            Err(TryRecvError::Disconnected) => {
                return Err(io::Error::other("the thread that queries the cluster has exited"));
            }
        }
    }
    Ok(())
}

fn is_quit_key(key: &KeyEvent) -> bool {
    match key.code {
        KeyCode::Char('q') | KeyCode::Esc => true,
        KeyCode::Char('c') => key.modifiers.contains(KeyModifiers::CONTROL),
        _ => false,
    }
}

/// A guard that keeps the terminal in raw mode on the alternate screen, and restores it when
/// dropped.
struct Terminal {
    has_colors: bool,
}

impl Terminal {
    fn enter() -> io::Result<Terminal> {
        terminal::enable_raw_mode()?;
        let has_colors = AutoStream::choice(&io::stdout()) != ColorChoice::Never;
        let terminal = Terminal { has_colors };
        // Restore the terminal in a panic hook too, because a release build aborts without running
        // destructors.
        let report = std::panic::take_hook();
        std::panic::set_hook(Box::new(move |panic| {
            restore_terminal();
            report(panic);
        }));
        execute!(io::stdout(), EnterAlternateScreen, Hide)?;
        Ok(terminal)
    }

    /// Redraws the entire screen in a single write, to avoid flicker.
    fn draw(&self, screen: &Screen) -> io::Result<()> {
        let (width, height) = terminal::size()?;
        let draw = |(tone, line): &(Tone, String)| {
            let style = if self.has_colors { tone.style() } else { tone.style().fg_color(None) };
            format!("{style}{line}{style:#}{}", Clear(ClearType::UntilNewLine))
        };
        let rows: Vec<_> = screen.lines(width.into(), height.into()).iter().map(draw).collect();
        let top = MoveTo(0, 0);
        let rest = Clear(ClearType::FromCursorDown);
        execute!(io::stdout(), Print(format!("{top}{}{rest}", rows.join("\r\n"))))
    }
}

impl Drop for Terminal {
    fn drop(&mut self) {
        restore_terminal();
    }
}

/// Restores the terminal. Errors are ignored, because the terminal may be gone.
fn restore_terminal() {
    let _ = execute!(io::stdout(), Show, LeaveAlternateScreen);
    let _ = terminal::disable_raw_mode();
}
