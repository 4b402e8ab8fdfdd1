//! What is measured.

use std::collections::HashMap;
use std::time::{Duration, Instant, SystemTime};

use store_client::bench::Stopwatch;
use tokio::task::JoinSet;
use tokio::time::sleep;

use crate::grpc::Failure;
use crate::store::{Store, number};
use crate::{Places, System, Watcher};

/// Figures by their names.
pub(crate) type Report = Vec<(String, f64)>;

const VALUE_BYTES: usize = 100;

/// Writes before `delay` measures.
const WARMUP_WRITES: u32 = 50;

/// After this pause, the servers have nothing left to do. So no write carries the news of another.
const PAUSE: Duration = Duration::from_millis(1);

/// Time for the servers to take up all watches.
const SETTLING: Duration = Duration::from_millis(300);

/// The time between two deadlines. It is prime, so that they meet each phase of a server's timers.
const DEADLINES_APART_MS: u32 = 23;

/// A prefix that no earlier run has used.
fn own_prefix() -> String {
    format!("watched/{}/", std::process::id())
}

/// A value that tells which write of which writer it is.
fn value(writer: u32, write: u32) -> [u8; VALUE_BYTES] {
    let mut value = [b'x'; VALUE_BYTES];
    value[..4].copy_from_slice(&writer.to_le_bytes());
    value[4..8].copy_from_slice(&write.to_le_bytes());
    value
}

/// Counts a value in `seen`, which has the number of writes so far of each writer.
///
/// # Errors
/// It is not the next one of its writer.
#[inline]
fn count(value: &[u8], seen: &mut [u32]) -> Result<(), Failure> {
    let value: &[u8; VALUE_BYTES] = value.try_into().map_err(|_| "an event has a foreign value")?;
    let [writer, write] =
        [0, 4].map(|at| u32::from_le_bytes(std::array::from_fn(|byte| value[at + byte])));
    let next = seen.get_mut(writer as usize).ok_or("an event has a foreign value")?;
    if write != *next {
        return Err(format!("a watcher got write {write} of a writer in place of {next}").into());
    }
    *next += 1;
    Ok(())
}

/// The median, the 99th percentile and the maximum.
fn percentiles(name: &str, mut all_us: Vec<f64>) -> Report {
    all_us.sort_by(f64::total_cmp);
    let at = |percent: usize| all_us[(all_us.len() * percent).div_ceil(100) - 1];
    let all = [("p50", 50), ("p99", 99), ("max", 100)];
    all.map(|(which, percent)| (format!("{name}_{which}_us"), at(percent))).into()
}

async fn all_of<T: 'static>(mut tasks: JoinSet<Result<T, Failure>>) -> Result<Vec<T>, Failure> {
    let mut results = Vec::new();
    while let Some(result) = tasks.join_next().await {
        results.push(result??);
    }
    Ok(results)
}

/// An event that comes before its acknowledgement has a delay of 0.
pub(crate) async fn delay<S: System>(places: Places, writes: u32) -> Result<Report, Failure> {
    let key = own_prefix();
    let mut writer = S::connect(places.writers).await?;
    let mut watcher = S::watch(places.watchers, std::slice::from_ref(&key)).await?.remove(0);
    let (mut after_ack, mut after_send, mut seen) = (Vec::new(), Vec::new(), [0]);
    for write in 0..writes.saturating_add(WARMUP_WRITES) {
        let writing = async {
            sleep(PAUSE).await;
            let sent = Instant::now();
            writer.set(&key, &value(0, write)).await?;
            Ok::<_, Failure>((sent, Instant::now()))
        };
        let watching = async {
            while seen[0] <= write {
                watcher.values(|value| count(value, &mut seen)).await?;
            }
            Ok(Instant::now())
        };
        let ((sent, acknowledged), came) = tokio::try_join!(writing, watching)?;
        if write >= WARMUP_WRITES {
            after_ack.push(came.saturating_duration_since(acknowledged).as_micros() as f64);
            after_send.push((came - sent).as_micros() as f64);
        }
    }
    Ok([percentiles("after_ack", after_ack), percentiles("after_send", after_send)].concat())
}

