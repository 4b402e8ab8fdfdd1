//! This process's command line, and the hiding of passwords in it.
//!
//! Redis's flags, such as `--requirepass`, put passwords on the command line. A host overwrites
//! them so that `ps` does not show them, and messages that quote the command line leave them out.

use std::ffi::OsString;
use std::fs::{self, File};
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::FileExt;
use std::sync::LazyLock;

use model::settings::directives::{self, Syntax};

/// The number of fields in /proc/self/stat between the program's name and the address of the
/// arguments.
const FIELDS_BEFORE_ADDRESS: usize = 45;

/// The original arguments, captured before any password is overwritten.
pub(crate) static ORIGINAL_ARGS: LazyLock<Vec<OsString>> =
    LazyLock::new(|| std::env::args_os().collect());

/// Returns, for each argument, the offset at which a password begins, if it contains one. The
/// password extends to the end of the argument.
pub(crate) fn password_offsets(arguments: &[OsString]) -> impl Iterator<Item = Option<usize>> {
    // The directive of the latest flag, whose values may follow in separate arguments.
    let mut directive = None;
    arguments.iter().map(move |argument| {
        let bytes = argument.as_bytes();
        let mut value_at = 0;
        if let Some(flag) = bytes.strip_prefix(b"--") {
            let name = flag.split(|byte| b"= ".contains(byte)).next()?;
            directive = directives::find(name);
            value_at = name.len() + "--=".len();
        }
        let value = bytes.get(value_at..)?;
        if directive.take_if(|it| it.syntax == Syntax::Password).is_some() {
            return (!value.is_empty()).then_some(value_at);
        }

        // In the ACL rules of `--user`, a password follows `>` or `<`.
        let mark = value.iter().position(|byte| b"><".contains(byte))?;
        (directive?.name == "user").then_some(value_at + mark + 1)
    })
}

/// Overwrites the passwords in this process's argument memory, which `ps` reads.
pub(crate) fn hide_passwords() -> io::Result<()> {
    if password_offsets(&ORIGINAL_ARGS).all(|it| it.is_none()) {
        return Ok(());
    }

    // Build the NUL-terminated arguments twice: as given, and with `*` for each byte of a password.
    let mut given = Vec::<u8>::new();
    let mut hidden = Vec::new();
    for (argument, password_at) in ORIGINAL_ARGS.iter().zip(password_offsets(&ORIGINAL_ARGS)) {
        let bytes = argument.as_bytes();
        given.extend(bytes.iter().chain(&[0]));
        hidden.extend(&bytes[..password_at.unwrap_or(bytes.len())]);
        hidden.resize(given.len() - 1, b'*');
        hidden.push(0);
    }

    // Find the arguments in memory. Going through /proc/self/mem avoids unsafe code.
    let stat = fs::read_to_string("/proc/self/stat")?;
    let field = stat.rsplit(") ").next().and_then(|it| it.split(' ').nth(FIELDS_BEFORE_ADDRESS));
    let address = field.and_then(|it| it.parse().ok()).ok_or(io::ErrorKind::Unsupported)?;
    let memory = File::options().read(true).write(true).open("/proc/self/mem")?;
    let mut found = vec![0; given.len()];
    memory.read_exact_at(&mut found, address)?;
    // Write only if the memory holds the expected arguments. An emulator or a loader may have put
    // its own there.
    if found != given {
        return Err(io::ErrorKind::Unsupported.into());
    }
    memory.write_all_at(&hidden, address)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn passwords_are_found_in_each_form_of_a_flag() {
        let line = "store|--requirepass|pw|a.conf|--Masterauth=pw|--primaryauth pw|--user|u|>pw|+get|--dir|>d";
        let arguments = Vec::from_iter(line.split('|').map(OsString::from));
        let shown = line
            .split('|')
            .zip(password_offsets(&arguments))
            .map(|(it, at)| &it[..at.unwrap_or(it.len())]);
        assert_eq!(Vec::from_iter(shown).join("|"), line.replace("pw", ""));
    }
}
