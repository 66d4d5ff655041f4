//! The item guard's searches, in the form of [`crate::searches`].

use super::copies::{self, Kept, UNLIMITED, goals::*};
use super::leases::{self, Proposal::*};
use crate::searches::Search;

const THREE: &[usize] = &[0, 1, 2];
const FOUR: &[usize] = &[0, 1, 2, 3];

const DUEL: leases::Bounds = leases::Bounds {
    nodes: 3,
    holders: &[2],
    voters: THREE,
    proposals: &[&[Inactive(THREE), Active(THREE)], &[Inactive(THREE)]],
    requests: 1,
    may_return: false,
    restarts: 0,
    new_lives: 0,
};

pub const LEASES: &[Search<leases::Bounds, leases::Goal, leases::Mutation>] = {
    use leases::Mutation::*;
    &[
        Search {
            name: "leases/duel",
            bounds: leases::Bounds { requests: 2, ..DUEL },
            goals: &[leases::DEACTIVATED, leases::LEASE_OUTLIVES_EPOCH],
            mutations: &[VoterDoesNotWait, VoterGrantsAfterAccepting, NewEpochEndsWait, TieBreaksAmongThree],
        },
        Search {
            name: "leases/restart",
            bounds: leases::Bounds { restarts: 1, ..DUEL },
            goals: &[leases::DEACTIVATED],
            mutations: &[StartIsNoGrant, AcceptorIsNotFsynced],
        },
        Search {
            name: "leases/new-life",
            bounds: leases::Bounds { new_lives: 1, ..DUEL },
            goals: &[leases::DEACTIVATED],
            mutations: &[NewLifeVotes],
        },
        Search {
            name: "leases/new-life-votes",
            bounds: leases::Bounds {
                proposals: &[&[Active(THREE)], &[Active(THREE)], &[Inactive(THREE)]],
                new_lives: 1,
                ..DUEL
            },
            goals: &[leases::DEACTIVATED, leases::NEW_LIFE_VOTES],
            mutations: &[],
        },
        Search {
            name: "leases/tie",
            bounds: leases::Bounds {
                nodes: 4,
                holders: &[0, 3],
                voters: FOUR,
                proposals: &[&[Inactive(THREE), Active(FOUR)]],
                ..DUEL
            },
            goals: &[leases::DEACTIVATED, leases::HALF_GRANTS],
            mutations: &[AnyHalfGrants],
        },
        Search {
            name: "leases/new-voters",
            bounds: leases::Bounds {
                nodes: 4,
                holders: &[0, 3],
                proposals: &[&[Active(&[1, 2, 3]), Inactive(THREE)], &[Inactive(&[1, 2, 3])]],
                ..DUEL
            },
            goals: &[leases::DEACTIVATED, leases::LEASE_OUTLIVES_EPOCH],
            mutations: &[NewVotersDoNotWait, NewerGrantCounts],
        },
        Search {
            name: "leases/voters-return",
            bounds: leases::Bounds {
                nodes: 4,
                holders: &[3],
                proposals: &[&[Active(&[1, 2, 3])], &[Active(THREE)], &[Inactive(THREE)]],
                ..DUEL
            },
            goals: &[leases::DEACTIVATED],
            mutations: &[SkippedEpochIsNoGrant],
        },
        Search {
            name: "leases/return",
            bounds: leases::Bounds {
                proposals: &[&[Inactive(THREE)], &[Active(THREE)], &[Inactive(THREE)]],
                may_return: true,
                ..DUEL
            },
            goals: &[leases::RETURN_ENDS_WAIT, leases::REACTIVATED],
            mutations: &[ReturnOfOlderEpochCounts],
        },
        Search {
            name: "leases/return-and-restart",
            bounds: leases::Bounds {
                proposals: &[&[Inactive(THREE)]],
                requests: 2,
                may_return: true,
                restarts: 2,
                ..DUEL
            },
            goals: &[leases::RETURN_ENDS_WAIT],
            mutations: &[GrantKeepsReturn, ReturnOfOlderProcessCounts],
        },
        Search {
            name: "leases/return-to-new-voters",
            bounds: leases::Bounds {
                proposals: &[&[Active(&[1, 2])], &[Inactive(THREE)]],
                holders: &[0, 2],
                may_return: true,
                restarts: 1,
                ..DUEL
            },
            goals: &[leases::DEACTIVATED],
            mutations: &[],
        },
    ]
};

const KEEPS_DISK: &[Kept] = &[Kept::Mark, Kept::Records];

const QUIET: copies::Bounds = copies::Bounds {
    nodes: 3,
    joining: &[],
    layouts: &[THREE],
    coordinators: &[0],
    changes: 0,
    trusted: &[],
    fences: 0,
    restarts: 0,
    kept: &[Kept::Mark, Kept::Records, Kept::Nothing],
};

