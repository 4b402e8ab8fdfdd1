//! Runs a program under test in a pseudoterminal.

use std::fs::File;
use std::io::{Read, Write};
use std::process::{Child, Command};
use std::sync::{Arc, Mutex, MutexGuard};

use nix::pty::{Winsize, openpty};

/// The keyboard of a program, and what it has written so far.
pub struct Terminal {
    keys: File,
    screen: Arc<Mutex<String>>,
}

impl Terminal {
    /// Starts a program at a terminal of its own.
    pub fn start(program: &mut Command, size: Option<&Winsize>) -> (Child, Terminal) {
        let terminal = openpty(size, None).unwrap();
        program.stdin(terminal.slave.try_clone().unwrap());
        program.stderr(terminal.slave.try_clone().unwrap());
        let program = program.stdout(terminal.slave).spawn().unwrap();
        let keys = File::from(terminal.master);
        let screen = Arc::new(Mutex::new(String::new()));
        let mut output = keys.try_clone().unwrap();
        let shown = Arc::clone(&screen);
        std::thread::spawn(move || {
            let mut bytes = [0; 4096];
            // An error when the program has ended.
            while let Ok(length @ 1..) = output.read(&mut bytes) {
                let text: &mut String = &mut shown.lock().unwrap();
                text.push_str(&String::from_utf8_lossy(&bytes[..length]));
            }
        });
        (program, Terminal { keys, screen })
    }

    pub fn types(&mut self, keys: &str) {
        self.keys.write_all(keys.as_bytes()).unwrap();
    }

    pub fn screen(&self) -> MutexGuard<'_, String> {
        self.screen.lock().unwrap()
    }
}
