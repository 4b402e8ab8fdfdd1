//! Temporary faults of individual hosts. They stay active while the operator works, and each ends
//! on its own.

use std::time::{Duration, Instant};

use support::errors::Call;
use support::starved::Starved;

use super::site::Site;
use crate::nemesis::dice::Dice;

/// Longer than clients wait.
const HANG_MS: i32 = 7000;

#[derive(Clone, Copy, PartialEq, Debug)]
pub(super) enum Fault {
    Kill,
    Freeze,
    Cut,
    /// The host sends to the others, but does not hear them.
    Deaf,
    SlowDisk,
    HangingDisk,
    FullDisk,
    SlowCpu,
    /// The name of a pod does not lead to it.
    StaleName,
}

impl Fault {
    pub(super) fn draw(dice: &mut Dice) -> Fault {
        use Fault::{Cut, Deaf, Freeze, FullDisk, HangingDisk, Kill, SlowCpu, SlowDisk};
        let all = [Kill, Kill, Freeze, Cut, Deaf, SlowDisk, HangingDisk, FullDisk, SlowCpu];
        dice.pick(&all).unwrap()
    }
}

struct Active {
    host: usize,
    fault: Fault,
    until: Instant,
    _starved: Option<Starved>,
}

#[derive(Default)]
pub(super) struct Faults(Vec<Active>);

impl Faults {
    pub(super) fn affect(&self, host: usize) -> bool {
        self.0.iter().any(|active| active.host == host)
    }

    pub(super) fn begin(&mut self, site: &mut Site, host: usize, fault: Fault, length: Duration) {
        site.note_at(host, &format!("{fault:?} for up to {length:?}"));
        let victim = &mut site.hosts[host];
        let starve = || Starved::new(victim.pid(), Duration::from_millis(90));
        let starved = (fault == Fault::SlowCpu).then(starve);
        self.0.push(Active { host, fault, until: Instant::now() + length, _starved: starved });
        match fault {
            Fault::Kill => victim.kill(),
            Fault::Freeze => victim.freeze(),
            Fault::Cut | Fault::Deaf => self.update_cuts(site),
            Fault::SlowDisk => victim.volume.delay(&[Call::Sync], 200, None),
            Fault::HangingDisk => victim.volume.delay(&[Call::Write, Call::Sync], HANG_MS, None),
            Fault::FullDisk => victim.volume.fill(),
            Fault::SlowCpu | Fault::StaleName => {}
        }
    }

    pub(super) fn end_due(&mut self, site: &mut Site) {
        let now = Instant::now();
        for Active { host, fault, .. } in
            Vec::from_iter(self.0.extract_if(.., |it| it.until <= now))
        {
            site.note_at(host, &format!("{fault:?} ends"));
            let victim = &site.hosts[host];
            match fault {
                Fault::Kill => site.start(host),
                Fault::Freeze => victim.thaw(),
                Fault::Cut | Fault::Deaf => self.update_cuts(site),
                Fault::SlowDisk | Fault::HangingDisk => victim.volume.heal(),
                Fault::FullDisk => victim.volume.free(),
                Fault::SlowCpu => {}
                Fault::StaleName => site.resolve(host, Some(victim.ip)),
            }
        }
    }

    pub(super) fn end_all(&mut self, site: &mut Site) {
        self.0.iter_mut().for_each(|active| active.until = Instant::now());
        self.end_due(site);
    }

    fn update_cuts(&self, site: &Site) {
        let has = |host, fault| self.0.iter().any(|it| it.host == host && it.fault == fault);
        let all = || 0..site.hosts.len();
        let pairs = all().flat_map(|from| all().map(move |to| (from, to)));
        site.cut(pairs.filter(|&(from, to)| {
            has(from, Fault::Cut) || has(to, Fault::Cut) || has(to, Fault::Deaf)
        }));
    }
}
