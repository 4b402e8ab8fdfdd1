//! Tests of links between hosts that use certificates instead of a shared key.

use std::fs;

use base::auth::cluster_key::KeyError;
use rcgen::{
    BasicConstraints, CertificateParams, CertificateRevocationListParams, CertifiedIssuer, DnType,
    IsCa, KeyIdMethod, KeyPair, RevokedCertParams, date_time_ymd,
};
use tempfile::TempDir;

use super::*;
use crate::ConnectError;

const LINES: &str = "ca ca.pem\ncert cert.pem\nkey key.pem\n";

struct Authority(CertifiedIssuer<'static, KeyPair>);

impl Authority {
    fn new(name: &str) -> Self {
        let mut params = CertificateParams::default();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.distinguished_name.push(DnType::CommonName, name);
        Authority(CertifiedIssuer::self_signed(params, KeyPair::generate().unwrap()).unwrap())
    }

    /// Creates the files of a host whose certificate has the serial `number` and expires in the
    /// year `ends`.
    fn host(&self, number: u64, ends: i32) -> Host {
        let host = Host(TempDir::new().unwrap());
        let key = KeyPair::generate().unwrap();
        let mut params = CertificateParams::default();
        (params.serial_number, params.not_after) = (Some(number.into()), date_time_ymd(ends, 1, 1));
        host.write("ca.pem", &self.0.pem());
        host.write("cert.pem", &params.signed_by(&key, &self.0).unwrap().pem());
        host.write("key.pem", &key.serialize_pem());
        host.write("cluster.key", LINES);
        host
    }

    /// Gives the host `at` a revocation list that contains the serial `number`.
    fn revoke(&self, number: u64, at: &Host) {
        let time = date_time_ymd(2020, 1, 1);
        let revoked = RevokedCertParams {
            serial_number: number.into(),
            revocation_time: time,
            reason_code: None,
            invalidity_date: None,
        };
        let list = CertificateRevocationListParams {
            this_update: time,
            next_update: date_time_ymd(2021, 1, 1),
            crl_number: 1.into(),
            issuing_distribution_point: None,
            revoked_certs: vec![revoked],
            key_identifier_method: KeyIdMethod::Sha256,
        };
        at.write("crl.pem", &list.signed_by(&self.0).unwrap().pem().unwrap());
        at.write("cluster.key", &format!("{LINES}crl crl.pem\n"));
    }
}

struct Host(TempDir);

impl Host {
    fn write(&self, name: &str, text: &str) {
        fs::write(self.0.path().join(name), text).unwrap();
    }

    fn key(&self) -> Result<ClusterKey, KeyError> {
        ClusterKey::load_or_create(&self.0.path().join("cluster.key"))
    }

    fn endpoint(&self) -> Endpoint {
        Endpoint::new(socket(), &self.key().unwrap(), hello("host")).unwrap()
    }
}

/// Asserts that neither endpoint can connect to the other, with an error that contains `reason`.
async fn are_refused(one: &Endpoint, other: &Endpoint, reason: &str) {
    for (from, to) in [(one, other), (other, one)] {
        match from.connect_with_timeout(address(to), PATIENCE).await {
            Err(ConnectError::Refused { why, .. }) => assert!(why.contains(reason), "{why}"),
            other => panic!("{other:?} instead of: {reason}"),
        }
    }
}

#[tokio::test]
async fn only_certificates_of_a_trusted_authority_are_accepted() {
    let old = Authority::new("old");
    let new = Authority::new("new");
    let hosts = [old.host(1, 4000), old.host(2, 4000), new.host(1, 4000)];
    let [a, b, c] = hosts.each_ref().map(Host::endpoint);
    let (to, from) = pair(&a, &b).await;
    to.send(Lane::Urgent, b"hello").unwrap();
    assert_eq!(start(&from).frame().await.1, "hello");
    are_refused(&a, &c, "not of an authority").await;
    are_refused(&a, &Authority::new("old").host(1, 4000).endpoint(), "not of an authority").await;
    are_refused(&a, &endpoint("shares a key"), "shared key").await;

    // Each side must trust the other's authority.
    let both = old.0.pem() + &new.0.pem();
    hosts[2].write("ca.pem", &both);
    c.set_key(&hosts[2].key().unwrap());
    are_refused(&a, &c, "not of an authority").await;
    hosts[0].write("ca.pem", &both);
    a.set_key(&hosts[0].key().unwrap());
    pair(&c, &a).await;
}

#[tokio::test]
async fn revocation_closes_existing_links_and_rejects_new_ones() {
    let authority = Authority::new("ours");
    let hosts = [1, 2, 3].map(|number| authority.host(number, 4000));
    let [a, stolen, c] = hosts.each_ref().map(Host::endpoint);
    let lost = [pair(&a, &stolen).await, pair(&stolen, &a).await];
    let (kept, other_end) = pair(&c, &a).await;
    let before = hosts[0].key().unwrap();
    authority.revoke(2, &hosts[0]);
    assert_ne!(hosts[0].key().unwrap(), before, "a running node notices that");
    a.set_key(&hosts[0].key().unwrap());
    for end in [&lost[0].1, &lost[1].0] {
        assert!(start(end).closed().await.contains("revoked"));
    }
    are_refused(&a, &stolen, "revoked").await;
    kept.send(Lane::Urgent, b"still there").unwrap();
    assert_eq!(start(&other_end).frame().await.1, "still there");
}

#[test]
fn key_errors_name_the_unusable_file() {
    let authority = Authority::new("ours");
    let stranger = Authority::new("theirs");
    let secret = "5a".repeat(32);
    for (file, text, said) in [
        ("cluster.key", "ca ca.pem\ncert cert.pem\n", "`key FILE` is missing"),
        ("cluster.key", &format!("{LINES}{secret}\n"), "line 4 must be"),
        ("cluster.key", &format!("{LINES}ca ca.pem\n"), "two `ca` lines"),
        ("cluster.key", &format!("{LINES}crl gone.pem\n"), "gone.pem: No such file"),
        ("cluster.key", &format!("{LINES}crl ca.pem\n"), "ca.pem: no revocation list"),
        ("cert.pem", "nonsense", "cert.pem: no certificate"),
        ("key.pem", "", "key.pem: no private key"),
        ("key.pem", &KeyPair::generate().unwrap().serialize_pem(), "does not go with"),
        ("ca.pem", &stranger.0.pem(), "cert.pem would be refused"),
    ] {
        let host = authority.host(1, 4000);
        assert!(host.key().is_ok_and(|key| key.is_certificate() && !key.expires_soon()));
        host.write(file, text);
        let error = host.key().unwrap_err().to_string();
        assert!(error.contains(said) && !error.contains(&secret), "{error}");
    }
    let error = authority.host(1, 2020).key().unwrap_err().to_string();
    assert!(error.contains("expired"), "{error}");
}
