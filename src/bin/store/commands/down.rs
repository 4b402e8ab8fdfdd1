//! `store down`: stops all nodes of a data folder.

use std::io::ErrorKind;
use std::time::Instant;

use crate::data_dir::Home;
use crate::data_dir::command_lock::Turn;
use crate::options::command_line::DownArgs;
use crate::output::{CommandResult, Failure, complain, say};
use crate::supervisor::stop::{MOMENT, POLL, end_all, end_strays};

/// Runs `store down`.
pub(crate) fn run(args: &DownArgs) -> CommandResult {
    let home = Home::at(args.home.dir())?;
    let had_strays = end_strays(&home)?;
    if home.dir().metadata().is_err_and(|error| error.kind() == ErrorKind::NotFound) {
        if had_strays {
            return Ok(());
        }
        return Err(Failure::usage(format!(
            "there is no folder {}: choose another one with --dir",
            home.dir().display()
        )));
    }
    let began = Instant::now();
    let (mut turn, mut ended, mut told) = (None, false, false);
    loop {
        // The last check happens while no other command can start a node.
        let is_last = turn.is_some() || !home.lock_file().exists();
        ended |= end_all(&home)?;
        if is_last {
            break;
        }
        turn = Turn::try_take(&home)?;
        if turn.is_none() {
            if began.elapsed() > MOMENT && !std::mem::replace(&mut told, true) {
                complain!("store: {}", Turn::whose(&home));
            }
            std::thread::sleep(POLL);
        }
    }
    match ended {
        true => say!("Everything is stopped; the data stays in {}.", home.dir().display()),
        false if had_strays => {}
        false => say!("Nothing runs on {}.", home.dir().display()),
    }
    Ok(())
}
