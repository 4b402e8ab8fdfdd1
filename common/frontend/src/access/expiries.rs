//! When the certificates expire that a port does not read from its own files: the host's, and those
//! of its clients.

use std::sync::{Mutex, MutexGuard};

use base::os::sync::locked;
use base::telemetry::vitals::ClientCertificate;
use model::limits::EXPIRES_SOON;

/// A client's certificate is forgotten if it was not shown for this time. It may have been replaced.
const FORGET_AFTER_MS: u64 = 60 * 60 * 1000;

#[derive(Default)]
pub(super) struct Expiries(Mutex<Known>);

#[derive(Default)]
struct Known {
    host_ms: Option<u64>,
    /// The last one that was shown near or after its end, and when.
    client: Option<(ClientCertificate, u64)>,
}

impl Expiries {
    fn known(&self) -> MutexGuard<'_, Known> {
        locked(&self.0)
    }

    /// When the certificate that the cluster key names expires, in Unix milliseconds.
    pub(super) fn host_ms(&self) -> Option<u64> {
        self.known().host_ms
    }

    pub(super) fn set_host_ms(&self, expires_ms: Option<u64>) {
        self.known().host_ms = expires_ms;
    }

    /// Notes a certificate that a client has shown.
    pub(super) fn shown(&self, certificate: ClientCertificate, now_ms: u64) {
        if u128::from(certificate.expires_ms.saturating_sub(now_ms)) < EXPIRES_SOON.as_millis() {
            self.known().client = Some((certificate, now_ms));
        }
    }

    /// A certificate near or after its end that a client has shown lately.
    pub(super) fn client(&self, now_ms: u64) -> Option<ClientCertificate> {
        let (certificate, shown_ms) = self.known().client?;
        (now_ms < shown_ms + FORGET_AFTER_MS).then_some(certificate)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_certificate_near_its_end_is_remembered_for_an_hour() {
        let expiries = Expiries::default();
        let until = |expires_ms| ClientCertificate { from: [10, 0, 0, 1].into(), expires_ms };
        expiries.shown(until(u64::MAX), 1000);
        assert_eq!(expiries.client(1000), None);
        expiries.shown(until(5000), 1000);
        expiries.shown(until(u64::MAX), 2000);
        assert_eq!(expiries.client(FORGET_AFTER_MS), Some(until(5000)));
        assert_eq!(expiries.client(FORGET_AFTER_MS + 1000), None);
    }
}
