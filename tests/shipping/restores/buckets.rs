//! Tests backups and restores with S3 buckets that fail, deny access, or contain unrelated objects.

use std::sync::mpsc::channel;
use std::time::{Duration, Instant};

use super::service::{Fault, Request, Service};
use super::{Desk, Files, cluster_of, history, scheduled};
use support::cluster::{PATIENCE, TestCluster};
use support::eventually;

const PLACE: &str = "s3://b/store";
const BUSY: Fault = Fault::Answer(503, "<Error><Code>SlowDown</Code></Error>");
const DENIED: Fault = Fault::Answer(403, "<Error><Code>AccessDenied</Code></Error>");

fn bucket_with(files: Files) -> (Service, Desk) {
    let objects = files.into_iter().map(|(name, bytes)| (format!("store/{name}"), bytes));
    let service = Service::start(objects.collect());
    let variables = service.variables().into();
    (service, Desk { place: PLACE, variables, ..Desk::with(&Files::new()) })
}

fn is_first_range(request: &Request) -> bool {
    request.headers.get("range").is_none_or(|range| range.starts_with("bytes=0-"))
}

#[test]
fn restore_survives_transient_failures() {
    let (service, desk) = bucket_with(history().without_log());
    let newest = &history().backups[2];
    let mut since = None;
    service.fails(move |request| {
        let fails = request.key.ends_with(newest)
            && since.get_or_insert_with(Instant::now).elapsed() < Duration::from_secs(3);
        fails.then_some(BUSY)
    });
    desk.restores("", "blue");
    let mut requests = 0;
    service.fails(move |_| {
        requests += 1;
        (requests % 3 == 1).then_some(Fault::Cut)
    });
    desk.restores("", "blue");
}

#[test]
fn persistent_failure_is_reported_as_unreadable_not_damaged() {
    let history = history();
    let mut only_log = history.files.clone();
    only_log.retain(|name, _| !history.backups[1..].contains(name));
    let newest = history.backups[2].as_str();
    let log = history.log_of(2);
    let cases = [
        (history.without_log(), newest, true, BUSY),
        (history.without_log(), newest, false, BUSY),
        (history.without_log(), newest, true, DENIED),
        (history.without_log(), newest, false, DENIED),
        (history.without_log(), newest, true, Fault::Answer(404, "")),
        (history.without_log(), newest, true, Fault::Answer(200, "<html>Log in</html>")),
        (only_log.clone(), log, true, BUSY),
        (only_log, log, true, DENIED),
    ];
    // They mostly wait.
    std::thread::scope(|scope| {
        for (files, name, from_its_head, fault) in cases {
            scope.spawn(move || {
                let (service, desk) = bucket_with(files);
                service.fails(move |request| {
                    let fails =
                        request.key.ends_with(name) && (from_its_head || !is_first_range(request));
                    fails.then_some(fault)
                });
                let found = std::thread::scope(|scope| {
                    let found = scope.spawn(|| desk.verify().expect(1).says("UNREADABLE"));
                    desk.refuses("--allow-older").complains(name);
                    found.join().unwrap()
                });
                assert!(!found.out.contains("DAMAGED"), "{found:#?}");
            });
        }
    });
}

#[test]
fn denied_access_does_not_select_another_cluster() {
    let history = history();
    let mut files = history.without_log();
    files.extend([history.successor.clone()]);
    let (service, desk) = bucket_with(files);
    let new = cluster_of(&history.successor.0);
    service.fails(move |request| request.key.contains(new).then_some(DENIED));
    desk.refuses("").complains("2 clusters");
    desk.refuses(&format!("--cluster {new}")).complains("may not do that");
    // An old backup that was moved to cold storage is not needed.
    service.fails(|request| request.key.ends_with(&history.backups[0]).then_some(DENIED));
    desk.restores(&format!("--cluster {}", cluster_of(&history.backups[0])), "blue");
}

#[test]
fn unrelated_objects_are_ignored() {
    let history = history();
    let mut files = history.files.clone();
    let copy = format!("/{}", history.successor.0);
    for stray in
        ["", "/notes.txt", "./a", "../a", ".", "..", "2\u{1}", "a//b", "</Contents>", "ü", &copy]
    {
        files.insert(stray.to_owned(), b"stray".to_vec());
    }
    let (_service, desk) = bucket_with(files.clone());
    desk.verify().expect(0);
    desk.restores("", "blue");
    desk.store("verify S3://b/store/").expect(0);
    // An empty one with the name of a backup is damaged.
    files.insert(history.backups[2].clone(), Vec::new());
    let (_service, desk) = bucket_with(files);
    desk.verify().expect(1).says("FOREIGN");
}

