//! A job queue on a Redis list, accessed the way an ordinary Redis library would: over one
//! connection and without retrying commands.

use std::net::SocketAddr;
use std::time::Duration;

use client_core::connection::access::Access;
use client_core::connection::protocol::MAX_REPLY_LINE_BYTES;

use super::link::{Link, Reply, SourceError, Url};

/// A producer's or worker's connection to the queue. Each job is a number.
#[derive(Debug)]
pub struct Queue {
    link: Link,
    key: &'static [u8],
}

impl Queue {
    /// Connects and logs in.
    ///
    /// # Errors
    /// Fails if the connection cannot be established or access is denied.
    pub async fn open(
        address: SocketAddr,
        access: &Access,
        key: &'static str,
    ) -> Result<Queue, SourceError> {
        let url: Url = format!("redis://{address}").parse().map_err(SourceError::Connection)?;
        let link = match (Link::open(&url, access.clone()).await, access.otherwise()) {
            (Err(_), Some(other)) => Link::open(&url, other.clone()).await,
            (link, _) => link,
        };
        Ok(Queue { link: link?, key: key.as_bytes() })
    }

    /// Removes all jobs.
    ///
    /// # Errors
    /// Fails if the connection is lost or the command is refused.
    pub async fn clear(&mut self) -> Result<(), SourceError> {
        match self.link.request(&[b"DEL", self.key], MAX_REPLY_LINE_BYTES).await? {
            Reply::Integer(_) => Ok(()),
            other => Err(other.unexpected("DEL")),
        }
    }

    /// Adds a job.
    ///
    /// # Errors
    /// Fails for the same reasons as [`Queue::clear`].
    pub async fn push(&mut self, job: usize) -> Result<(), SourceError> {
        let job = job.to_string();
        match self.link.request(&[b"LPUSH", self.key, job.as_bytes()], MAX_REPLY_LINE_BYTES).await?
        {
            Reply::Integer(_) => Ok(()),
            other => Err(other.unexpected("LPUSH")),
        }
    }

    /// Removes and returns the oldest job, or returns `None` if none arrives within `wait`.
    ///
    /// # Errors
    /// Fails for the same reasons as [`Queue::clear`].
    pub async fn pop(&mut self, wait: Duration) -> Result<Option<usize>, SourceError> {
        let seconds = wait.as_secs_f64().to_string();
        let args = [b"BRPOP", self.key, seconds.as_bytes()];
        let reply = self.link.request(&args, MAX_REPLY_LINE_BYTES).await?;
        if let Reply::Array(parts) = &reply
            && let [_, Reply::Bytes(job)] = &parts[..]
            && let Ok(job) = String::from_utf8_lossy(job).parse()
        {
            return Ok(Some(job));
        }
        if reply == Reply::Nil { Ok(None) } else { Err(reply.unexpected("BRPOP")) }
    }
}
