//! Checks passwords against the cluster's hashes. One check occupies a CPU for a tenth of a second,
//! or for most of a second without SHA instructions, so a node hashes as rarely as possible:
//!
//! - A node caches each user's correct password and the most recent wrong ones. A connection pool
//!   therefore costs one hash, and once a user has logged in, guesses cost nothing.
//! - After a start, all users log in at once, so their first checks run on all CPUs. Where
//!   [`pbkdf2`] supports it, one CPU runs several checks in the time of one.
//! - After a user's first wrong password, further checks for that user count as *guesses*. Only one
//!   guess is hashed at a time, and a wrong guess is followed by a pause as long as the hash took.
//!   Guesses thus use at most half a CPU.
//! - Users take turns, so guesses for one name delay another user's login by at most one check.

use std::collections::VecDeque;
use std::sync::{Arc, LazyLock, Mutex, OnceLock};
use std::time::Instant;

use base::os::sync::locked;
use model::settings::PasswordHash;
use pbkdf2::Candidate;
use ring::digest::{SHA256, digest};
use tokio::sync::{OwnedMutexGuard, Semaphore, oneshot};

/// Held while a guess is hashed, and during the pause after a wrong one.
static GUESS_LOCK: tokio::sync::Mutex<()> = tokio::sync::Mutex::const_new(());

/// The waiting checks of users for whom no wrong password has been seen yet, oldest first. Each
/// user has at most one.
static FIRST_CHECKS: Mutex<VecDeque<PendingCheck>> = Mutex::new(VecDeque::new());

static CPU_PERMITS: LazyLock<Semaphore> =
    LazyLock::new(|| Semaphore::new(std::thread::available_parallelism().map_or(1, usize::from)));

/// How many wrong passwords a node remembers for one user.
const MAX_CACHED_WRONG_PASSWORDS: usize = 32;

/// The SHA-256 of a name, a zero byte and a password. The time taken to compare two such digests
/// reveals nothing about the password.
pub(super) type LoginDigest = [u8; 32];

pub(super) fn login_digest(name: &[u8], password: &[u8]) -> LoginDigest {
    let both = [name, b"\0", password].concat();
    digest(&SHA256, &both).as_ref().try_into().expect("a SHA-256 digest has 32 bytes")
}

/// A user's password hash, with the cached results of earlier checks against it.
pub(super) struct Verifier {
    pub(super) hash: PasswordHash,
    /// The digest of the correct password, once a check has found it.
    correct: OnceLock<LoginDigest>,
    /// The digests of recent wrong passwords, newest first.
    wrong: Mutex<VecDeque<LoginDigest>>,
    /// Held while a check against this hash is queued or running.
    check_lock: Arc<tokio::sync::Mutex<()>>,
}

impl Verifier {
    pub(super) fn new(hash: PasswordHash) -> Self {
        Verifier {
            hash,
            correct: OnceLock::new(),
            wrong: Mutex::default(),
            check_lock: Arc::default(),
        }
    }

    /// Returns whether `secret` is correct, or `None` if the password must be hashed to find out.
    pub(super) fn known_result(&self, secret: &LoginDigest) -> Option<bool> {
        let is_wrong = || locked(&self.wrong).contains(secret);
        self.correct.get().map(|right| right == secret).or_else(|| is_wrong().then_some(false))
    }
}

/// A password that must be hashed. The result is cached for all connections.
pub struct PasswordCheck {
    pub(super) verifier: Arc<Verifier>,
    pub(super) secret: LoginDigest,
    pub(super) password: Vec<u8>,
}

impl PasswordCheck {
    /// Hashes the password on the calling thread and returns whether it is correct.
    pub fn run(&self) -> bool {
        let is_right = self.verifier.hash.is_of(&self.password);
        self.cache_result(is_right);
        is_right
    }

    fn candidate(&self) -> Candidate<'_> {
        let (iterations, salt, hash) = self.verifier.hash.parts();
        Candidate { password: &self.password, iterations, salt, hash }
    }

    fn cache_result(&self, is_right: bool) {
        if is_right {
            self.verifier.correct.get_or_init(|| self.secret);
        } else {
            let mut wrong = locked(&self.verifier.wrong);
            wrong.truncate(MAX_CACHED_WRONG_PASSWORDS - 1);
            wrong.push_front(self.secret);
        }
    }

    /// Hashes the password on a blocking thread, unless another connection determines the result
    /// first.
    pub(crate) async fn run_rate_limited(self) {
        let users_turn = Arc::clone(&self.verifier.check_lock).lock_owned().await;
        if self.verifier.known_result(&self.secret).is_some() {
            return;
        }

        // A user's first check may run on any free CPU. Guesses run one at a time.
        let is_first = locked(&self.verifier.wrong).is_empty();
        let (done, is_done) = oneshot::channel();
        let pending = PendingCheck { check: self, _users_turn: users_turn, _done: done };
        if is_first {
            locked(&FIRST_CHECKS).push_back(pending);
            tokio::task::spawn_blocking(run_first_checks);
        } else {
            let turn = GUESS_LOCK.lock().await;
            tokio::task::spawn_blocking(move || {
                let began = Instant::now();
                let is_right = pending.check.run();
                drop(pending);
                if !is_right {
                    std::thread::sleep(began.elapsed());
                }
                drop(turn);
            });
        }
        let _ = is_done.await;
    }
}

/// A queued or running check. It holds its user's lock until it finishes, so a client cannot bypass
/// the rate limit by disconnecting. Dropping it wakes the client.
struct PendingCheck {
    check: PasswordCheck,
    _users_turn: OwnedMutexGuard<()>,
    _done: oneshot::Sender<()>,
}

/// Runs queued first checks until none are left. Returns immediately if all CPUs are already
/// running checks.
fn run_first_checks() {
    let cpu_permits = &*CPU_PERMITS;
    loop {
        // Each thread checks the queue again after releasing its permit, so no check is left
        // behind.
        let mut waiting = locked(&FIRST_CHECKS);
        let count = waiting.len().min(pbkdf2::batch_size());
        if count == 0 {
            return;
        }
        let Ok(_permit) = cpu_permits.try_acquire() else { return };
        let batch = Vec::from_iter(waiting.drain(..count));
        drop(waiting);
        let candidates = Vec::from_iter(batch.iter().map(|it| it.check.candidate()));
        for (pending, is_right) in batch.iter().zip(pbkdf2::verify(&candidates)) {
            pending.check.cache_result(is_right);
        }
    }
}