/// Node 2 replaces node 0 as a replica.
const MOVE: copies::Bounds = copies::Bounds { layouts: &[&[0, 1], &[1, 2]], coordinators: THREE, ..QUIET };

/// Node 3 joins, and replaces node 0 as a replica.
const JOIN: copies::Bounds =
    copies::Bounds { nodes: 4, joining: &[3], layouts: &[THREE, &[1, 2, 3]], changes: 1, ..QUIET };

pub const COPIES: &[Search<copies::Bounds, Goal, copies::Mutation>] = {
    use copies::Mutation::*;
    &[
        Search {
            name: "copies/fences",
            bounds: copies::Bounds { fences: UNLIMITED, restarts: UNLIMITED, kept: KEEPS_DISK, ..QUIET },
            goals: &[SKIPPED, RESTART_KEEPS_MARK],
            mutations: &[
                TimeoutSkipsReplica,
                AgreementIsNotFsynced,
                SurveyOutlivesAgreement,
                OnlyCurrentCopiesAreCompared,
            ],
        },
        Search {
            name: "copies/deactivation",
            bounds: copies::Bounds { changes: 3, fences: 1, ..QUIET },
            goals: &[REACTIVATED, STRUCK],
            mutations: &[
                AcknowledgementNeedsNoLease,
                WriteOutlivesDeactivation,
                ReactivationIsOverlooked,
                MemberNeedNotKnowEpoch,
                SurveyOutlivesDeactivation,
                NoMemberIsAbsent,
                OldReportStrikes,
            ],
        },
        Search {
            name: "copies/strike",
            bounds: copies::Bounds {
                changes: 2,
                trusted: &[1, 2],
                fences: 2,
                restarts: 1,
                kept: KEEPS_DISK,
                ..QUIET
            },
            goals: &[STRUCK, RESTART_KEEPS_MARK],
            mutations: &[],
        },
        Search {
            name: "copies/new-life",
            bounds: copies::Bounds {
                changes: 4,
                trusted: &[2],
                fences: 1,
                restarts: 1,
                kept: &[Kept::Nothing],
                ..QUIET
            },
            goals: &[NEW_LIFE_ANSWERS, STRUCK],
            mutations: &[NewLifeIsCompared, StruckMemberStaysStruck],
        },
        Search {
            name: "copies/layouts",
            bounds: copies::Bounds { changes: 1, fences: 1, restarts: 1, ..MOVE },
            goals: &[NEWCOMER_ANSWERS, CLAIM_HOLDS_BACK, NOT_ABSENT],
            mutations: &[
                ClaimsAreIgnored,
                AnyClaimIsConfirmed,
                StartAwaitsNoReports,
                EarlySourceOutweighsLeftover,
                AcknowledgementNeedsNoCopy,
                OnlyReplicasAreAbsent,
                UnheardMemberIsNotAbsent,
                LeftoverCopyIsIgnored,
            ],
        },
        Search {
            name: "copies/move-and-strike",
            bounds: copies::Bounds { changes: 2, fences: 1, ..MOVE },
            goals: &[NEWCOMER_ANSWERS, STRUCK],
            mutations: &[],
        },
        Search {
            name: "copies/inactive-proposer",
            bounds: copies::Bounds { joining: &[0], changes: 2, fences: 1, ..MOVE },
            goals: &[NEWCOMER_ANSWERS],
            mutations: &[InactiveProposerTrustsReports],
        },
        Search {
            name: "copies/unsynced-configuration",
            bounds: copies::Bounds {
                joining: &[2],
                layouts: &[THREE, &[0, 1]],
                changes: 2,
                restarts: 1,
                kept: &[Kept::EarlierEpoch],
                ..QUIET
            },
            goals: &[RESTART_KEEPS_MARK],
            mutations: &[RestartTrustsNewMembers],
        },
        Search {
            name: "copies/handover",
            bounds: copies::Bounds {
                joining: &[1, 2],
                changes: 3,
                restarts: 1,
                kept: &[Kept::Nothing],
                ..MOVE
            },
            goals: &[NEWCOMER_ANSWERS, NEW_LIFE_ANSWERS],
            mutations: &[NewLifeOfStruckMemberIsIgnored],
        },
        Search {
            name: "copies/join",
            bounds: copies::Bounds { coordinators: &[0, 1, 3], fences: 1, ..JOIN },
            goals: &[NEWCOMER_ANSWERS, CLAIM_HOLDS_BACK],
            mutations: &[],
        },
        Search {
            name: "copies/restart-during-join",
            bounds: copies::Bounds {
                coordinators: &[0],
                trusted: THREE,
                restarts: 1,
                kept: KEEPS_DISK,
                ..JOIN
            },
            goals: &[NEWCOMER_ANSWERS, RESTART_KEEPS_MARK],
            mutations: &[],
        },
    ]
};
