//! A model of permits and takeovers: one holder, and up to three leaders that follow one another.
//!
//! Time is stored as ages, which saturate, so the model needs no horizon. Every message can be delayed or lost. A deposed
//! leader never learns that it was deposed, and its proposals can reach a later leader. The holder's clock is slow: its
//! permits last [`DRIFT`] longer than they should.

mod rules;

use stateright::{Model, Property};

const SHORT: u8 = 2;
const LONG: u8 = 4;
const DRIFT: u8 = 1;
/// Nothing depends on an age beyond this one.
const OLD: u8 = LONG + DRIFT;

pub const EXCLUSIVE: &str = "the holder does not act after a takeover";
pub const NO_TAKEOVER: &str = "the session is never taken over";
pub const NO_RESUME: &str = "a paused holder never continues after an election";

/// A planted bug.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Bug {
    None,
    CountsFromResponse,
    NoMargin,
    GrantsWithoutQuorum,
    GrantsBeforeCatchingUp,
    GrantsAfterDeciding,
    ForgetsDecisionOnTimeout,
    TakeoverInAnyTerm,
    NewLeaderDoesNotWait,
    TakeoverIgnoresWait,
    RaisesBeforeCommit,
    LowersAfterCommit,
    WaitsAreNotNumbered,
}

#[derive(Clone, Copy, Debug)]
pub struct Takeover {
    pub bug: Bug,
    pub elections: u8,
    /// How often the holder may change its wait.
    pub changes: u8,
    pub property: &'static str,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Request {
    Sent,
    Noted(u8),
    Confirmed(u8),
    Granted,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
enum Proposal {
    #[default]
    None,
    /// On its way to a leader, with the wait that was observed.
    Sent(u8),
    /// In the log and valid in its term, but not committed.
    Appended(u8),
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
struct Leader {
    silence: u8,
    has_decided: bool,
    proposal: Proposal,
    has_caught_up: bool,
    knows_end: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct State {
    term: u8,
    leaders: [Leader; 3],
    /// The committed state: the session's wait, the number of that wait, and whether the session was taken over.
    wait: u8,
    seq: u8,
    has_ended: bool,
    /// The request in flight and its age.
    request: Option<(Request, u8)>,
    /// The age of the last granted request.
    permit: u8,
    holder_wait: u8,
    /// The waits that the holder has proposed and that are not applied yet, by number.
    proposed: [Option<u8>; 3],
    changes: u8,
    has_resumed: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    Tick,
    Ask,
    Note(u8),
    Advance,
    Decide(u8, u8),
    Append(u8),
    Commit(u8),
    /// The proposal is withdrawn, or removed from the log.
    Lose(u8),
    /// The leader accepts requests again.
    Resolve(u8),
    Elect,
    CatchUp,
    ProposeWait(u8),
    ApplyWait(u8),
    LearnWait,
}

impl State {
    fn acts(&self) -> bool {
        self.permit < self.holder_wait + DRIFT
    }
}

impl Takeover {
    fn has(&self, bug: Bug) -> bool {
        self.bug == bug
    }

    fn advance(&self, state: &mut State) -> Option<()> {
        let (request, age) = state.request?;
        let next = match request {
            Request::Sent => return None,
            Request::Noted(term) => (term == state.term || self.has(Bug::GrantsWithoutQuorum))
                .then_some(Request::Confirmed(term))?,
            Request::Confirmed(term) => {
                let leader = state.leaders[usize::from(term)];
                let is_current = leader.has_caught_up || self.has(Bug::GrantsBeforeCatchingUp);
                (is_current && !leader.knows_end).then_some(Request::Granted)?
            }
            Request::Granted => {
                let was_paused = !state.acts();
                let age = if self.has(Bug::CountsFromResponse) { 0 } else { age };
                (state.permit, state.request) = (state.permit.min(age), None);
                state.has_resumed |=
                    self.property == NO_RESUME && was_paused && state.acts() && state.term > 0;
                return Some(());
            }
        };
        state.request = Some((next, age));
        Some(())
    }

