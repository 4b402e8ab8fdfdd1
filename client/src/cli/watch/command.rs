//! Runs the command of `client watch` for an event.

use std::ffi::{OsStr, OsString};
use std::fs::File;
use std::io::{self, ErrorKind, Seek, Write};
use std::os::unix::ffi::OsStrExt;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use nix::sys::memfd::{MFdFlags, memfd_create};
use tokio::process::Command;

use super::record::Record;
use crate::api::transaction::Content;
use crate::cli::exit::{NOT_RUN, NOT_THERE, code_of_command};

/// A command has failed.
#[derive(Debug)]
pub(super) struct Failed {
    pub(super) code: u8,
    pub(super) why: String,
}

/// Runs the command with these words to its end.
pub(super) async fn run(words: &[OsString], record: &Record<'_>, json: bool) -> Result<(), Failed> {
    let name = words[0].display();
    let status = async {
        let mut command = Command::new(&words[0]);
        command.args(&words[1..]).stdin(input(record, json)?);
        for (name, value) in variables(record) {
            match value {
                Some(value) => command.env(name, value),
                // This process may be the command of another watch.
                None => command.env_remove(name),
            };
        }
        command.status().await
    };
    match status.await {
        Ok(status) if status.success() => Ok(()),
        Ok(status) => Err(Failed {
            code: code_of_command(status),
            why: format!("{name} has failed ({status})"),
        }),
        Err(error) => {
            let code = if error.kind() == ErrorKind::NotFound { NOT_THERE } else { NOT_RUN };
            Err(Failed { code, why: format!("cannot run {name}: {error}") })
        }
    }
}

/// The command's standard input, as a file in memory. With a pipe, it would get only a part of a
/// large value if this process were killed.
fn input(record: &Record<'_>, json: bool) -> io::Result<File> {
    let mut file = File::from(memfd_create("event", MFdFlags::MFD_CLOEXEC)?);
    match record.item.map(|item| &item.content) {
        Some(Content::String(value)) if !json => file.write_all(value)?,
        None if !json => {}
        _ => file.write_all(&record.json()?)?,
    }
    file.rewind()?;
    Ok(file)
}

fn variables(record: &Record<'_>) -> [(&'static str, Option<OsString>); 7] {
    let item_type = record.item.map(|item| item.content.type_name());
    // No variable can hold a zero byte.
    let key = Some(record.key).filter(|key| !key.contains(&0));
    [
        ("STORE_WATCH_EVENT", Some(record.name().into())),
        ("STORE_WATCH_ID", record.id.map(|id| id.to_string().into())),
        ("STORE_WATCH_KEY", key.map(|key| OsStr::from_bytes(key).into())),
        ("STORE_WATCH_KEY_BASE64", Some(STANDARD.encode(record.key).into())),
        ("STORE_WATCH_TYPE", item_type.map(OsString::from)),
        ("STORE_WATCH_FLAGS", record.item.map(|item| item.flags.to_string().into())),
        ("STORE_WATCH_EXPIRES_MS", record.expires_ms().map(|ms| ms.to_string().into())),
    ]
}
