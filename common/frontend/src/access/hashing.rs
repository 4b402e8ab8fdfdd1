//! Checks passwords against the cluster's hashes. One check takes a processor for about a tenth of a
//! second, so there are as few as possible:
//!
//! - A node remembers each user's right password, and the last wrong ones. So a pool of connections
//!   costs one hash, and once a user has logged in, guesses cost none.
//! - One password is hashed at a time, on another thread. After a wrong one, hashing rests for as long
//!   as it took. So guesses take at most half a processor.
//! - Users take turns, so guesses at one name delay another user's login by one check.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Instant;

use base::os::sync::locked;
use model::settings::PasswordHash;
use ring::digest::{SHA256, digest};

static HASHING: tokio::sync::Mutex<()> = tokio::sync::Mutex::const_new(());

/// The wrong passwords that are remembered for one user.
const WRONG_PASSWORDS: usize = 32;

/// The SHA-256 of a name, a zero byte and a password. So the duration of a comparison reveals nothing
/// about the password itself.
pub(super) type Secret = [u8; 32];

pub(super) fn secret(name: &[u8], password: &[u8]) -> Secret {
    let both = [name, b"\0", password].concat();
    digest(&SHA256, &both).as_ref().try_into().expect("32 bytes")
}

/// A user's hash, and what logins have shown about it.
pub(super) struct Verifier {
    pub(super) hash: PasswordHash,
    right: OnceLock<Secret>,
    wrong: Mutex<VecDeque<Secret>>,
    turn: Arc<tokio::sync::Mutex<()>>,
}

impl Verifier {
    pub(super) fn new(hash: PasswordHash) -> Self {
        Verifier { hash, right: OnceLock::new(), wrong: Mutex::default(), turn: Arc::default() }
    }

    /// Whether this is the user's secret, if that is known without a hash.
    pub(super) fn known_result(&self, secret: &Secret) -> Option<bool> {
        let is_wrong = || locked(&self.wrong).contains(secret);
        self.right.get().map(|right| right == secret).or_else(|| is_wrong().then_some(false))
    }
}

/// A password that must be hashed. Afterwards, all connections know the result.
pub struct PasswordCheck {
    pub(super) verifier: Arc<Verifier>,
    pub(super) secret: Secret,
    pub(super) password: Vec<u8>,
}

impl PasswordCheck {
    /// Hashes the password on this thread. Returns whether it is right.
    pub fn run(&self) -> bool {
        let is_right = self.verifier.hash.is_of(&self.password);
        if is_right {
            self.verifier.right.get_or_init(|| self.secret);
        } else {
            let mut wrong = locked(&self.verifier.wrong);
            wrong.truncate(WRONG_PASSWORDS - 1);
            wrong.push_front(self.secret);
        }
        is_right
    }

    /// Hashes the password on another thread, unless another connection does so first.
    pub(crate) async fn run_in_turn(self) {
        let users_turn = Arc::clone(&self.verifier.turn).lock_owned().await;
        if self.verifier.known_result(&self.secret).is_some() {
            return;
        }
        let turn = HASHING.lock().await;
        let (done, is_done) = tokio::sync::oneshot::channel::<()>();
        // The thread keeps both turns, so a client gains nothing by leaving.
        tokio::task::spawn_blocking(move || {
            let began = Instant::now();
            let is_right = self.run();
            drop((done, users_turn));
            if !is_right {
                std::thread::sleep(began.elapsed());
            }
            drop(turn);
        });
        let _ = is_done.await;
    }
}
