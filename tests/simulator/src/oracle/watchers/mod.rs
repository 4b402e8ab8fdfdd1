//! Checks the replies to watchers, as part of the [witness](super::witness).
//!
//! Each reply is compared with the events that the log should produce (see `changes`). A watcher
//! resumes from its last bookmark, so if every reply is correct, it receives each event once and in
//! order.
//!
//! | reply | requirement |
//! | --- | --- |
//! | events | it has exactly the matching events between the poll's position and the bookmark, and splits no transaction |
//! | a reply marked as current, or a page | it includes everything that any client had observed before the request |
//! | too old | the oldest available position is after the poll's, and a full history's worth of events has occurred since. Alternatively, that position is the event of a long hash that has since changed |
//! | a page | it has the items as of its revision |
//! | the position at which a watch begins | it is not before the entry from which the histories have values |
//!
//! The same rules apply to the change history that a server has loaded or holds at the end of the
//! run.

mod changes;

use model::item::{Event, EventId, Events};
use model::request::poll::{EventsPoll, EventsReply};
use model::request::watch::{ListItems, Page};
use raft::Index;

use super::Violation;
use super::versions::{LogPoint, Versions};
use crate::clock::true_ms;
use crate::history::{History, Moment, db_of, key_name};
use crate::watchers::{Held, Record, SEGMENTS, Step, Told};
use changes::Change;

pub(super) use changes::Changes;

/// A calm cluster reports an expiry within this time.
const EXPIRY_WITHIN_MS: u64 = 100;

/// Only a flipped bit makes a deadline so late.
const ROTTEN_MS: u64 = 1 << 61;

/// A rule that is broken, and how.
type Verdict = Result<(), (&'static str, String)>;

fn require(holds: bool, rule: &'static str, how: impl FnOnce() -> String) -> Verdict {
    if holds { Ok(()) } else { Err((rule, how())) }
}

/// The highest revision that a client had been told of, from each moment on.
#[derive(Default)]
pub(super) struct Known(Vec<(Moment, Index)>);

impl Known {
    /// Call it in the order of the moments.
    pub(super) fn note(&mut self, moment: Moment, revision: Index) {
        if self.0.last().is_none_or(|(_, last)| *last < revision) {
            self.0.push((moment, revision));
        }
    }

    fn at(&self, moment: Moment) -> Index {
        let before = &self.0[..self.0.partition_point(|(at, _)| *at < moment)];
        before.last().map_or(0, |(_, revision)| *revision)
    }
}

struct Judge<'a> {
    history: &'a History,
    record: &'a Record,
    changes: &'a Changes,
    versions: &'a Versions,
    /// What other clients have been told.
    acknowledged: &'a Known,
    /// What watchers have been told so far.
    watched: Known,
}

/// Checks all that `history` has of watches.
pub(super) fn check(
    history: &History,
    changes: &Changes,
    versions: &Versions,
    acknowledged: &Known,
) -> Result<(), Violation> {
    let record = &history.watched;
    let watched = Known::default();
    let mut judge = Judge { history, record, changes, versions, acknowledged, watched };
    for step in &record.steps {
        judge.step(step).map_err(|(rule, how)| {
            let watcher = step.watcher;
            let from = step.call.at / 1000;
            let to = step.ret.at / 1000;
            let asked = match &step.told {
                Told::Polled(poll, _) | Told::TooOld(poll, _) => format!("{poll:?}"),
                Told::Page(list, _) => format!("{list:?}"),
            };
            Violation::new(
                rule,
                format!("watcher {watcher} from {from} to {to} ms, {asked}: {how}"),
            )
        })?;
    }
    record.held.iter().try_for_each(|held| {
        judge.held(held).map_err(|(rule, how)| {
            let Held { host, applied, .. } = held;
            Violation::new(rule, format!("the history of h{host} at entry {applied}: {how}"))
        })
    })
}

