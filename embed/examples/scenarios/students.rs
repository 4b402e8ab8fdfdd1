//! A scenario in which two clients use seven replicas of the student records while replicas are
//! killed and restarted.

use std::sync::Arc;
use std::time::{Duration, Instant};

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::cluster::{Cluster, Result, error_message};
use super::library::NodeId;
use super::records::{Operation, Record, RecordReply, Request, Students};

const REPLICAS: u64 = 7;

/// The number of students per client. Clients do not share students.
const STUDENTS: u32 = 20;

/// The time after which a proposal is abandoned and retried on a randomly chosen replica.
const DEADLINE: Duration = Duration::from_secs(1);

/// The time after which a client that has received no reply gives up.
const REPLY_TIMEOUT: Duration = Duration::from_secs(20);

/// The pause before each round of kills, and before the killed replicas restart.
const KILL_PAUSE: Duration = Duration::from_millis(300);

/// A client that sends random operations and checks the replies.
struct Client {
    number: u32,
    cluster: Arc<Cluster<Students>>,
    random: StdRng,
    requests: u64,
    /// The expected records of this client's students.
    expected: Students,
    /// The number of proposals that had to be retried.
    repeated: u64,
}

/// Runs two clients that each send `requests` operations to random replicas while leaders and
/// followers are killed and restarted. Then kills so many replicas that no majority remains.
///
/// # Errors
/// Fails if a reply differs from the expected one, a write succeeds without a majority, or the
/// replicas end up in different states.
pub(crate) async fn run(requests: u64, elected_within: Duration, seed: u64) -> Result<()> {
    let cluster: Arc<Cluster<Students>> =
        Arc::new(Cluster::start(REPLICAS, elected_within, DEADLINE)?);
    cluster.wait_for_leader(|_| true).await?;
    let clients = [1, 2].map(|number| {
        let client = Client {
            number,
            cluster: Arc::clone(&cluster),
            random: StdRng::seed_from_u64(seed + u64::from(number)),
            requests: 0,
            expected: Students::default(),
            repeated: 0,
        };
        tokio::spawn(client.work(requests))
    });
    let kills =
        kill_and_restart(&cluster, || clients.iter().all(|client| client.is_finished())).await?;
    let mut expected = Students::default();
    let mut repeated = 0;
    for client in clients {
        let client = client.await.map_err(error_message)??;
        expected.records.extend(client.expected.records);
        repeated += client.repeated;
    }
    cluster.timeline.print(format_args!(
        "-- both clients are done: {} requests, {kills} replicas killed meanwhile, {repeated} \
         requests proposed again, {} students",
        2 * requests,
        expected.records.len()
    ));
    without_majority(&cluster).await?;
    compare(&cluster, &expected).await?;
    let cluster = Arc::into_inner(cluster).ok_or("somebody still uses the cluster")?;
    cluster.end().await?;
    Ok(())
}

/// Kills and restarts either the leader or replicas 1 and 3 until `done` returns true. Returns the
/// number of kills.
async fn kill_and_restart(cluster: &Cluster<Students>, done: impl Fn() -> bool) -> Result<u32> {
    let mut kills = 0;
    while !done() {
        tokio::time::sleep(KILL_PAUSE).await;
        let leader = cluster.wait_for_leader(|_| true).await?.id();
        let victims = match kills % 3 {
            0 => vec![leader],
            _ => vec![NodeId(1), NodeId(3)],
        };
        for &victim in &victims {
            cluster.timeline.print(format_args!("-- kill {victim}"));
            cluster.kill(victim).await?;
            kills += 1;
        }
        tokio::time::sleep(KILL_PAUSE).await;
        for victim in victims {
            cluster.revive(victim)?;
        }
    }
    Ok(kills)
}

impl Client {
    async fn work(mut self, requests: u64) -> Result<Client> {
        for _ in 0..requests {
            let student = self.number * 1_000 + self.random.random_range(0..STUDENTS);
            let operation = self.operation();
            let expected = self.expected.execute(student, &operation);
            let answer = self.request(student, operation.clone()).await?;
            if answer != expected {
                return Err(format!(
                    "client {}: {operation:?} of {student} gave {answer:?}, not {expected:?}",
                    self.number
                ));
            }
        }
        Ok(self)
    }

    fn operation(&mut self) -> Operation {
        let random = &mut self.random;
        let roll = random.random_range(1..100_000);
        match random.random_range(0..10) {
            0 | 1 => Operation::Create,
            2 => Operation::Fill(Record {
                roll,
                address: format!("{roll} College Road"),
                phone: format!("+91 {roll}"),
            }),
            3 => Operation::ChangeRoll(roll),
            4 => Operation::ChangeAddress(format!("{roll} Station Road")),
            5 => Operation::ChangePhone(format!("+44 {roll}")),
            6 => Operation::Delete,
            _ => Operation::Get,
        }
    }

    /// Proposes the operation to random replicas until one of them replies.
    async fn request(&mut self, student: u32, operation: Operation) -> Result<RecordReply> {
        self.requests += 1;
        let request = Request { client: self.number, number: self.requests, student, operation };
        let until = Instant::now() + REPLY_TIMEOUT;
        loop {
            let alive = self.cluster.alive();
            let replica = &alive[self.random.random_range(0..alive.len())];
            match replica.propose(request.encode()).await {
                Ok(answer) => return Ok(answer),
                Err(error) if Instant::now() >= until => {
                    return Err(format!("client {}: {request:?}: {error}", self.number));
                }
                Err(_) => self.repeated += 1,
            }
        }
    }
}

/// Kills four of the seven replicas, checks that no write succeeds, and restarts them.
async fn without_majority(cluster: &Cluster<Students>) -> Result<()> {
    let leader = cluster.wait_for_leader(|_| true).await?.id();
    let others = cluster.network.members().into_iter().filter(|id| *id != leader);
    let victims: Vec<NodeId> = others.take(3).chain([leader]).collect();
    cluster.timeline.print(format_args!("-- kill {victims:?}: three of seven are left"));
    for &victim in &victims {
        cluster.kill(victim).await?;
    }
    // Neither client uses this client number or student, so the command changes no record even if
    // it is applied later.
    let request = Request { client: 3, number: 1, student: 0, operation: Operation::Delete };
    let mut attempts = tokio::task::JoinSet::new();
    for replica in cluster.alive() {
        let command = request.encode();
        attempts.spawn(async move { (replica.id(), replica.propose(command).await) });
    }
    while let Some(attempt) = attempts.join_next().await {
        if let (id, Ok(answer)) = attempt.map_err(error_message)? {
            return Err(format!("{id} wrote without a majority: {answer:?}"));
        }
    }
    cluster.timeline.print("-- nothing could be written; restart the dead");
    for victim in victims {
        cluster.revive(victim)?;
    }
    Ok(())
}

/// Checks that every replica has exactly the records that the clients expect.
async fn compare(cluster: &Cluster<Students>, expected: &Students) -> Result<()> {
    cluster.wait_for_leader(|_| true).await?;
    for replica in cluster.alive() {
        let until = Instant::now() + REPLY_TIMEOUT;
        let records = loop {
            // A recently restarted replica may still be catching up, so retry the read.
            match replica.read(|students| students.records.clone()).await {
                Ok(records) => break records,
                Err(error) if Instant::now() >= until => return Err(error_message(error)),
                Err(_) => {}
            }
        };
        if records != expected.records {
            let id = replica.id();
            return Err(format!("{id} has {records:?}, not {:?}", expected.records));
        }
    }
    cluster.timeline.print("-- all seven have the same records, and the right ones");
    Ok(())
}
