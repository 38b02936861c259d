//! Why a leader leaves, and why a member starts an election. The causes only serve the operator's log.

use ringd_storage::ids::{MemberId, Term};

/// Why this member asks for votes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ElectionCause {
    /// The member has had no leader since its start.
    #[default]
    Start,
    /// This leader has sent nothing for an election timeout.
    Silence(MemberId),
    /// The streams of this leader have ended, and it accepts no connection.
    Disconnection(MemberId),
    /// This leader, which may be this member, has left without a successor.
    Resignation(MemberId),
    /// This leader hands over to this member.
    Handover(MemberId),
    /// A later term has begun, whose leader this member hasn't heard of.
    NoWinner,
}

/// Why this member gives up the leadership. The handovers of a slow leader and those for clients are reported elsewhere.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Departure {
    Stop,
    Removal,
    /// It can't apply entries.
    Blocked,
    /// In a trial, an etcd member should lead, or any other if this one differs.
    Trial,
    /// It is slow, and its handover has timed out.
    Slow,
    /// A majority has been silent for an election timeout.
    LostQuorum,
}

#[derive(Debug, Default)]
pub(super) struct Causes {
    /// The cause of an election that would follow this term.
    next: (Term, ElectionCause),
    /// The term before the last reported election. Repeated pre-votes belong to one election.
    reported: Option<Term>,
    /// The last departure, with its term and its successor.
    departure: Option<(Term, Departure, Option<MemberId>)>,
    is_departure_new: bool,
}

impl Causes {
    pub(super) const fn expect(&mut self, term: Term, cause: ElectionCause) {
        self.next = (term, cause);
    }

    /// Reports that this member follows a leader.
    pub(super) const fn follow(&mut self, term: Term, leader: MemberId) {
        self.expect(term, ElectionCause::Silence(leader));
        self.reported = None;
    }

    /// Reports that this member campaigns for the term after `term`, or has won that. Returns the cause once.
    pub(super) fn campaign(&mut self, term: Term) -> Option<ElectionCause> {
        let (expected_in, cause) = self.next;
        let is_outdated = term > expected_in && cause != ElectionCause::Start;
        let is_new = self.reported.replace(term) != Some(term);
        is_new.then_some(if is_outdated { ElectionCause::NoWinner } else { cause })
    }

    /// Reports an attempt to leave. Its repetitions aren't news.
    pub(super) fn depart(&mut self, term: Term, why: Departure, to: Option<MemberId>) {
        let departure = Some((term, why, to));
        self.is_departure_new |= std::mem::replace(&mut self.departure, departure) != departure;
    }

    pub(super) fn take_departure(&mut self) -> Option<(Departure, Option<MemberId>)> {
        let (_, why, to) = self.departure.filter(|_| std::mem::take(&mut self.is_departure_new))?;
        Some((why, to))
    }
}

#[test]
fn each_election_is_reported_once() {
    let leader = MemberId::new(7);
    let mut causes = Causes::default();
    assert_eq!(causes.campaign(Term::new(1)), Some(ElectionCause::Start));
    assert_eq!(causes.campaign(Term::new(1)), None);

    // The leader returns before the pre-vote has succeeded.
    for _ in 0..2 {
        causes.follow(Term::new(2), leader);
        assert_eq!(causes.campaign(Term::new(2)), Some(ElectionCause::Silence(leader)));
    }
    assert_eq!(causes.campaign(Term::new(3)), Some(ElectionCause::NoWinner));
}
