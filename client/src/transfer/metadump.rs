//! Receives all keys of a store at once, with memcached's command:
//!
//! ```text
//! > lru_crawler metadump hash
//! < key=user%3A1 exp=1767225600 la=1767139200 cas=17 fetch=yes cls=1 size=72
//! < END
//! ```
//!
//! `exp` is -1 if the item never expires. `metadump all` would miss items that memcached is moving
//! between its lists: 14 of 200,000 that had just been stored.
//!
//! **The source never waits for us.** memcached 1.6.18 holds the lock of some items while its listing
//! is not read, so its clients would stand still, and so would we, when we ask for one of these
//! items. Therefore the whole listing goes to a [`Spool`] before anything else is done.

use std::time::Duration;

use protocol::memcached::refusal_of_line;
use tokio::time::{Instant, sleep};

use super::spool::{Spool, Spooled, spool_failed};
use crate::api::cluster::Cluster;
use crate::connection::protocol::{Listed, parse_number};
use crate::connection::{Connection, NoReply};
use crate::error::Error;

/// Longest wait for a line. memcached scans all of its memory.
const LINE_WAIT: Duration = Duration::from_secs(60);

/// The pause before the next attempt, if another client lists keys or memcached's own crawler runs.
const BUSY_AGAIN: Duration = Duration::from_millis(100);
const BUSY_FOR: Duration = Duration::from_secs(60);

fn parse(line: &[u8]) -> Option<Listed> {
    let mut listed = Listed::default();
    for word in line.split(|byte| *byte == b' ') {
        let at = memchr::memchr(b'=', word)?;
        let (name, value) = (&word[..at], &word[at + 1..]);
        match name {
            b"key" => listed.key = base::input::percent_decoded(value)?,
            // `-1` does not parse as a number.
            b"exp" => listed.expires = parse_number(value),
            b"size" => listed.bytes = usize::try_from(parse_number(value)?).ok()?,
            _ => {}
        }
    }
    (!listed.key.is_empty()).then_some(listed)
}

/// Receives the wanted keys. The inner error says why the listing broke off; another one may succeed.
pub(super) async fn receive(
    cluster: &Cluster,
    is_wanted: impl Fn(&[u8]) -> bool,
) -> Result<Result<Spooled, String>, Error> {
    let mut connection = cluster.open().await?;
    let mut next = begin(&mut connection).await;
    let (mut spool, mut is_first) = (Spool::new(), true);
    loop {
        let line = match next {
            Ok(line) if line == b"END" => return spool.read().map(Ok).map_err(spool_failed),
            Ok(line) => line,
            Err(failure) => return Ok(Err(failure.cause)),
        };
        let said = line.escape_ascii();
        match parse(&line) {
            Some(listed) if is_wanted(&listed.key) => spool.push(&listed).map_err(spool_failed)?,
            Some(_) => {}
            // Such as a cluster that has no leader.
            None if refusal_of_line(&line).is_some() => return Ok(Err(said.to_string())),
            None if is_first => {
                return Err(Error::ServerError(format!(
                    "{said} (it does not list its keys; a memcached does from 1.6.9 on, unless it \
                     was started with `-X`)"
                )));
            }
            None => return Err(Error::ServerError(format!("no line of keys: {said}"))),
        }
        is_first = false;
        next = connection.line(Instant::now() + LINE_WAIT).await;
    }
}

/// Asks for the listing, and returns its first line.
async fn begin(connection: &mut Connection) -> Result<Vec<u8>, NoReply> {
    let until = Instant::now() + BUSY_FOR;
    loop {
        connection.send(b"lru_crawler metadump hash\r\n", Instant::now() + LINE_WAIT).await?;
        let first = connection.line(Instant::now() + LINE_WAIT).await?;
        if !first.starts_with(b"BUSY") || Instant::now() >= until {
            return Ok(first);
        }
        sleep(BUSY_AGAIN).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_of_memcached() {
        let line = b"key=a%20b%0a exp=1767225600 la=1767139200 cas=17 fetch=yes cls=1 size=72";
        let listed = Listed { key: b"a b\n".to_vec(), expires: Some(1_767_225_600), bytes: 72 };
        assert_eq!(parse(line), Some(listed));
        let forever = parse(b"key=a exp=-1 la=1 cas=0 fetch=no cls=1 size=1").unwrap();
        assert_eq!(forever.expires, None);
        for garbage in
            [&b""[..], b"END x", b"key=", b"key=%", b"key=%g0", b"key=a size=x", b"\xff="]
        {
            assert_eq!(parse(garbage), None, "{}", garbage.escape_ascii());
        }
    }
}
