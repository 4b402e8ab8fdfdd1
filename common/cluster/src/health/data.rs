//! [Health checks](super) for data that is at risk or missing: backups, migrations from Redis, and
//! blocking pops whose delivery is in doubt.

use model::settings::{EVICT_DATABASES, Shown, default_of};

use base::os::time::format_duration;

use super::finding::{Finding, Kind};
use crate::control::Backups;
use crate::status::Status;

// Scheduled backups.

/// The lag above which the log stored with the backups is reported as outdated.
const LOG_LATE_AFTER_SECS: u64 = 5 * 60;

/// The minimum time that a new schedule is given to produce its first backup.
const FIRST_BACKUP_GRACE_SECS: u64 = 60;

const BACKUP_ADVICE: &str = "free up space at the backup destination, or give the servers write access to it; see \
     `scheduled backup` in their server.log. The servers retry automatically";

pub(super) fn check_backups(status: &Status) -> Vec<Finding> {
    // A server only knows about the backups that it wrote itself, so all reports are needed.
    if !status.has_all_reports() {
        return Vec::new();
    }
    let found = match status.backups() {
        None => [check_unscheduled(status), None],
        Some(backups) => {
            let newest = check_newest_backup(status, &backups).or_else(|| check_copies(status));
            [newest, check_backup_log(status.at_ms, &backups)]
        }
    };
    found.into_iter().flatten().collect()
}

/// Reports that no backups are scheduled, unless the store is empty or is a cache.
fn check_unscheduled(status: &Status) -> Option<Finding> {
    let said = status.leader()?.said.as_ref()?;
    let protects = |it: &Shown| it.name == EVICT_DATABASES && it.value != default_of(&it.name);
    let is_cache = said.condition.evicts && !status.settings.iter().any(protects);
    (said.keys > 0 && !is_cache).then(|| {
        Finding::new(
            Kind::NoBackups,
            "no backups are scheduled, and replicas do not protect against accidental \
                 deletion",
            "name a directory or a bucket in the backup-to setting; `store config` shows \
                 the settings",
        )
    })
}

/// Reports that the newest backup is overdue, or that attempts to write one are failing.
fn check_newest_backup(status: &Status, backups: &Backups) -> Option<Finding> {
    let every = format_duration(backups.every_secs);
    let scheduled = || status.live().filter_map(|(.., said)| Some((said, said.backups.as_ref()?)));
    let (is_late, state) = match backups.last_ms {
        Some(last_ms) => {
            let age = format_duration(status.at_ms.saturating_sub(last_ms) / 1000);
            (backups.are_late(status.at_ms), format!("the last backup is {age} old"))
        }
        None => {
            let within_secs = backups.every_secs.saturating_mul(2).max(FIRST_BACKUP_GRACE_SECS);
            let is_late = scheduled().any(|(said, _)| said.uptime_secs > within_secs);
            (is_late, "there is no backup yet".to_owned())
        }
    };
    // The leader assigns backups to servers that have not failed, so a server that failed once may
    // keep reporting that old failure. It only shows a current problem if all servers report one,
    // or if the backup is late or missing.
    let all_fail = scheduled().all(|(_, own)| own.failed.is_some());
    let cause = format!("{state}, and one is due every {every}");
    match &backups.failed {
        Some(why) if all_fail || is_late || backups.last_ms.is_none() => {
            let is_old = is_late && backups.last_ms.is_some();
            let kind = if is_old { Kind::BackupOld } else { Kind::BackupFailing };
            Some(Finding::new(
                kind,
                format!("{cause}; the latest attempt failed: {why}"),
                BACKUP_ADVICE,
            ))
        }
        _ => is_late.then(|| Finding::new(Kind::BackupOld, cause, BACKUP_ADVICE)),
    }
}

