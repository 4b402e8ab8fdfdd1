//! An election scenario that repeatedly kills the leader and then isolates it.

use std::time::{Duration, Instant};

use super::cluster::{Cluster, Result, error_message};
use super::library::{Index, ProposeError, RestoreError, StateMachine};

/// A state machine that counts the commands applied to it.
#[derive(Default)]
pub(crate) struct Count(u64);

impl StateMachine for Count {
    type Reply = u64;

    fn apply(&mut self, _index: Index, _command: &[u8]) -> u64 {
        self.0 += 1;
        self.0
    }

    fn snapshot(&self) -> Vec<u8> {
        self.0.to_le_bytes().to_vec()
    }

    fn restore(&mut self, snapshot: &[u8]) -> std::result::Result<(), RestoreError> {
        self.0 = u64::from_le_bytes(snapshot.try_into().map_err(|_| "not eight bytes")?);
        Ok(())
    }
}

/// Starts five replicas, kills the leader `rounds` times, and then isolates the leader once.
///
/// # Errors
/// Fails if an election takes too long, a term has two leaders, or a command is lost.
pub(crate) async fn run(rounds: u32, elected_within: Duration) -> Result<()> {
    let cluster: Cluster<Count> = Cluster::start(5, elected_within, Duration::from_secs(2))?;
    let mut leader = cluster.wait_for_leader(|_| true).await?;
    let mut slowest = Duration::ZERO;
    for round in 1..=rounds {
        let killed = leader.id();
        drop(leader);
        cluster.timeline.print(format_args!("-- round {round}: kill the leader {killed}"));
        let began = Instant::now();
        cluster.kill(killed).await?;
        leader = cluster.wait_for_leader(|_| true).await?;
        let took = began.elapsed();
        slowest = slowest.max(took);
        let id = leader.id();
        let term = leader.status().term;
        let count = leader.propose("round").await.map_err(error_message)?;
        cluster.timeline.print(format_args!(
            "-- round {round}: {id} elected in term {term} after {} ms, {count} commands applied",
            took.as_millis()
        ));
        if count != u64::from(round) {
            return Err(format!("round {round} sees {count} commands: one was lost or doubled"));
        }
        cluster.revive(killed)?;
    }
    drop(leader);
    partition(&cluster, u64::from(rounds)).await?;
    let leaders = cluster.end().await?;
    println!(
        "{leaders} terms had a leader, none had two; slowest round {} ms",
        slowest.as_millis()
    );
    Ok(())
}

/// Isolates the leader and checks that a command proposed to it is never executed, even after it
/// rejoins.
///
/// The old leader still considers itself the leader for a while after the others have elected a new
/// one. That is legal, because the two lead in different terms.
async fn partition(cluster: &Cluster<Count>, before: u64) -> Result<()> {
    let old = cluster.wait_for_leader(|_| true).await?;
    let old_id = old.id();
    let old_term = old.status().term;
    cluster.timeline.print(format_args!("-- cut the leader {old_id} off"));
    cluster.network.isolate(old_id);
    let doomed = tokio::spawn({
        let old = std::sync::Arc::clone(&old);
        async move { old.propose("given to a leader without followers").await }
    });
    let new = cluster.wait_for_leader(|id| id != old_id).await?;
    let term = new.status().term;
    let state = old.status().state;
    cluster.timeline.print(format_args!(
        "-- {} leads term {term}; {old_id} is {state:?} in term {}",
        new.id(),
        old.status().term,
    ));
    if term <= old_term {
        return Err(format!("{} leads in term {term}, not after term {old_term}", new.id()));
    }
    let count = new.propose("given to the new leader").await.map_err(error_message)?;
    if count != before + 1 {
        return Err(format!("the new leader sees {count} commands, not {}", before + 1));
    }
    match doomed.await.map_err(error_message)? {
        Err(ProposeError::NotExecuted | ProposeError::OutcomeUnknown) => {}
        other => return Err(format!("the command of the deposed leader ended as {other:?}")),
    }
    cluster.timeline.print(format_args!("-- heal the links of {old_id}"));
    cluster.network.heal_all();
    cluster.wait_for_leader(|_| true).await?;
    for replica in cluster.alive() {
        let count = replica.read(|count| count.0).await.map_err(error_message)?;
        if count != before + 1 {
            return Err(format!("{} has {count} commands, not {}", replica.id(), before + 1));
        }
    }
    Ok(())
}
