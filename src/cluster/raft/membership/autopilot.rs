//! Which members are to vote, as one pure function of what a leader knows of them.
//!
//! A group stands as many further failures as it has voters that answer beyond the majority it needs.
//! Voters that are gone count for the majority and answer nothing, so a group that loses one node after
//! another ends although those that are left could carry on. [`voters`] looks through the sets that may
//! vote and takes the one that stands most.
//!
//! Rules:
//! * A voter loses its vote only where that helps: where the group then stands more failures, or as many
//!   with an odd number of voters (four stand no more than three, and need one more answer for a write).
//! * Who is merely silent keeps its vote: a restart takes seconds, and must change nothing. Only where a
//!   node is about to stop, and the group would lose its majority with it, is the silent one passed over.
//! * By itself a group never goes below three voters: what is acknowledged has to be on two disks.
//! * A set that has no majority of voters that answer is never taken. Where all stop, nothing changes, and
//!   whoever starts first afterwards finds the group as it was.
//! * The result is stable: asked again with nothing else changed, it stays.

use std::collections::BTreeSet;

use crate::types::NodeId;

/// In a group of so many members nobody could take a vote over, and none can be spared.
pub(super) const MEMBERS_FEW: usize = 3;

/// The most voters.
pub(crate) const VOTERS_MAX: usize = 5;
/// Fewer are only left where somebody took the others out by hand.
const VOTERS_MIN: usize = 3;

/// What a leader knows of a member. The order is that in which those that do not answer keep their vote
/// where the number needs it: whoever answered last has the newest log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Presence {
    /// It answers; a learner has caught up as well.
    Ready,
    /// It answers, and has said that it stops.
    Stopping,
    /// It does not answer.
    Silent,
    /// It has not answered for the stated time.
    Gone,
    /// It will never answer again: this member has its place.
    Replaced(NodeId),
}

/// A member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Seat {
    pub(crate) id: NodeId,
    pub(crate) votes: bool,
    pub(crate) presence: Presence,
}

/// How many more voters may fail; negative where the majority is lost already.
pub(crate) fn tolerance(answering: usize, voters: usize) -> isize {
    answering.cast_signed() - (voters / 2 + 1).cast_signed()
}

fn voting(seats: &[Seat], is: impl Fn(Presence) -> bool) -> Vec<&Seat> {
    seats.iter().filter(|seat| seat.votes && is(seat.presence)).collect()
}

/// Whether the group loses its majority once those have stopped that said so.
pub(crate) fn is_at_stake(seats: &[Seat]) -> bool {
    let staying = voting(seats, |presence| presence == Presence::Ready).len();
    let stopping = voting(seats, |presence| presence == Presence::Stopping).len();
    stopping > 0 && tolerance(staying, voting(seats, |_| true).len()) < 0
}

/// Who is to vote, where that is not as it is. `leader` keeps its vote unless it stops.
pub(crate) fn voters(leader: NodeId, seats: &[Seat]) -> Option<BTreeSet<NodeId>> {
    let at_stake = is_at_stake(seats);
    let now = voting(seats, |_| true).len();
    let mut present = voting(seats, |presence| presence == Presence::Ready);
    // The last one is the first to become a learner.
    present.sort_by_key(|seat| (seat.id != leader, seat.id));
    let can_go = |presence| match presence {
        Presence::Ready => false,
        Presence::Stopping | Presence::Silent => at_stake,
        Presence::Gone | Presence::Replaced(_) => true,
    };
    let mut absent = voting(seats, can_go);
    absent.sort_by_key(|seat| (seat.presence, seat.id != leader, seat.id));
    let kept = voting(seats, |presence| presence != Presence::Ready && !can_go(presence));
    // Whoever has the place of a voter comes before the others.
    let heirs: BTreeSet<NodeId> = absent.iter().filter_map(|seat| seat.heir()).collect();
    let mut ready: Vec<&Seat> =
        seats.iter().filter(|seat| !seat.votes && seat.presence == Presence::Ready).collect();
    ready.sort_by_key(|seat| (!heirs.contains(&seat.id), seat.id));

    let spare = usize::from(present.len() == now && now > VOTERS_MIN);
    let mut best = None;
    for fewer in 0..=spare {
        for stay in 0..=absent.len() {
            for more in 0..=ready.len().min(VOTERS_MAX) {
                let answering = present.len() - fewer + more;
                let size = answering + kept.len() + stay;
                let changes = fewer + (absent.len() - stay) + more;
                let allowed = size >= now.min(VOTERS_MIN) && size <= VOTERS_MAX.max(now);
                let stands = tolerance(answering, size);
                if !allowed || (changes > 0 && stands < 0) {
                    continue;
                }
                let worth = (stands, size % 2, std::cmp::Reverse((changes, stay)));
                if best.is_none_or(|(known, _)| worth > known) {
                    best = Some((worth, (fewer, stay, more)));
                }
            }
        }
    }
    let (_, (fewer, stay, more)) = best?;
    if (fewer, stay, more) == (0, absent.len(), 0) {
        return None;
    }
    present.truncate(present.len() - fewer);
    let chosen = present.into_iter().chain(kept);
    let chosen = chosen.chain(absent.into_iter().take(stay)).chain(ready.into_iter().take(more));
    Some(chosen.map(|seat| seat.id).collect())
}

