//! Answers logins and applies new access rules to a handler.
//!
//! When the port starts to require logins, clients that have not sent a password are disconnected.
//! A client's login may already be in the input buffer or the socket, however, so the handler first
//! gives it a brief chance to arrive (the *grace period*).

use std::time::Duration;

use protocol::{Decoder, Parsed, Unauthenticated};

use super::batcher::needs_data;
use super::core::Core;
use crate::access::Review;
use crate::connection::{Connection, Ending, Step};

/// The delay before the reply to a wrong password. It keeps a client from trying many passwords
/// over one connection, and hides whether a hash had to be checked.
pub(crate) const FAILED_LOGIN_PAUSE: Duration = Duration::from_millis(500);

/// How long a connected client has to send its login when the port starts to require one. This is
/// ample for bytes that are already in the socket.
pub(crate) const LOGIN_GRACE_PERIOD: Duration = Duration::from_millis(100);

/// The state of the wait for a login after the port has started to require one.
#[derive(Clone, Copy)]
enum LoginGrace {
    Until(Duration),
    /// The time is up. The socket is read once more, in case this process was stalled.
    Over,
}

/// The timers of a handler's logins.
#[derive(Default)]
pub(super) struct Logins {
    /// When the current login was decoded.
    began: Option<Duration>,
    grace: Option<LoginGrace>,
    /// The time until which the reply to a wrong password is delayed.
    paused_until: Option<Duration>,
}

impl Logins {
    /// Returns when the current login was decoded, recording `now` on the first call.
    pub(super) fn began(&mut self, now: Duration) -> Duration {
        *self.began.get_or_insert(now)
    }

    /// Answers the decoded login.
    #[cold]
    pub(super) fn log_in<D: Decoder>(&mut self, now: Duration, core: &mut Core<D>) -> Option<Step> {
        let since = self.began(now);
        if core.batcher.gate.password_check(core.batcher.login.as_ref()).is_some() {
            return Some(Step::Hash);
        }
        self.began = None;
        self.paused_until =
            core.batcher.log_in(&core.connection.config).then_some(since + FAILED_LOGIN_PAUSE);
        core.update_trust();
        core.connection.read_at = now;
        None
    }

    /// Returns whether the next batch must wait because it contains the reply to a wrong password.
    #[inline]
    pub(super) fn is_paused(&self, now: Duration, connection: &mut Connection) -> bool {
        self.paused_until.is_some_and(|until| !connection.is_due(now, until))
    }

    /// Applies new rules to a client that has no batch in flight. A subscriber (`is_subscribed`)
    /// gets no extra time to log in, because it must not receive messages in the meantime.
    #[cold]
    pub(super) fn review_between_batches<D: Decoder>(
        &mut self,
        now: Duration,
        core: &mut Core<D>,
        is_subscribed: bool,
    ) -> Option<Step> {
        if !core.batcher.gate.newly_requires_login() || core.batcher.has_requests() {
            self.grace = None;
            return review(core);
        }

        // The port has just started to require logins. Decode a copy of the input to see whether
        // the client's next request is one.
        if core.connection.inbox.is_exhausted {
            core.connection.inbox.refill();
        }
        let is_login = match D::before_login().decode(&mut core.connection.inbox.peek()) {
            Parsed::Login(_) => true,
            Parsed::Request(request) => matches!(D::as_login(request), Unauthenticated::Login(_)),
            Parsed::Incomplete if !is_subscribed && self.is_in_grace_period(now, core) => {
                core.connection.inbox.is_exhausted |= core.connection.inbox.backlog_bytes() == 0;
                return Some(Step::Wait);
            }
            _ => false,
        };
        self.grace = None;
        if !is_login {
            return review(core);
        }

        // Apply the new rules with the login pending, then decode it from the real input.
        if let Review::Revoked = core.batcher.gate.review(true) {
            return core.connection.end(Ending::Revoked);
        }
        core.connection.inbox.is_exhausted = false;
        core.decode();
        // Bytes that look like a login are not one if they appear inside a transaction or a value.
        match core.batcher.login.is_some() && core.batcher.requests.is_empty() {
            true => None,
            false => core.connection.end(Ending::Revoked),
        }
    }

    /// Returns whether to keep waiting for a login to arrive.
    fn is_in_grace_period<D>(&mut self, now: Duration, core: &mut Core<D>) -> bool {
        if core.connection.has_input_ended || core.batcher.gate.has_password() {
            return false;
        }
        let LoginGrace::Until(until) =
            *self.grace.get_or_insert(LoginGrace::Until(now + LOGIN_GRACE_PERIOD))
        else {
            return false;
        };
        if core.connection.is_due(now, until) {
            self.grace = Some(LoginGrace::Over);
            core.connection.wake_at(now);
        }
        true
    }
}

/// Applies new rules to the client and to its requests that have not run yet.
#[cold]
pub(super) fn review<D: Decoder>(core: &mut Core<D>) -> Option<Step> {
    match core.batcher.gate.review(core.batcher.login.is_some()) {
        Review::NeedsHash => return Some(Step::Hash),
        Review::Revoked => return core.connection.end(Ending::Revoked),
        Review::Admitted => core.batcher.reauthorize(&core.connection.config),
    }
    core.update_trust();
    // If a request is now denied, close the connection in the two cases where no error can be sent.
    // In the second half of a split `get`, the client would mistake the error for a value. In a
    // batch with client-assigned write ids, every request must be a write, so none can be replaced
    // by an error.
    let needs_all = core.exchange.is_second_half || core.batcher.ids.session != 0;
    if needs_all && !core.batcher.requests.iter().all(needs_data) {
        return core.connection.end(Ending::Revoked);
    }
    None
}