pub(crate) async fn fanout<S: System>(
    places: Places,
    watchers: u32,
    writers: u32,
    writes: u32,
) -> Result<Report, Failure> {
    let (prefix, mut tasks) = (own_prefix(), JoinSet::new());
    let each = u64::from(writers) * u64::from(writes);
    for mut watcher in S::watch(places.watchers, &vec![prefix.clone(); watchers as usize]).await? {
        tasks.spawn_local(async move {
            let (mut seen, mut events) = (vec![0; writers as usize], 0);
            while events < each {
                let visit = |value: &[u8]| count(value, &mut seen).map(|()| events += 1);
                watcher.values(visit).await?;
            }
            // It stays open, so that no system pays for closing it while others still wait.
            Ok(Some(watcher))
        });
    }
    let mut connections = Vec::new();
    for _ in 0..writers {
        connections.push(S::connect(places.writers).await?);
    }
    sleep(SETTLING).await;
    let stopwatch = Stopwatch::start();
    for (writer, mut connection) in (0..).zip(connections) {
        let key = format!("{prefix}{writer}");
        tasks.spawn_local(async move {
            for write in 0..writes {
                connection.set(&key, &value(writer, write)).await?;
            }
            Ok(None)
        });
    }
    let _open = all_of(tasks).await?;
    let ((seconds, cpu_us), events) = (stopwatch.read(), each as f64 * f64::from(watchers));
    Ok(vec![
        ("events".into(), events),
        ("events_per_s".into(), events / seconds),
        ("client_cpu_percent".into(), cpu_us / seconds / 1e4),
    ])
}

/// The watchers follow their bookmarks. In the end, each must get an event of its prefix.
pub(crate) async fn idle(
    places: Places,
    watchers: u32,
    command: &[String],
) -> Result<Report, Failure> {
    let prefixes: Vec<_> = (0..watchers).map(|n| format!("{}{n}/", own_prefix())).collect();
    let mut tasks = JoinSet::new();
    for mut watcher in Store::watch(places.watchers, &prefixes).await? {
        tasks.spawn_local(async move {
            let (mut seen, mut replies) = ([0], 0);
            while seen == [0] {
                watcher.values(|value| count(value, &mut seen)).await?;
                replies += 1;
            }
            Ok(replies - 1)
        });
    }
    sleep(SETTLING).await;
    let (program, words) = (&command[0], &command[1..]);
    let status = tokio::process::Command::new(program).args(words).kill_on_drop(true).status();
    let status = status.await.map_err(|error| format!("cannot run {program}: {error}"))?;
    if !status.success() {
        return Err(format!("{program} has failed: {status}").into());
    }
    let (mut writer, value) = (Store::connect(places.writers).await?, value(0, 0));
    for some in prefixes.chunks(500) {
        let pairs = some.iter().flat_map(|key| [key.as_bytes(), &value]);
        writer.write(&[&b"MSET"[..]].into_iter().chain(pairs).collect::<Vec<_>>()).await?;
    }
    let bookmarks: u32 = all_of(tasks).await?.into_iter().sum();
    Ok(vec![("bookmarks".into(), bookmarks.into())])
}

/// Nobody reads or writes while the keys expire. The deadlines are in the cluster's time, so the
/// servers must be on this machine.
pub(crate) async fn expiry(places: Places, keys: u32) -> Result<Report, Failure> {
    let prefix = own_prefix();
    let mut writer = Store::connect(places.writers).await?;
    let mut watcher = Store::watch(places.watchers, std::slice::from_ref(&prefix)).await?.remove(0);
    let writing = async {
        for key in 0..keys {
            let ttl = (500 + u64::from(key) * u64::from(DEADLINES_APART_MS)).to_string();
            let key = format!("{prefix}{key}");
            writer.write(&[b"SET", key.as_bytes(), b"here", b"PX", ttl.as_bytes()]).await?;
        }
        Ok::<_, Failure>(())
    };
    let (mut deadlines_ms, mut delays_us) = (HashMap::new(), Vec::new());
    let watching = async {
        while delays_us.len() < keys as usize {
            let reply = watcher.entries(|entry| {
                if entry.event == b"set" {
                    let deadline_ms = number(entry.deadline).ok_or("a set has no deadline")?;
                    deadlines_ms.insert(entry.key.to_vec(), deadline_ms);
                } else if entry.event == b"expire" {
                    let deadline_ms = deadlines_ms.remove(entry.key).ok_or("a foreign expiry")?;
                    let now_us = SystemTime::UNIX_EPOCH.elapsed()?.as_micros();
                    delays_us.push(now_us as f64 - deadline_ms as f64 * 1e3);
                }
                Ok(())
            });
            reply.await?;
        }
        Ok(())
    };
    tokio::try_join!(writing, watching)?;
    Ok(percentiles("after_deadline", delays_us))
}
