//! The permit rules hold, and the model checker finds each planted bug.

use super::{Bug, EXCLUSIVE, NO_RESUME, NO_TAKEOVER, Takeover};
use crate::models::check::{self, is_long};

const ELECTION: Takeover =
    Takeover { bug: Bug::None, elections: 1, changes: 0, property: EXCLUSIVE };
const CHANGES: Takeover = Takeover { elections: 0, changes: 2, ..ELECTION };

fn finds(model: Takeover, bugs: &[Bug]) {
    for bug in bugs.iter().copied() {
        println!("{bug:?}");
        check::breaks(Takeover { bug, ..model }, EXCLUSIVE);
    }
}

#[test]
fn tk1_no_permit_outlasts_a_takeover_across_elections() {
    let model = if is_long() { Takeover { elections: 2, ..ELECTION } } else { ELECTION };
    assert!(check::holds(model).states >= 1_000);
}

#[test]
fn tk1_no_permit_outlasts_a_takeover_while_the_wait_changes() {
    let model = if is_long() { Takeover { elections: 1, ..CHANGES } } else { CHANGES };
    assert!(check::holds(model).states >= 1_000);
}

#[test]
fn the_model_reaches_a_takeover_and_a_resumed_holder() {
    for property in [NO_TAKEOVER, NO_RESUME] {
        check::breaks(Takeover { property, ..ELECTION }, property);
    }
}

#[test]
fn permit_rule_1_is_necessary() {
    finds(ELECTION, &[Bug::CountsFromResponse, Bug::NoMargin]);
}

#[test]
fn permit_rule_2_is_necessary() {
    finds(ELECTION, &[Bug::GrantsWithoutQuorum, Bug::GrantsBeforeCatchingUp]);
}

#[test]
fn permit_rule_3_is_necessary() {
    finds(ELECTION, &[Bug::GrantsAfterDeciding, Bug::ForgetsDecisionOnTimeout]);
}

#[test]
fn permit_rule_4_is_necessary() {
    finds(ELECTION, &[Bug::TakeoverInAnyTerm, Bug::NewLeaderDoesNotWait]);
}

#[test]
fn permit_rule_5_is_necessary() {
    let bugs = [
        Bug::TakeoverIgnoresWait,
        Bug::RaisesBeforeCommit,
        Bug::LowersAfterCommit,
        Bug::WaitsAreNotNumbered,
    ];
    finds(CHANGES, &bugs);
}
