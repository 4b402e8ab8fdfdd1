//! Recognizes Redis commands on the command line, so that `client lpush jobs mail` means `client
//! redis -- lpush jobs mail`.
//!
//! The client's own commands are lower case and keep their meaning. The only exception is a `set`
//! with Redis options after its value, which is treated as the Redis command.

use std::ffi::OsString;

use clap::CommandFactory;

use super::args::Arguments;
use super::shell::line::has_set_options;
use super::shell::redis::is_command;

/// Inserts `redis --` before the command if it is a Redis command, and returns `None` otherwise.
/// The client's own options are moved to the front. Other arguments with a single dash, such as
/// `-inf`, belong to the Redis command.
pub(super) fn insert_redis_prefix(words: &[OsString]) -> Option<Vec<OsString>> {
    let client = Arguments::command();
    let takes_value = |word: &[u8]| {
        let options = client.get_arguments().filter(|it| it.get_action().takes_values());
        options.filter_map(clap::Arg::get_long).any(|long| word[2..] == *long.as_bytes())
    };

    // Separate the client's options, with their values, from the command and its arguments.
    let mut rest = words.iter().cloned();
    let mut options = vec![rest.next()?];
    let mut command = Vec::new();
    let mut help = None;
    while let Some(word) = rest.next() {
        match word.as_encoded_bytes() {
            b"--" => command.extend(rest.by_ref()),
            b"--help" | b"-h" => help = Some(word),
            option @ (b"-s" | [b'-', b'-', ..]) => {
                let has_value = option == b"-s" || takes_value(option);
                options.push(word);
                options.extend(rest.by_ref().take(has_value.into()));
            }
            _ => command.push(word),
        }
    }

    // Decide whether the command is meant for Redis.
    let bytes: Vec<_> = command.iter().map(|word| word.as_encoded_bytes()).collect();
    let name = command.first()?.to_str()?;
    let is_redis = match name {
        "redis" => true,
        "set" => has_set_options(&bytes) && client.try_get_matches_from(words).is_err(),
        _ => client.find_subcommand(name).is_none() && is_command(name.as_bytes()),
    };
    let command = &command[usize::from(name == "redis")..];
    is_redis.then(|| {
        [&options[..], &["redis".into()], help.as_slice(), &["--".into()], command].concat()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn reworded(line: &str) -> Option<String> {
        let words: Vec<_> = ["client"].into_iter().chain(line.split(' ')).map(Into::into).collect();
        insert_redis_prefix(&words)?[1..].join(" ".as_ref()).into_string().ok()
    }

    #[test]
    fn options_of_the_client_never_become_data() {
        for (line, meant) in [
            ("lpush q a --lb b --json", "--lb b --json redis -- lpush q a"),
            ("-s keys ZCOUNT z -inf -1", "-s keys redis -- ZCOUNT z -inf -1"),
            ("redis get -- --lb", "redis -- get --lb"),
            ("GET k", "redis -- GET k"),
            ("set lock mine nx px 500", "redis -- set lock mine nx px 500"),
            ("flushall --help", "redis --help -- flushall"),
        ] {
            assert_eq!(reworded(line).as_deref(), Some(meant));
        }
    }

    #[test]
    fn own_verbs_keep_their_meaning() {
        for line in ["get k", "set k nx", "set --flags 1 k nx", "dump", "--lb keys watch", "huh"] {
            assert_eq!(reworded(line), None, "{line}");
        }
    }
}
