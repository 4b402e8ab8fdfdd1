//! Applies new access rules to a connection.
//!
//! When logins are turned on, a client without a password is closed. But its login may be in the
//! input or in the socket, so the connection looks there first.

use std::time::Duration;

use protocol::{Codec, Parsed, Unauthenticated};

use super::{Connection, Ending, Step, needs_data};
use crate::access::Review;

/// How long a client has for its login when logins are turned on. Bytes in the socket need less.
pub(crate) const LAST_CALL: Duration = Duration::from_millis(100);

/// The wait for a login, after logins were turned on.
#[derive(Clone, Copy)]
pub(super) enum LastCall {
    Until(Duration),
    /// The socket is read once more, as this process may have stood still.
    Over,
}

impl<C: Codec> Connection<C> {
    /// Applies new rules to a client that has no command under way.
    #[cold]
    pub(super) fn review_between_batches(&mut self, now: Duration) -> Option<Step> {
        if !self.decoder.gate.is_open_no_longer() || self.decoder.has_requests() {
            self.last_call = None;
            return self.review();
        }
        if self.inbox.is_exhausted {
            self.inbox.refill();
        }
        let is_login = match C::before_login().decode(&mut self.inbox.peek()) {
            Parsed::Login(_) => true,
            Parsed::Request(request) => matches!(C::as_login(request), Unauthenticated::Login(_)),
            Parsed::Incomplete if self.awaits_last_call(now) => {
                self.inbox.is_exhausted |= self.inbox.backlog_bytes() == 0;
                return Some(Step::Wait);
            }
            _ => false,
        };
        self.last_call = None;
        if !is_login {
            return self.review();
        }
        if let Review::Revoked = self.decoder.gate.review(true) {
            return self.end(Ending::Revoked);
        }
        self.inbox.is_exhausted = false;
        self.decode();
        // In the middle of a transaction or a value, the same bytes are no login.
        match self.decoder.login.is_some() && self.decoder.requests.is_empty() {
            true => None,
            false => self.end(Ending::Revoked),
        }
    }

    /// Applies new rules to the client, and to its requests that have not run yet.
    #[cold]
    pub(super) fn review(&mut self) -> Option<Step> {
        match self.decoder.gate.review(self.decoder.login.is_some()) {
            Review::NeedsHash => return Some(Step::Hash),
            Review::Revoked => return self.end(Ending::Revoked),
            Review::Admitted => self.decoder.check_again(&self.config),
        }
        // An error would look like a value behind the first ones, and has no place among write ids.
        let needs_all = self.exchange.is_second_half || self.decoder.ids.session != 0;
        if needs_all && !self.decoder.requests.iter().all(needs_data) {
            return self.end(Ending::Revoked);
        }
        None
    }

    /// Whether decoding waits for the cluster's limit for values. This node's own may differ.
    #[cold]
    pub(super) fn awaits_limit(&mut self, now: Duration) -> bool {
        !self.decoder.codec.awaits_login()
            && self.decoder.codec.needs_limit(self.inbox.peek())
            && !self.is_due(now, self.read_at + self.config.answer_within)
    }

    /// Whether a login may still arrive. A subscriber must not get messages meanwhile.
    fn awaits_last_call(&mut self, now: Duration) -> bool {
        if self.has_input_ended || self.is_subscribed() || self.decoder.gate.has_password() {
            return false;
        }
        let LastCall::Until(until) =
            *self.last_call.get_or_insert(LastCall::Until(now + LAST_CALL))
        else {
            return false;
        };
        if self.is_due(now, until) {
            self.last_call = Some(LastCall::Over);
            self.wake_at(now);
        }
        true
    }
}
