//! A child process that is killed on drop, so that it cannot outlive its test.

use std::ops::{Deref, DerefMut};
use std::process::{Child, Command, ExitStatus};

use super::cluster::PATIENCE;
use super::eventually;

/// A child that is killed when this is dropped.
#[derive(Debug)]
pub struct Running(Child);

impl Running {
    #[track_caller]
    pub fn start(command: &mut Command) -> Running {
        match command.spawn() {
            Ok(child) => Running(child),
            Err(error) => panic!("{command:?}: {error}"),
        }
    }

    /// Waits until it ends by itself.
    #[track_caller]
    pub fn end(&mut self) -> ExitStatus {
        eventually("the process ends", PATIENCE, || {
            self.0.try_wait().unwrap().ok_or_else(|| "it still runs".to_owned())
        })
    }

    /// Kills it unless it has ended, and waits for that.
    pub fn kill9(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

impl Deref for Running {
    type Target = Child;

    fn deref(&self) -> &Child {
        &self.0
    }
}

impl DerefMut for Running {
    fn deref_mut(&mut self) -> &mut Child {
        &mut self.0
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        self.kill9();
    }
}