/// Reports a server that has a backup location of its own, and can no longer write to it. That
/// location then holds only old backups.
fn check_copies(status: &Status) -> Option<Finding> {
    status.live().find_map(|(name, _, said)| {
        let own = said.backups.as_ref().filter(|it| it.is_unshared && it.are_late(status.at_ms))?;
        let age = format_duration(status.at_ms.saturating_sub(own.last_ms?) / 1000);
        let why = own.failed.as_ref()?;
        let cause = format!(
            "{name} has a backup directory of its own, and the last backup there is {age} old; \
             the latest attempt failed: {why}"
        );
        Some(Finding::new(Kind::BackupFailing, cause, BACKUP_ADVICE).with_node(name))
    })
}

/// Reports that the copy of the log that is stored with the backups lags too far behind.
fn check_backup_log(now_ms: u64, backups: &Backups) -> Option<Finding> {
    // If no log has been stored yet, measure the lag from the last backup.
    let ends_ms = Some(backups.log_ms?).filter(|ms| *ms > 0).or(backups.last_ms)?;
    let age_secs = now_ms.saturating_sub(ends_ms) / 1000;
    (age_secs > LOG_LATE_AFTER_SECS).then(|| {
        Finding::new(
            Kind::BackupLogOld,
            format!(
                "the log stored with the backups is missing the last {}",
                format_duration(age_secs)
            ),
            "see `the log beside the backups` in the leader's server.log: a restore would \
                 be missing the writes from this period",
        )
    })
}

// Redis data that was not imported: files that were not loaded, and interrupted migrations.

pub(super) fn check_migrations(status: &Status) -> Vec<Finding> {
    let with_foreign_files = status.live().filter(|(.., said)| said.condition.foreign_redis_files);
    let files = with_foreign_files.map(|(name, ..)| {
        let cause = format!("{name} found Redis files that it has neither loaded nor written");
        let advice = "its log lists the files: if you need their data, import it with the migrate \
             command; then move the files away";
        Finding::new(Kind::RedisFilesNotLoaded, cause, advice).with_node(name)
    });
    let stuck = status.live().find(|(.., said)| said.condition.no_way_back).map(|(name, ..)| {
        let cause = "the Redis that this store replaced would no longer be able to load the data"
            .to_owned();
        let advice = format!(
            "the log of {name} says what that Redis does not support: remove it before you \
                 switch back"
        );
        Finding::new(Kind::NoWayBack, cause, advice).with_node(name)
    });
    files.chain(stuck).chain(check_unfinished_migration(status)).collect()
}

fn check_unfinished_migration(status: &Status) -> Vec<Finding> {
    let newest = status.live().map(|(.., said)| said).max_by_key(|said| said.applied_index);
    let bits = newest.map_or(0, |said| said.condition.unfinished_moves);
    // Name the database only if there is exactly one. The highest bit can stand for several.
    let place = match bits.count_ones() {
        0 => return Vec::new(),
        1 if bits.leading_zeros() > 0 => format!(" into database {}", bits.trailing_zeros()),
        _ => String::new(),
    };
    let cause = format!(
        "a migration from Redis{place} ended before its switch: the copy may be missing \
             writes, and its items do not expire"
    );
    vec![Finding::new(
        Kind::MoveUnfinished,
        cause,
        "turn expiry back on with `store migrate --repair`",
    )]
}

// Jobs that may have been lost with a node.

pub(super) fn check_queues(status: &Status) -> Vec<Finding> {
    let newest = status.live().map(|(.., said)| said).max_by_key(|said| said.applied_index);
    let pops = match newest.map_or(0, |said| said.condition.pops_in_doubt) {
        0 => return Vec::new(),
        1 => "1 blocking pop is".to_owned(),
        count => format!("{count} blocking pops are"),
    };
    let cause = format!(
        "{pops} in doubt: a node was lost before it could confirm that a client received \
             the reply"
    );
    let advice = "in a Redis client, list them with `INDOUBT LIST`, then put them back with `INDOUBT \
         RETURN *` or discard them with `INDOUBT DROP *`; the setting return-in-doubt puts \
         such jobs back automatically";
    vec![Finding::new(Kind::PopsInDoubt, cause, advice)]
}
