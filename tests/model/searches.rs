//! The bounds of every search, the states that it must reach, and the mutations that it must catch.
//!
//! The state count multiplies with every bound, so each search allows a few kinds of events and leaves out the others.

use crate::chain::{self, Found, Mutation::*, goals::*};
use crate::log;
use crate::register::{self, Mutation::*};

/// One exhaustive search.
pub struct Search<B, G: 'static, M: 'static> {
    pub name: &'static str,
    pub bounds: B,
    pub goals: &'static [G],
    pub mutations: &'static [M],
}

const DUEL: register::Bounds = register::Bounds {
    nodes: 3,
    is_founded: true,
    proposers: &[(1, &[1, 2, 3]), (2, &[2, 3])],
    epochs: 1,
    attempts: 2,
    restarts: 0,
    lost_directories: 0,
};

pub const REGISTER: &[Search<register::Bounds, register::Goal, register::Mutation>] = &[
    Search {
        name: "register/duel",
        bounds: DUEL,
        goals: &[register::DECIDED_TWICE],
        mutations: &[
            QuorumOfOne,
            AcceptedChangeIsNotAdopted,
            ProposersShareBallots,
            CopyOfSameEpochResetsAcceptor,
        ],
    },
    Search {
        name: "register/retry",
        bounds: register::Bounds { attempts: 3, ..DUEL },
        goals: &[register::DECIDED_TWICE],
        mutations: &[],
    },
    Search {
        name: "register/restart",
        bounds: register::Bounds { epochs: 2, restarts: 2, ..DUEL },
        goals: &[register::ALL_DECIDED, register::VOTE_SURVIVES],
        mutations: &[VoteIsNotPersisted],
    },
    Search {
        name: "register/lost-directory",
        bounds: register::Bounds { epochs: 2, lost_directories: 1, ..DUEL },
        goals: &[register::ALL_DECIDED, register::NEW_DIRECTORY_VOTES],
        mutations: &[LostDirectoryVotes, AskIgnoresEpoch],
    },
    Search {
        name: "register/new-voters",
        bounds: register::Bounds {
            nodes: 4,
            proposers: &[(1, &[1, 3, 4]), (2, &[2, 3, 4])],
            epochs: 3,
            attempts: 3,
            ..DUEL
        },
        goals: &[register::ALL_DECIDED, register::NEW_VOTER_VOTES],
        mutations: &[],
    },
    Search {
        name: "register/founding",
        bounds: register::Bounds {
            is_founded: false,
            proposers: &[(1, &[1, 3]), (2, &[2, 3])],
            attempts: 3,
            restarts: 1,
            ..DUEL
        },
        goals: &[register::DECIDED_TWICE],
        mutations: &[FoundingLacksOneFounder],
    },
];

const QUIET: chain::Bounds = chain::Bounds {
    nodes: 3,
    replicas: 3,
    targets: &[],
    writes: 2,
    has_reads: true,
    has_grouped_reads: false,
    changes: 2,
    detections: 0,
    trusted: &[],
    freezes: 0,
    restarts: 0,
    logs: &[],
    has_operator: false,
    stalls: 0,
};

const GROUPED: chain::Bounds =
    chain::Bounds { has_reads: false, has_grouped_reads: true, writes: 1, ..QUIET };

