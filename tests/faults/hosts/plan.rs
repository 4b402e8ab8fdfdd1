//! Derives a setup and a sequence of steps from a seed.

use crate::nemesis::dice::Dice;

/// The steps of a run on several hosts.
const STEPS: usize = 4;

/// The steps of a single host before it grows.
const STEPS_ALONE: usize = 2;

/// The size of the volumes in a run that fills them.
pub(super) const SMALL_VOLUME_MIB: u32 = 96;

/// How the cluster comes about.
#[derive(Clone, Copy, PartialEq, Debug)]
pub(super) enum Origin {
    /// The same command on three hosts.
    Joined,
    /// One host, which two others join later.
    Grown,
    /// Three hosts of the last release, which are then upgraded.
    Upgraded,
    /// Three hosts with the Helm chart's options: they have names, and their addresses change.
    Pods,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Setup {
    pub(super) origin: Origin,
    pub(super) password: bool,
    pub(super) tls: bool,
    pub(super) sentinel: bool,
    pub(super) cluster_clients: bool,
    /// Only the guide's two UDP ports are open between the hosts.
    pub(super) firewall: bool,
    pub(super) standbys: usize,
    pub(super) volume_mib: u32,
}

/// The function of the same name in `steps` describes each one.
#[derive(Clone, Copy, PartialEq, Debug)]
pub(super) enum Step {
    Storm,
    FailMinority,
    FailInTurn,
    SlowSync,
    PowerCut,
    FillVolumes,
    RestartHosts,
    RestartNodes,
    ReplaceProgram,
    ChangeLogins,
    Grow,
    LoseVolume,
    ReplaceHost,
    PutVolumeBack,
    Switchover,
    RecoverByMistake,
    Rehearse,
    LoseRegion,
    Reshard,
}

const ON_ANY_HOSTS: &[Step] = &[
    Step::Storm,
    Step::SlowSync,
    Step::PowerCut,
    Step::FillVolumes,
    Step::RestartHosts,
    Step::RestartNodes,
    Step::ReplaceProgram,
    Step::ChangeLogins,
];

const ON_THREE_HOSTS: &[Step] = &[
    Step::Storm,
    Step::FailMinority,
    Step::FailMinority,
    Step::FailInTurn,
    Step::LoseVolume,
    Step::ReplaceHost,
    Step::PutVolumeBack,
];

const WITH_STANDBYS: &[Step] =
    &[Step::Switchover, Step::Switchover, Step::RecoverByMistake, Step::Rehearse, Step::LoseRegion];

pub(super) struct Plan {
    pub(super) setup: Setup,
    /// Each step has its own dice, so the timing of one does not change the next.
    pub(super) steps: Vec<(Step, Dice)>,
}

impl Plan {
    /// Unless `only` is empty, the plan has only steps that it names.
    pub(super) fn draw(seed: u64, only: &str) -> Plan {
        let mut dice = Dice::new(seed);
        // Any four seeds in a row have all origins.
        let origin =
            [Origin::Upgraded, Origin::Joined, Origin::Grown, Origin::Pods][seed as usize % 4];
        let standbys = match origin {
            Origin::Pods => 0,
            Origin::Joined => 1 + dice.below(3) as usize,
            Origin::Grown | Origin::Upgraded => dice.below(3) as usize,
        };
        let mut draw = |kinds: &[&[Step]], count| {
            let mut kinds = kinds.concat();
            kinds.retain(|step| only.is_empty() || only.contains(&format!("{step:?}")));
            Vec::from_iter((0..count).filter_map(|_| dice.pick(&kinds)))
        };
        let mut steps = Vec::new();
        if origin == Origin::Grown {
            steps = draw(&[ON_ANY_HOSTS], STEPS_ALONE);
            steps.push(Step::Grow);
        }
        let regional = if standbys > 0 { WITH_STANDBYS } else { &[] };
        steps.extend(draw(&[ON_ANY_HOSTS, ON_THREE_HOSTS, regional, regional], STEPS));

        // Further shards would lack the changed logins, and need large volumes and more open ports.
        let shards = origin != Origin::Pods
            && if only.is_empty() { seed % 3 == 2 } else { only.contains("Reshard") };
        if shards {
            steps.retain(|step| ![Step::ChangeLogins, Step::FillVolumes].contains(step));
            steps.push(Step::Reshard);
        }
        let setup = Setup {
            origin,
            password: !dice.one_in(4),
            tls: dice.one_in(3),
            sentinel: !dice.one_in(4),
            cluster_clients: dice.one_in(3),
            firewall: dice.one_in(2) && !shards,
            standbys,
            volume_mib: if steps.contains(&Step::FillVolumes) { SMALL_VOLUME_MIB } else { 1024 },
        };
        let steps = steps.into_iter().map(|step| (step, Dice::new(dice.below(u64::MAX))));
        Plan { setup, steps: steps.collect() }
    }
}