#[test]
fn incomplete_or_invalid_listing_is_an_error() {
    let partial = "<ListBucketResult><IsTruncated>true</IsTruncated></ListBucketResult>";
    let expired = "<Error><Code>ExpiredToken</Code><Message>Too\x1b old</Message><Token-0>hush</Token-0></Error>";
    std::thread::scope(|scope| {
        for (fault, why) in [
            (Fault::Answer(200, "<html><p>Log in</p></html>"), "not a bucket listing"),
            (Fault::Answer(200, partial), "only a part"),
            (Fault::Answer(400, expired), "ExpiredToken: Too  old"),
        ] {
            scope.spawn(move || {
                let (service, desk) = bucket_with(Files::new());
                service.fails(move |_| Some(fault));
                let refused = desk.refuses("").complains(why);
                assert!(!refused.err.contains("hush"), "{refused:?}");
            });
        }
    });
}

#[test]
fn invalid_settings_are_reported_without_their_values() {
    let (service, _) = bucket_with(Files::new());
    let [(_, url), ..] = service.variables();
    for (variable, value, named) in [
        ("AWS_ENDPOINT_URL_S3", url.replace("http://", "me:hush@"), "AWS_ENDPOINT_URL"),
        ("AWS_ENDPOINT_URL_S3", format!("{url}/hush hush"), "AWS_ENDPOINT_URL"),
        ("AWS_ACCESS_KEY_ID", "hush\r".to_owned(), "AWS_ACCESS_KEY_ID"),
        ("AWS_SESSION_TOKEN", "hush\n".to_owned(), "AWS_SESSION_TOKEN"),
        ("AWS_REGION", "eu 1\n".to_owned(), "AWS_REGION"),
    ] {
        let variables = service.variables().into_iter().chain([(variable, value)]).collect();
        let desk = Desk { place: PLACE, variables, ..Desk::with(&Files::new()) };
        let refused = desk.verify().expect(1).complains(named);
        assert!(!refused.err.contains("hush"), "{refused:?}");
    }
}

fn writing_to(service: &Service, options: &str) -> TestCluster {
    let variables = service.variables().map(|(name, value)| format!("{name}={value}"));
    let prefix = [&["env".to_owned()][..], &variables[..]].concat();
    scheduled(&prefix, &format!("--backup-to {PLACE} {options}"))
}

fn has_checksum(request: &Request) -> bool {
    request.headers.keys().any(|name| name.starts_with("x-amz-checksum-"))
}

/// Waits for a backup of a size between these.
fn wait_for_backup(service: &Service, bytes: std::ops::Range<usize>) {
    eventually("there is a backup", PATIENCE, || {
        let sizes: Vec<_> = service.objects().values().map(Vec::len).collect();
        if sizes.iter().any(|size| bytes.contains(size)) {
            Ok(())
        } else {
            Err(format!("{sizes:?}"))
        }
    });
}

#[test]
fn uploads_have_a_checksum_unless_the_service_rejects_it() {
    let (service, desk) = bucket_with(Files::new());
    // As with Object Lock.
    service.fails(|request| {
        let uploads = request.method == "PUT" || request.query.contains_key("uploads");
        (uploads && !has_checksum(request))
            .then_some(Fault::Answer(400, "<Code>InvalidRequest</Code>"))
    });
    let cluster = writing_to(&service, "--keep 2");
    wait_for_backup(&service, 1..100_000);
    let mut client = cluster.connect("srv-1");
    let large = "x".repeat(1_000_000);
    for number in 0..9 {
        assert_eq!(client.set(&format!("large-{number}"), &large).unwrap(), "STORED");
    }
    wait_for_backup(&service, 9_000_000..9_400_000);

    service.fails(|request| {
        has_checksum(request).then_some(Fault::Answer(400, "<Code>InvalidArgument</Code>"))
    });
    client.set("color", "blue").unwrap();
    client.set("one-more", &large).unwrap();
    wait_for_backup(&service, 10_000_000..11_000_000);
    drop(cluster);
    desk.restores("", "blue");
}

#[test]
fn unreadable_backups_are_not_pruned() {
    let (service, _) = bucket_with(Files::new());
    let (sender, uploads) = channel();
    service.fails(move |request| {
        if request.method == "PUT" {
            let _ = sender.send(request.key.clone());
        }
        (request.method == "GET" && !request.key.is_empty()).then_some(DENIED)
    });
    let _cluster = writing_to(&service, "--keep 1");
    // The third begins when the second has removed what it wanted to.
    let [first, _, _] = [(); 3].map(|()| uploads.recv_timeout(PATIENCE).unwrap());
    assert!(service.objects().contains_key(&first));
    service.fails(|_| None);
    eventually("it is removed now", PATIENCE, || match service.objects().contains_key(&first) {
        true => Err("it is there".to_owned()),
        false => Ok(()),
    });
}