pub const CHAIN: &[Search<chain::Bounds, Goal, chain::Mutation>] = &[
    Search {
        name: "chain/shrink",
        bounds: chain::Bounds { detections: 2, ..QUIET },
        goals: &[SHRUNK, WAITING, NON_TAIL_ANSWERS, OLD_EPOCH_ANSWERS],
        mutations: &[
            ReadSkipsMembers,
            UndrainedMemberAnswers,
            WriteAppliesOutOfOrder,
            UnconfirmedWritesAreDropped,
            RetryIsExecuted,
            RetryIsAnsweredBeforeCommit,
        ],
    },
    Search {
        name: "chain/reorder",
        bounds: chain::Bounds { targets: &[&[3, 2, 1], &[2, 1, 3]], freezes: 1, stalls: 1, ..QUIET },
        goals: &[REORDERED, SELF_REMOVED],
        mutations: &[],
    },
    Search {
        name: "chain/restart",
        bounds: chain::Bounds { nodes: 2, replicas: 2, detections: 2, restarts: 2, ..QUIET },
        goals: &[TAKEN_OVER, LOST],
        mutations: &[CrashCountsAsIntact, RestartedProcessKeepsPlace],
    },
    Search {
        name: "chain/grow",
        bounds: chain::Bounds {
            replicas: 2,
            targets: &[&[1, 2, 3], &[3, 1]],
            detections: 1,
            freezes: 2,
            ..QUIET
        },
        goals: &[GROWN, WITHDRAWN],
        mutations: &[
            FrozenHeadOrders,
            DigestIsNotCompared,
            EndedFreezeIsSealed,
            CopyIsDroppedAfterMatch,
            CopyIsDroppedAfterOffer,
            OfferIsWithdrawnUnasked,
            CompletionsAreNotCopied,
        ],
    },
    Search {
        name: "chain/grow-and-fail",
        bounds: chain::Bounds {
            replicas: 2,
            targets: &[&[3, 1, 2]],
            writes: 1,
            detections: 1,
            freezes: 1,
            restarts: 1,
            ..QUIET
        },
        goals: &[GROWN, TAKEN_OVER],
        mutations: &[ProposalIgnoresIncarnation, UnlistedProcessDropsCopy],
    },
    Search {
        name: "chain/shrink-and-grow",
        bounds: chain::Bounds {
            nodes: 4,
            targets: &[&[3, 4]],
            writes: 1,
            changes: 3,
            detections: 2,
            trusted: &[3, 4],
            freezes: 1,
            ..QUIET
        },
        goals: &[NEWCOMER_SERVES],
        mutations: &[ReadKeepsValidationsOfEarlierEpoch],
    },
    Search {
        name: "chain/rejoin",
        bounds: chain::Bounds {
            nodes: 2,
            replicas: 2,
            targets: &[&[1, 2], &[2, 1]],
            changes: 3,
            detections: 2,
            freezes: 1,
            ..QUIET
        },
        goals: &[REJOINED],
        mutations: &[WriteIgnoresEpoch, CompletionsAreNotReset],
    },
    // Without labels, a member that takes over after a restart numbers its writes from 1 again.
    Search {
        name: "chain/take-over",
        bounds: chain::Bounds {
            nodes: 2,
            replicas: 2,
            targets: &[&[1, 2], &[2, 1]],
            changes: 3,
            detections: 2,
            freezes: 1,
            restarts: 1,
            ..QUIET
        },
        goals: &[TAKEN_OVER, REJOINED],
        mutations: &[ConfirmationIgnoresEpoch],
    },
    Search {
        name: "chain/compare",
        bounds: chain::Bounds {
            writes: 1,
            nodes: 2,
            replicas: 2,
            changes: 3,
            detections: 3,
            restarts: 2,
            logs: &[Found::Whole, Found::TornTail, Found::CorruptTail, Found::Gap],
            ..QUIET
        },
        goals: &[RESUMED_TOGETHER, HEALED],
        mutations: &[CopiesAreNotCompared, TornLogIsTrusted, DamageIsForgotten, SalvagedCopyIsNotVerified],
    },
    Search {
        name: "chain/compare-three",
        bounds: chain::Bounds {
            writes: 1,
            has_reads: false,
            detections: 2,
            restarts: 2,
            logs: &[Found::TornTail, Found::CorruptTail],
            ..QUIET
        },
        goals: &[RESUMED_TOGETHER, HEALED],
        mutations: &[],
    },
    Search {
        name: "chain/compare-and-grow",
        bounds: chain::Bounds {
            nodes: 2,
            replicas: 1,
            targets: &[&[2, 1]],
            has_reads: false,
            changes: 3,
            detections: 2,
            freezes: 1,
            restarts: 2,
            logs: &[Found::TornTail],
            ..QUIET
        },
        goals: &[TAKEN_OVER, NEWCOMER_SERVES],
        mutations: &[],
    },
    Search {
        name: "chain/compare-and-recover",
        bounds: chain::Bounds {
            nodes: 2,
            replicas: 2,
            has_reads: false,
            changes: 3,
            detections: 2,
            restarts: 2,
            logs: &[Found::Crashed, Found::Unsynced, Found::Gap],
            has_operator: true,
            ..QUIET
        },
        goals: &[RECOVERED, ROLLED_BACK],
        mutations: &[CopiesAreNotCompared],
    },
    Search {
        name: "chain/move",
        bounds: chain::Bounds {
            nodes: 2,
            replicas: 1,
            targets: &[&[1], &[2]],
            changes: 3,
            detections: 2,
            freezes: 2,
            restarts: 1,
            ..QUIET
        },
        goals: &[REPLACED, LOST],
        mutations: &[SealedHeadValidates, ProposalIgnoresEpoch, EarlierProcessIsActivated],
    },
    Search {
        name: "chain/replace",
        bounds: chain::Bounds { nodes: 4, replicas: 2, targets: &[&[3, 2], &[3, 4]], freezes: 2, ..QUIET },
        goals: &[REPLACED],
        mutations: &[],
    },
    Search {
        name: "chain/grouped-shrink",
        bounds: chain::Bounds { writes: 2, detections: 2, ..GROUPED },
        goals: &[SHRUNK, CHECK_OUTLIVES_EPOCH],
        mutations: &[GroupedReadSeesUnconfirmedWrite, CheckIgnoresEpoch],
    },
    Search {
        name: "chain/grouped-shrink-and-grow",
        bounds: chain::Bounds {
            nodes: 4,
            targets: &[&[3, 4]],
            detections: 1,
            trusted: &[3, 4],
            freezes: 1,
            ..GROUPED
        },
        goals: &[NEWCOMER_SERVES],
        mutations: &[CheckSkipsMembers],
    },
    Search {
        name: "chain/grouped-take-over",
        bounds: chain::Bounds {
            nodes: 2,
            replicas: 2,
            targets: &[&[1, 2], &[2, 1]],
            changes: 3,
            detections: 2,
            freezes: 1,
            restarts: 1,
            ..GROUPED
        },
        goals: &[TAKEN_OVER, REJOINED],
        mutations: &[],
    },
    Search {
        name: "chain/grouped-replace",
        bounds: chain::Bounds { nodes: 4, replicas: 2, targets: &[&[3, 2], &[3, 4]], freezes: 2, ..GROUPED },
        goals: &[REPLACED, CHECK_OUTLIVES_EPOCH],
        mutations: &[CheckIgnoresSeal],
    },
];

