//! `store migrate --from redis://...`.

use client::transaction::TransactionError;
use client::transfer::Progress;
use client::transfer::redis::{CopyError, Source, SourceError, Url};
use client::{Access, Options, is_about_access};

use super::{DEADLINE, counter, show_refused, verdict};
use crate::cluster::query::wait_for;
use crate::cluster::{Cluster, access};
use crate::options::command_line::MigrateArgs;
use crate::output::{CommandResult, Failure, complain, say};

const STAY: &str = "the items copied before that stay in the cluster";

pub(super) fn run(args: &MigrateArgs, url: &Url, source: Access) -> CommandResult {
    if let Some(why) = conflict(args, url) {
        return Err(Failure::usage(why));
    }
    let lbs = Cluster::find(&args.cluster)?.clients().map_err(Failure::unreachable)?;
    let options = Options { deadline: DEADLINE, access: access::access(), ..Options::default() };
    let to = client::Cluster::new(lbs, options);
    let report = wait_for(async {
        let source = Source::open(url, source).await.map_err(|error| not_open(url, &error))?;
        if source.is_cluster_node() {
            complain!(
                "store: {url} is a node of a Redis Cluster, and has only a part of the keys: run \
                 this command for each primary"
            );
        }
        let progress = Progress::new("migrate", source.keys());
        let copied = source.copy(&to, args.keep, counter(&progress)).await;
        progress.finish();
        copied.map_err(|error| match error {
            CopyError::Source(error) => {
                Failure::unreachable(format!("cannot read the Redis at {url}: {error}; {STAY}"))
            }
            CopyError::Store(TransactionError::Store(error)) if !error.is_refusal() => {
                Failure::unreachable(format!("{error}; {STAY}"))
            }
            refusal => Failure::refused(refusal.to_string()),
        })
    })??;
    show_refused(&report.written);
    say!("{}.", report.written);
    for line in report.left.lines() {
        say!("Left: {line}.");
    }
    verdict(report.written.refused + report.left.all(), report.evicted)
}

/// Why the options do not fit a Redis.
fn conflict(args: &MigrateArgs, url: &Url) -> Option<&'static str> {
    let has_authorities = args.from_tls_ca.is_some();
    let conflicts = [
        (args.serve.is_some(), "--serve moves only the clients of a memcached: leave it out"),
        (args.keys_from.is_some(), "--keys-from is only for a memcached: a Redis lists its keys"),
        (
            url.has_login() && args.from_login.is_some(),
            "both --from and --from-login have a login: leave one out",
        ),
        (
            url.is_tls() && !has_authorities,
            "rediss:// needs --from-tls-ca, a file with the authority of the certificate, such as \
             /etc/ssl/certs/ca-certificates.crt",
        ),
        (has_authorities && !url.is_tls(), "--from-tls-ca is for TLS: write rediss://"),
    ];
    conflicts.into_iter().find_map(|(applies, why)| applies.then_some(why))
}

fn not_open(url: &Url, error: &SourceError) -> Failure {
    let advice = match error {
        SourceError::Connection(why) if is_about_access(why) => "",
        SourceError::Connection(_) if url.is_tls() => "; check that it runs there with TLS",
        SourceError::Connection(_) => {
            "; check that it runs there. If it demands TLS, write rediss://"
        }
        SourceError::NoLogin => {
            "; --from-login names a file with a line `name:password` or `:password`"
        }
        _ => "",
    };
    // The library names the options of `client`.
    let error = error.to_string().replace(" --tls-", " --from-tls-");
    Failure::unreachable(format!("cannot read the Redis at {url}: {error}{advice}"))
}