impl Seat {
    /// Who has its place.
    fn heir(&self) -> Option<NodeId> {
        match self.presence {
            Presence::Replaced(by) => Some(by),
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Voters and, behind a bar, learners, numbered from 1: `+` ready, `s` stopping, `-` silent, `x` gone,
    /// `r` replaced by the last member.
    fn seats(text: &str) -> Vec<Seat> {
        let (voters, learners) = text.split_once('|').unwrap_or((text, ""));
        let last = (voters.len() + learners.len()) as NodeId;
        let letters = voters.chars().map(|c| (true, c)).chain(learners.chars().map(|c| (false, c)));
        let seat = |(index, (votes, letter))| Seat {
            id: index as NodeId + 1,
            votes,
            presence: match letter {
                '+' => Presence::Ready,
                's' => Presence::Stopping,
                '-' => Presence::Silent,
                'x' => Presence::Gone,
                'r' => Presence::Replaced(last),
                _ => panic!("{letter}"),
            },
        };
        letters.enumerate().map(seat).collect()
    }

    #[track_caller]
    fn check(text: &str, expected: &[NodeId]) {
        let found = voters(1, &seats(text)).map(|ids| ids.into_iter().collect::<Vec<_>>());
        assert_eq!(found.unwrap_or_default(), expected, "{text}");
    }

    #[test]
    fn k1_voters_stay_odd_and_at_most_five() {
        for stays in ["+", "+|+", "++", "+++", "+++|+", "+++++", "+++++|+++++++++"] {
            check(stays, &[]);
        }
        check("+|++", &[1, 2, 3]);
        check("+|+++", &[1, 2, 3]);
        check("+|+++++++++", &[1, 2, 3, 4, 5]);
        check("++|+", &[1, 2, 3]);
        check("+++|++", &[1, 2, 3, 4, 5]);
        check("++++|+", &[1, 2, 3, 4, 5]);
        // Four stand one failure, as three do.
        check("++++", &[1, 2, 3]);
    }

    #[test]
    fn report_w1_whoever_has_the_place_of_a_lost_member_votes_in_its_stead() {
        check("++r|+", &[1, 2, 4]);
        check("++r|++", &[1, 2, 5]);
        check("++++r|+", &[1, 2, 3, 4, 6]);
        // It is not ready, or somebody else is.
        check("++r|-", &[]);
        check("++r|+-", &[1, 2, 4]);
    }

    #[test]
    fn report_w2_who_is_gone_loses_its_vote_where_that_helps() {
        check("+++xx", &[1, 2, 3]);
        check("+++x", &[1, 2, 3]);
        check("++x|+", &[1, 2, 4]);
        check("++++x|+", &[1, 2, 3, 4, 6]);
        // One of five changes nothing; two disks are the least; a restart is no end.
        for stays in ["++++x", "++x", "+++--", "+++-x", "++-", "++-|+", "+++-", "++++-|+"] {
            check(stays, &[]);
        }
        // They come back.
        check("+++|+x", &[]);
        check("+++|++", &[1, 2, 3, 4, 5]);
        check("++-|++", &[1, 2, 3, 4, 5]);
    }

    #[test]
    fn report_w2_a_stop_that_would_cost_the_majority_gives_the_vote_back_first() {
        check("++s--", &[1, 2, 3]);
        check("++sxx", &[1, 2, 3]);
        check("++ss", &[1, 2, 3]);
        check("+ss|+", &[1, 2, 4]);
        check("s+-|+", &[1, 2, 4]);
        check("s+-|++", &[2, 4, 5]);
        // It costs nothing, or cannot be helped.
        for stays in ["++++s", "+++ss", "++s", "+ss", "+s-", "++s|+"] {
            check(stays, &[]);
        }
        // All of them stop.
        for stays in ["sssss", "sssss|s", "sss|s", "+ssss", "ss--s", "ssss", "sss|+"] {
            check(stays, &[]);
        }
    }

    /// Over every group of up to five voters and three learners.
    #[test]
    fn k1_a_choice_is_safe_and_stands() {
        let letters = ['+', 's', '-', 'x', 'r'];
        for (size, learners) in (1..=5).flat_map(|size| (0..=3).map(move |more| (size, more))) {
            let all = size + learners;
            for mut number in 0..letters.len().pow(all as u32 - 1) {
                let mut text = "+".to_owned();
                for place in 1..all {
                    if place == size {
                        text.push('|');
                    }
                    text.push(letters[number % letters.len()]);
                    number /= letters.len();
                }
                let mut group = seats(&text);
                let Some(chosen) = voters(1, &group) else { continue };
                let answering = |seats: &[Seat]| {
                    let chosen = seats.iter().filter(|seat| chosen.contains(&seat.id));
                    chosen.filter(|seat| seat.presence == Presence::Ready).count()
                };
                assert!(tolerance(answering(&group), chosen.len()) >= 0, "{text}: {chosen:?}");
                assert!(chosen.len() >= size.min(VOTERS_MIN), "{text}: {chosen:?}");
                assert!(chosen.len() <= VOTERS_MAX && chosen.contains(&1), "{text}: {chosen:?}");
                for seat in &mut group {
                    seat.votes = chosen.contains(&seat.id);
                }
                assert_eq!(voters(1, &group), None, "{text}: {chosen:?}, and then another");
            }
        }
    }
}
