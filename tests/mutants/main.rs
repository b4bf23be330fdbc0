//! The simulator has to prove itself: bugs are put back on purpose, one at a time, and each must be
//! found within so many seeds. The table that this prints says by which check, and after how many.
//!
//! A release knows none of them: see [`nearstate::store::mutant`]. `NEARSTATE_MUTANT=NoHoldDown`
//! looks for one only, and says of all seeds whether they find it, and how.

use nearstate::store::mutant::AnyMutant::{self, Early};
use nearstate::store::mutant::Mutant;
use nearstate_sim::evidence::Violation;
use nearstate_sim::{
    Aim, Followers, FunctionScenario, Options, Profile, simulate, simulate_edge, simulate_function,
    simulate_together, simulate_with_followers,
};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering};

/// What a bug needs to do harm: whether nodes have disks, what the cluster is used for, and what
/// faults aim at.
#[derive(Clone, Copy, Debug)]
struct Needs(bool, Load, Aim);

#[derive(Clone, Copy, Debug)]
enum Load {
    /// Followers read at their owners, so the other ways of reading get all the load.
    Of(Profile),
    AtFollowers(Profile, Followers),
    /// The scenario with this name.
    Function(&'static str),
    Edge,
    Together,
}

const REGISTERS: Needs = Needs(false, Load::Of(Profile::Registers), Aim::Anything);
const DISKS: Needs = Needs(true, Load::Of(Profile::Registers), Aim::Anything);
const PACKETS: Needs = Needs(false, Load::Of(Profile::Packets), Aim::Anything);
const VOTES: Needs = Needs(true, Load::Of(Profile::Registers), Aim::Votes);
const LEASES: Needs = Needs(true, Load::Of(Profile::Registers), Aim::Leases);
const DISTANCE: Needs = Needs(true, Load::Of(Profile::Registers), Aim::Distance);
const LIFETIMES: Needs = Needs(true, Load::Of(Profile::Registers), Aim::Lifetimes);
const MOVES: Needs = Needs(false, Load::Of(Profile::Registers), Aim::Moves);
const NAMES: Needs = Needs(true, Load::Of(Profile::Registers), Aim::Names);
const OPERATORS: Needs = Needs(false, Load::Of(Profile::Registers), Aim::Operators);
const UPGRADES: Needs = Needs(false, Load::Of(Profile::Packets), Aim::Upgrades);
const RESTORED: Needs = Needs(true, Load::Of(Profile::Registers), Aim::Operators);
const SIGNATURES: Needs = Needs(false, Load::Function("ips"), Aim::Anything);
const CONNECTIONS: Needs = Needs(false, Load::Function("connections"), Aim::Anything);
const SERVER_NAT: Needs = Needs(false, Load::Function("server-nat"), Aim::Anything);
const EDGE: Needs = Needs(false, Load::Edge, Aim::Anything);
const TOGETHER: Needs = Needs(false, Load::Together, Aim::Anything);
const TROUBLED: Load = Load::AtFollowers(Profile::Registers, Followers::Troubled);
const HOLDERS: Needs = Needs(false, TROUBLED, Aim::Anything);
const DRIFTING_HOLDERS: Needs = Needs(true, TROUBLED, Aim::Leases);
const MOVING_HOLDERS: Needs = Needs(false, TROUBLED, Aim::Moves);
const CALM_HOLDERS: Needs =
    Needs(false, Load::AtFollowers(Profile::Registers, Followers::Reading), Aim::Lifetimes);
const HOLDING_PIPES: Needs =
    Needs(false, Load::AtFollowers(Profile::Packets, Followers::Reading), Aim::Anything);

/// A bug, where it stands in the list of faults that they were chosen from, what it needs, and a
/// seed that found it.
const MUTANTS: &[(u8, AnyMutant, Needs, u64)] = &[
    (1, Early(Mutant::AnswersBeforeQuorum), REGISTERS, 1),
    (2, Early(Mutant::AnswersBeforeSync), DISKS, 1),
    (3, Early(Mutant::VotesBeforeSync), VOTES, 11),
    (4, Early(Mutant::CommitsWithoutQuorum), REGISTERS, 5),
    (5, Early(Mutant::LeaseFromAnswer), DISTANCE, 56),
    (6, Early(Mutant::LeaseBeforeRead), REGISTERS, 2),
    (7, Early(Mutant::NoMargin), LEASES, 29),
    (8, Early(Mutant::NoSlotCheck), REGISTERS, 25),
    (9, Early(Mutant::EndlessGrant), REGISTERS, 2),
    (10, Early(Mutant::WipedNodeVotes), REGISTERS, 23),
    (11, Early(Mutant::IdsAgain), REGISTERS, 1),
    (12, Early(Mutant::RetryTakesEffect), REGISTERS, 2),
    (13, Early(Mutant::NoHoldDown), REGISTERS, 2),
    (14, Early(Mutant::ExpiresTwice), LIFETIMES, 2),
    (15, Early(Mutant::SnapshotWithoutTimers), REGISTERS, 28),
    (16, Early(Mutant::SharesPorts), REGISTERS, 6),
    (17, Early(Mutant::ResetCuts), PACKETS, 2),
    (18, Early(Mutant::AdoptsStrangers), PACKETS, 1),
    (19, Early(Mutant::Rehashes), PACKETS, 2),
    (20, Early(Mutant::MovesEntriesOnly), MOVES, 16),
    (21, Early(Mutant::SwallowsSyncError), VOTES, 2),
    (22, Early(Mutant::TakesAnyName), NAMES, 6),
    (23, Early(Mutant::SilenceIsNothing), OPERATORS, 8),
    (24, Early(Mutant::MarksInMemory), OPERATORS, 1),
    (25, Early(Mutant::NeverForgets), OPERATORS, 9),
    (26, Early(Mutant::TrustsOldFiles), RESTORED, 72),
    (27, Early(Mutant::VisitorsVote), OPERATORS, 5),
    (28, Early(Mutant::KeepsOldSettings), PACKETS, 2),
    (29, Early(Mutant::RaisesUnasked), UPGRADES, 4),
    (30, Early(Mutant::RenumbersAddresses), PACKETS, 1),
    (31, Early(Mutant::SharesClient), PACKETS, 1),
    (33, AnyMutant::KernelSkipsLease, PACKETS, 2),
    (34, AnyMutant::KernelSkipsStamps, PACKETS, 2),
    (35, AnyMutant::KernelSkipsEpoch, PACKETS, 2),
    (36, AnyMutant::LeavesUncommitted, SIGNATURES, 1),
    (37, AnyMutant::NoClamp, HOLDERS, 1),
    (38, AnyMutant::NoGate, HOLDERS, 1),
    (39, AnyMutant::NoFloor, HOLDERS, 3),
    (40, AnyMutant::GateEndsWithRole, HOLDERS, 35),
    (41, AnyMutant::MarksAfterAnswer, HOLDERS, 1),
    (42, AnyMutant::WriteIgnoresMarks, HOLDERS, 1),
    (43, AnyMutant::RestartForgotten, HOLDERS, 3),
    (44, AnyMutant::MissesAnswered, HOLDING_PIPES, 1),
    (45, AnyMutant::MovesNotGated, MOVING_HOLDERS, 1),
    (46, AnyMutant::GateWithoutMargin, DRIFTING_HOLDERS, 7),
    (47, AnyMutant::ReplicaLeaseFromAnswer, HOLDERS, 2),
    (48, AnyMutant::HoldersSendNoNotes, CALM_HOLDERS, 1),
    (49, AnyMutant::CacheWithoutTenant, TOGETHER, 15),
    (51, AnyMutant::AcknowledgesBeforeCommit, EDGE, 3),
    (52, AnyMutant::GivesLabelTwice, EDGE, 2),
    (55, AnyMutant::YoungIsShortLived, CONNECTIONS, 2),
    (56, AnyMutant::AnyPipeDefersHandshake, CONNECTIONS, 1),
    (57, AnyMutant::OpenerDefersAfterSettling, CONNECTIONS, 32),
    (58, AnyMutant::FinsIgnoreTag, CONNECTIONS, 1),
    (59, AnyMutant::SynKeepsTag, CONNECTIONS, 1),
    (60, AnyMutant::SynRestartsOpenEntry, CONNECTIONS, 1),
    (61, AnyMutant::AnswerEstablishes, CONNECTIONS, 1),
    (62, AnyMutant::DropsOnAssumedAbsence, HOLDING_PIPES, 6),
    (63, AnyMutant::KernelOmitsAcknowledgement, CONNECTIONS, 2),
    (64, AnyMutant::KernelOmitsFin, CONNECTIONS, 2),
    (65, AnyMutant::YoungLineOutlastsSettling, CONNECTIONS, 2),
    (66, AnyMutant::PortOfOtherSlot, SERVER_NAT, 12),
    (67, AnyMutant::FinLeavesUncommitted, SIGNATURES, 1),
];
/// Seeds within which each has to be found once the one above finds it no more, unless
/// `NEARSTATE_MUTANT_SEEDS` says otherwise. About one seed in a hundred finds the rarest bug.
const BUDGET: u64 = 600;

fn budget() -> u64 {
    let asked = std::env::var("NEARSTATE_MUTANT_SEEDS").ok();
    asked.map_or(BUDGET, |asked| asked.parse().expect("a number of seeds"))
}

fn name_of(mutant: AnyMutant) -> String {
    match mutant {
        Early(mutant) => format!("{mutant:?}"),
        _ => format!("{mutant:?}"),
    }
}

/// What finds a bug in a seed, if anything does that finds nothing without the bug.
fn found_by(mutant: AnyMutant, needs: Needs, seed: u64) -> Option<Violation> {
    let found = broken_with(Some(mutant), needs, seed)?;
    broken_with(None, needs, seed).is_none().then_some(found)
}

/// What is broken in a seed, with a bug or without.
fn broken_with(
    mutant: Option<AnyMutant>,
    Needs(disks, load, aim): Needs,
    seed: u64,
) -> Option<Violation> {
    let options = Options {
        durable: Some(disks),
        aim: Some(aim),
        faulty_ns: 5_000_000_000,
        ..Options::default()
    };
    let simulated = catch_unwind(AssertUnwindSafe(|| {
        AnyMutant::set(mutant);
        let with = |profile, followers| {
            let options = Options { profile: Some(profile), ..options.clone() };
            simulate_with_followers(seed, &options, followers)
        };
        match load {
            Load::Of(profile) => with(profile, Followers::Idle),
            Load::AtFollowers(profile, followers) => with(profile, followers),
            Load::Edge => simulate_edge(seed, &options),
            Load::Together => simulate_together(seed, &options),
            Load::Function(name) => {
                let scenario = FunctionScenario::all().iter().find(|it| it.name() == name);
                simulate_function(seed, &options, *scenario.expect("the scenario exists"))
            }
        }
    }));
    AnyMutant::set(None);
    match simulated {
        Ok(outcome) => outcome.expect("there is room for tables").violations.into_iter().next(),
        // The program's own checks count as well.
        Err(_) => Some(Violation { property: "assertion", text: "a process panicked".into() }),
    }
}

/// Does all the work there is, a piece a processor at a time.
fn in_parallel<T: Sync>(work: &[T], each: impl Fn(&T) + Sync) {
    let next = AtomicUsize::new(0);
    let take = || {
        while let Some(piece) = work.get(next.fetch_add(1, Ordering::SeqCst)) {
            each(piece);
        }
    };
    std::thread::scope(|scope| {
        for _ in 0..std::thread::available_parallelism().map_or(1, usize::from) {
            scope.spawn(take);
        }
    });
}

/// Says of one bug which seeds find it, and how.
fn look_for(name: &str) {
    let known = |(_, mutant, ..): &&(u8, AnyMutant, Needs, u64)| name == name_of(*mutant);
    let (_, mutant, needs, _) = MUTANTS.iter().find(known).expect("a bug of the list");
    let seeds: Vec<u64> = (1..=budget()).collect();
    let found = AtomicUsize::new(0);
    in_parallel(&seeds, |seed| {
        if let Some(Violation { property, text }) = found_by(*mutant, *needs, *seed) {
            println!("seed {seed}: {property}: {text}");
            found.fetch_add(1, Ordering::SeqCst);
        }
    });
    let found = found.into_inner();
    println!("{name}: found by {found} of {} seeds", seeds.len());
    assert!(found > 0, "{name} is not found");
}

#[test]
fn a_bug_of_the_log_of_the_leases_and_of_the_packet_path_is_found() {
    let chosen = [Mutant::AnswersBeforeQuorum, Mutant::EndlessGrant, Mutant::AdoptsStrangers];
    find_all(|mutant| chosen.map(Early).contains(mutant));
}

#[test]
#[ignore = "long: .ci/long mutants"]
fn every_bug_that_is_put_back_is_found() {
    if let Ok(name) = std::env::var("NEARSTATE_MUTANT") {
        return look_for(&name);
    }
    find_all(|_| true);
}

/// Searches for each chosen bug, and prints a row of the table for it.
fn find_all(is_chosen: impl Fn(&AnyMutant) -> bool) {
    let chosen: Vec<_> = MUTANTS.iter().filter(|(_, mutant, ..)| is_chosen(mutant)).collect();
    let missed = Mutex::new(Vec::new());
    in_parallel(&chosen, |(number, mutant, needs, first)| {
        let mut seeds = core::iter::once(*first)
            .chain((1..=budget()).filter(|seed| seed != first))
            .map(|seed| (seed, found_by(*mutant, *needs, seed)));
        match seeds.find_map(|(seed, found)| Some((seed, found?))) {
            Some((seed, found)) => {
                println!("| {number} | `{}` | {} | {seed} |", name_of(*mutant), found.property);
            }
            None => missed.lock().unwrap().push(*mutant),
        }
    });
    let missed = missed.into_inner().unwrap();
    assert!(missed.is_empty(), "not found within {} seeds: {missed:?}", budget());
}

#[test]
#[ignore = "long: .ci/long mutants"]
fn without_a_bug_nothing_is_found() {
    for durable in [false, true] {
        let options = Options { durable: Some(durable), ..Options::default() };
        let outcome = simulate(0, &options).unwrap();
        assert_eq!(outcome.violations, []);
    }
}