const HEADS: log::Bounds = log::Bounds {
    choices: &[&[[2, 3]], &[[2, 3], [3, 4], [4, 5]]],
    writes: 2,
    has_read: false,
    restarts: 0,
    deletes: false,
};

pub const LOG: &[Search<log::Bounds, log::Goal, log::Mutation>] = {
    use log::Mutation::*;
    &[
        Search {
            name: "log/heads",
            bounds: HEADS,
            goals: &[log::AFTER_CLOSE, log::AFTER_ANCHOR],
            mutations: &[
                OneBackupCommits,
                BackupsDoNotFence,
                OneCloseSuffices,
                HeadsChangeWithoutAnchor,
                DeadLogsTakeAnchors,
                AnchorIsIgnored,
            ],
        },
        Search {
            name: "log/three-heads",
            bounds: log::Bounds { choices: &[&[[2, 3]], &[[3, 4]], &[[2, 4]]], ..HEADS },
            goals: &[log::AFTER_CLOSE, log::AFTER_ANCHOR],
            mutations: &[],
        },
        Search {
            name: "log/reads",
            bounds: log::Bounds {
                choices: &[&[[2, 3]], &[[3, 4]]],
                writes: 0,
                has_read: true,
                deletes: true,
                ..HEADS
            },
            goals: &[log::READ_ENDS],
            mutations: &[OneBackupConfirmsReads, DeletedLogsLoseTheirFence],
        },
        Search {
            name: "log/restarts",
            bounds: log::Bounds { choices: &[&[[2, 3]], &[[3, 4]]], restarts: 1, ..HEADS },
            goals: &[log::AFTER_RESTART],
            mutations: &[RestartedBackupsAcknowledge, CrashedBackupsAreTrusted],
        },
    ]
};