    fn step(&self, state: &mut State, action: Action) -> Option<()> {
        let current = usize::from(state.term);
        match action {
            Action::Tick => {
                let older = |age: u8| (age + 1).min(OLD);
                state.permit = older(state.permit);
                state.request = state.request.map(|(request, age)| (request, older(age)));
                for leader in &mut state.leaders[..=current] {
                    leader.silence = older(leader.silence);
                }
            }
            // The request before it is lost.
            Action::Ask => state.request = Some((Request::Sent, 0)),
            Action::Note(term) => {
                let (_, age) = state.request.filter(|(request, _)| *request == Request::Sent)?;
                let leader = &mut state.leaders[usize::from(term)];
                (!leader.has_decided || self.has(Bug::GrantsAfterDeciding)).then_some(())?;
                leader.silence = 0;
                state.request = Some((Request::Noted(term), age));
            }
            Action::Advance => self.advance(state)?,
            // The leader may have an outdated view of the wait.
            Action::Decide(term, wait) => {
                let leader = &mut state.leaders[usize::from(term)];
                let margin = if self.has(Bug::NoMargin) { 0 } else { DRIFT };
                let is_free = !leader.has_decided && leader.proposal == Proposal::None;
                (is_free && leader.silence >= wait + margin).then_some(())?;
                (leader.has_decided, leader.proposal) = (true, Proposal::Sent(wait));
            }
            Action::Append(term) => {
                let leader = &mut state.leaders[usize::from(term)];
                let Proposal::Sent(wait) = leader.proposal else { return None };
                let is_valid = term == state.term || self.has(Bug::TakeoverInAnyTerm);
                leader.proposal = if is_valid { Proposal::Appended(wait) } else { Proposal::None };
            }
            Action::Commit(term) => {
                let leader = &mut state.leaders[usize::from(term)];
                let Proposal::Appended(wait) = leader.proposal else { return None };
                leader.proposal = Proposal::None;
                state.has_ended |= state.wait <= wait || self.has(Bug::TakeoverIgnoresWait);
            }
            Action::Lose(term) => state.leaders[usize::from(term)].proposal = Proposal::None,
            Action::Resolve(term) => {
                let leader = &mut state.leaders[usize::from(term)];
                let is_known = leader.proposal == Proposal::None;
                let gives_up = self.has(Bug::ForgetsDecisionOnTimeout);
                (leader.has_decided && (is_known || gives_up)).then_some(())?;
                (leader.has_decided, leader.silence) = (false, 0);
                leader.knows_end |= state.has_ended;
            }
            Action::Elect => {
                state.term += 1;
                let silence = if self.has(Bug::NewLeaderDoesNotWait) { OLD } else { 0 };
                state.leaders[current + 1].silence = silence;
            }
            // The entries of earlier terms are committed or removed before the leader's first entry is applied.
            Action::CatchUp => {
                let is_open = |leader: &Leader| matches!(leader.proposal, Proposal::Appended(_));
                (!state.leaders[..current].iter().any(is_open)).then_some(())?;
                let leader = &mut state.leaders[current];
                (leader.has_caught_up, leader.knows_end) = (true, state.has_ended);
            }
            Action::ProposeWait(wait) => {
                state.proposed[usize::from(state.changes)] = Some(wait);
                state.changes += 1;
                state.holder_wait = match self.bug {
                    Bug::RaisesBeforeCommit => wait,
                    Bug::LowersAfterCommit => state.holder_wait,
                    _ => state.holder_wait.min(wait),
                };
            }
            Action::ApplyWait(number) => {
                let wait = state.proposed[usize::from(number)].take()?;
                if !state.has_ended && (number >= state.seq || self.has(Bug::WaitsAreNotNumbered)) {
                    (state.wait, state.seq) = (wait, number + 1);
                }
            }
            // The response to the holder's latest proposal arrives, however late.
            Action::LearnWait => {
                (state.seq == state.changes).then_some(())?;
                state.holder_wait = state.wait;
            }
        }
        Some(())
    }
}

impl Model for Takeover {
    type State = State;
    type Action = Action;

    fn init_states(&self) -> Vec<State> {
        let start = |wait| {
            let mut state = State { wait, holder_wait: wait, ..State::default() };
            state.leaders[0].has_caught_up = true;
            state
        };
        if self.changes == 0 { vec![start(SHORT)] } else { vec![start(SHORT), start(LONG)] }
    }

    fn actions(&self, state: &State, actions: &mut Vec<Action>) {
        let waits: &[u8] = if self.changes == 0 { &[SHORT] } else { &[SHORT, LONG] };
        actions.extend([Action::Tick, Action::Ask, Action::Advance, Action::CatchUp]);
        for term in 0..=state.term {
            actions.extend(waits.iter().map(|wait| Action::Decide(term, *wait)));
            let steps =
                [Action::Note, Action::Append, Action::Commit, Action::Lose, Action::Resolve];
            actions.extend(steps.map(|step| step(term)));
        }
        if state.term < self.elections {
            actions.push(Action::Elect);
        }
        if state.changes < self.changes {
            actions.extend(waits.iter().copied().map(Action::ProposeWait));
        }
        actions.extend((0..state.changes).map(Action::ApplyWait));
        actions.push(Action::LearnWait);
    }

    fn next_state(&self, state: &State, action: Action) -> Option<State> {
        let mut next = *state;
        self.step(&mut next, action)?;
        (next != *state).then_some(next)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![Property::always(self.property, |model: &Self, state: &State| match model.property {
            NO_TAKEOVER => !state.has_ended,
            NO_RESUME => !state.has_resumed,
            _ => !(state.has_ended && state.acts()),
        })]
    }
}