impl Judge<'_> {
    fn step(&mut self, step: &Step) -> Verdict {
        let revision = match &step.told {
            Told::Polled(poll, polled) => {
                if poll.prefixes.is_empty() {
                    self.beginning(polled.through.revision)?;
                }
                self.events(step, poll, polled)?;
                self.end(step, poll, polled)?;
                self.expiries(step, poll, polled)?;
                // A place in the future comes back as the bookmark.
                if polled.through > poll.after { polled.through.whole_revision() } else { 0 }
            }
            Told::TooOld(poll, too_old) => {
                let oldest = too_old.oldest;
                require(oldest > poll.after, TOO_OLD, || format!("the oldest place is {oldest}"))?;
                let lost = self.changes.maybe_lost(oldest, step.ret.applied);
                if lost.is_some_and(|change| is_wanted(poll, change)) {
                    return Ok(());
                }
                return self.oldest(oldest, step.ret.applied, TOO_OLD);
            }
            Told::Page(list, page) => {
                self.is_current(step, EventId::end_of(page.revision))?;
                self.beginning(page.revision)?;
                self.page(step, list, page)?;
                page.revision
            }
        };
        self.watched.note(step.ret.moment, revision);
        Ok(())
    }

    /// Checks the revision after which a watch begins.
    fn beginning(&self, revision: Index) -> Verdict {
        let requested_at = self.changes.requested_at;
        let is_kept =
            !self.record.begins_without_values || requested_at.is_some_and(|at| at <= revision);
        require(is_kept, "a first watch loses nothing", || {
            format!("it begins at {revision}, and the values begin at {requested_at:?}")
        })
    }

    fn events(&self, step: &Step, poll: &EventsPoll, polled: &EventsReply) -> Verdict {
        let through = polled.through;
        require(through >= poll.after, GOES_BACK, || format!("the bookmark is {through}"))?;
        let last = EventId::end_of(step.ret.applied).max(poll.after);
        require(through <= last, "a bookmark is committed", || format!("{through}, not {last}"))?;
        let mut place = poll.after;
        for Event { id, .. } in polled.events() {
            let rule = match poll.after.revision > step.call.applied {
                true => "a watch from the future gets no earlier event",
                false => "events come once and in order",
            };
            require(id > place, rule, || format!("{id} comes after {place}"))?;
            place = id;
        }
        let changes = self.changes.between(poll.after, through).iter();
        let wanted = changes.filter(|change| is_wanted(poll, change));
        self.compare(polled.events(), wanted, "a bookmark passes no undelivered event")
    }

    /// Checks where an answer ends.
    fn end(&self, step: &Step, poll: &EventsPoll, polled: &EventsReply) -> Verdict {
        let through = polled.through;
        let is_split = !self.changes.between(through, EventId::end_of(through.revision)).is_empty();
        let last = self.changes.between(poll.after, through).last();
        let is_whole = !is_split || last.is_none_or(|last| last.due_ms.is_some());
        require(is_whole, "a transaction's events come together", || format!("up to {through}"))?;

        let newest = polled.events().last().map_or(0, |event| event.id.revision);
        let earlier = polled.events().filter(|event| event.id.revision < newest).count();
        let is_within = poll.count == 0 || earlier < poll.count as usize;
        require(is_within, "an answer keeps to its count", || format!("{earlier} and more"))?;
        match polled.is_current {
            true => self.is_current(step, through),
            false => {
                require(through > poll.after, "a watch gets further", || "it stays".to_owned())
            }
        }
    }

    fn is_current(&self, step: &Step, through: EventId) -> Verdict {
        let rule = "a current answer includes every acknowledged write";
        for (known, rule) in [(&self.watched, GOES_BACK), (self.acknowledged, rule)] {
            let known = known.at(step.call.moment);
            let how = || format!("it is through {through}, and entry {known} was known");
            require(through >= EventId::end_of(known), rule, how)?;
        }
        Ok(())
    }

    /// Checks when the expiries of a calm period have come.
    fn expiries(&self, step: &Step, poll: &EventsPoll, polled: &EventsReply) -> Verdict {
        let Some(since) = step.calm_since.filter(|_| !self.history.has_wrong_clocks) else {
            return Ok(());
        };
        let changes = self.changes.between(poll.after, polled.through).iter();
        let dues = changes.filter(|it| it.concerns(poll.db.into(), b"")).filter_map(|it| it.due_ms);
        let first_ms = dues.filter(|ms| *ms > true_ms(since) + EXPIRY_WITHIN_MS).min();
        let late_ms = first_ms.map_or(0, |ms| true_ms(step.ret.at).saturating_sub(ms));
        let rule = "an expiry is reported in time";
        require(late_ms <= EXPIRY_WITHIN_MS, rule, || format!("after {late_ms} ms"))
    }

    fn page(&self, step: &Step, list: &ListItems, page: &Page) -> Verdict {
        const RULE: &str = "a listing has the items of its revision";
        let id = EventId::end_of(page.revision);
        let offset_ms = self.changes.offset_at(page.revision);
        let is_whole = page.revision <= step.ret.applied && !page.has_more;
        require(is_whole, RULE, || format!("it is as of {id}; has more: {}", page.has_more))?;
        let is_wanted = |key| {
            let name = key_name(key);
            db_of(key) == u16::from(list.db)
                && name.starts_with(&list.prefix)
                && list.after.as_ref().is_none_or(|after| name > *after)
        };
        let items =
            self.versions.items(LogPoint::of(page.revision)).filter(|(key, _)| is_wanted(*key));
        let mut items: Vec<_> =
            items.map(|(key, it)| Change::set(id, key, it, offset_ms)).collect();
        items.sort_by(|one, other| one.event().key.cmp(other.event().key));
        self.compare(page.items(), items.iter(), RULE).map_err(|(_, how)| (RULE, how))
    }

    fn held(&self, held: &Held) -> Verdict {
        const RULE: &str = "a server keeps its history";
        self.oldest(held.oldest, held.applied, RULE)?;
        let changes = self.changes.between(held.oldest, EventId::end_of(held.applied));
        for id in &held.lost {
            let may_be_lost = self.changes.maybe_lost(*id, held.applied).is_some();
            require(may_be_lost, RULE, || format!("it has lost the fields of {id}"))?;
        }
        let changes = changes.iter().filter(|change| !held.lost.contains(&change.id()));
        self.compare(Events(&held.events), changes, "a history has no gap")
    }

    /// Checks that a server which has applied so many entries may have lost the events up to
    /// `oldest`.
    fn oldest(&self, oldest: EventId, applied: Index, rule: &'static str) -> Verdict {
        let (least, largest) = self.record.limits;
        let is_new = oldest == EventId::default();
        let was_unwatched = self.record.awaits_watch
            && self.changes.watched_at.is_none_or(|at| oldest.revision <= at);
        let had_none = least == 0 || was_unwatched || !self.changes.is_kept_at(oldest.revision);
        if is_new || (had_none && oldest == EventId::end_of(oldest.revision)) {
            return Ok(());
        }
        let lost = self.changes.between(EventId::default(), oldest).last();
        let kept = self.changes.between(oldest, EventId::end_of(applied));
        let bytes: usize = lost.into_iter().chain(kept).map(Change::recorded_bytes).sum();
        let how = || format!("it begins after {oldest}, with {bytes} bytes and room for {least}");
        require(bytes as u64 + largest / SEGMENTS > least, rule, how)
    }

    /// Compares events with those of the log. A missing one breaks the rule `gap`.
    fn compare<'a>(
        &self,
        mut told: Events<'_>,
        mut changes: impl Iterator<Item = &'a Change>,
        gap: &'static str,
    ) -> Verdict {
        loop {
            let told = told.next();
            let meant = changes.next().map(Change::event);
            let told =
                told.map(|event| match self.record.may_rot && event.deadline_ms > ROTTEN_MS {
                    true => Event { deadline_ms: 0, ..event },
                    false => event,
                });
            let rule = match (told, meant) {
                (None, None) => return Ok(()),
                _ if told == meant => continue,
                (_, Some(meant)) if told.is_none_or(|told| told.id > meant.id) => gap,
                _ => "events are those of the log",
            };
            return Err((rule, format!("{}, where the log has {}", words(told), words(meant))));
        }
    }
}

fn is_wanted(poll: &EventsPoll, change: &Change) -> bool {
    poll.prefixes.iter().any(|prefix| change.concerns(poll.db.into(), prefix))
}

const TOO_OLD: &str = "a watcher is too old only if it is";
const GOES_BACK: &str = "a watch never goes back in time";

fn words(event: Option<Event<'_>>) -> String {
    let Some(Event { id, kind, db, key, flags, cas, deadline_ms, value, .. }) = event else {
        return "nothing".to_owned();
    };
    let key = key.escape_ascii();
    let value = value[..value.len().min(24)].escape_ascii();
    format!(
        "{id} {} {db}:{key} = {value} (flags {flags}, cas {cas}, until {deadline_ms})",
        kind.name()
    )
}
