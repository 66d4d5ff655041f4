//! What the Grafana dashboard plots.
//!
//! Queries use three placeholders: `$nodes` matches the selected nodes, `$clusters` lists the labels that identify a cluster, and
//! `$violet` drops the `process_*` series of other software. Every aggregation keeps `$clusters`, so no line merges two clusters.

/// A titled group of panels.
pub(super) struct Row {
    pub title: &'static str,
    pub panels: &'static [Panel],
}

/// A graph over time.
pub(super) struct Panel {
    pub title: &'static str,
    /// The ID of a Grafana unit.
    pub unit: &'static str,
    /// Each query with the legend of its lines.
    pub queries: &'static [(&'static str, &'static str)],
}

/// The table at the top: the number of nodes in each mode and release.
pub(super) const MODES: &str = "count by ($clusters, version, consistency, durability, when_full, values, replicas, backups) \
    (violet_mode_info{$nodes} * on ($clusters, instance) group_left (version) violet_build_info{$nodes})";

/// The rows below the table.
pub(super) const ROWS: &[Row] = &[
    Row { title: "Requests", panels: REQUESTS },
    Row { title: "Memory and cache", panels: MEMORY },
    Row { title: "Replication", panels: REPLICATION },
    Row { title: "Disk (with a data directory)", panels: DISK },
    Row { title: "Process", panels: PROCESS },
    Row { title: "Access control", panels: ACCESS },
    Row { title: "Strict mode", panels: STRICT },
    Row { title: "Segment backups (with the backups setting)", panels: BACKUPS },
];

const REQUESTS: &[Panel] = &[
    Panel {
        title: "Requests by command",
        unit: "reqps",
        queries: &[(
            "sum by ($clusters, command) (rate(violet_requests_total{$nodes}[$__rate_interval]))",
            "{{command}}",
        )],
    },
    Panel {
        title: "Commit latency (a write, until its replicas acknowledge it)",
        unit: "s",
        queries: &[
            (
                "histogram_quantile(0.5, sum by ($clusters, instance, le) \
                 (rate(violet_commit_duration_seconds_bucket{$nodes}[$__rate_interval])))",
                "{{instance}} p50",
            ),
            (
                "histogram_quantile(0.99, sum by ($clusters, instance, le) \
                 (rate(violet_commit_duration_seconds_bucket{$nodes}[$__rate_interval])))",
                "{{instance}} p99",
            ),
        ],
    },
    Panel {
        title: "Latency of reads that need other members",
        unit: "s",
        queries: &[
            (
                "histogram_quantile(0.5, sum by ($clusters, instance, le) \
                 (rate(violet_remote_read_duration_seconds_bucket{$nodes}[$__rate_interval])))",
                "{{instance}} p50",
            ),
            (
                "histogram_quantile(0.99, sum by ($clusters, instance, le) \
                 (rate(violet_remote_read_duration_seconds_bucket{$nodes}[$__rate_interval])))",
                "{{instance}} p99",
            ),
        ],
    },
    Panel {
        title: "Time in the receiving node, by command",
        unit: "s",
        queries: &[
            (
                "histogram_quantile(0.5, sum by ($clusters, command, le) \
                 (rate(violet_request_duration_seconds_bucket{$nodes}[$__rate_interval])))",
                "{{command}} p50",
            ),
            (
                "histogram_quantile(0.99, sum by ($clusters, command, le) \
                 (rate(violet_request_duration_seconds_bucket{$nodes}[$__rate_interval])))",
                "{{command}} p99",
            ),
        ],
    },
    Panel {
        title: "Replica read latency by member",
        unit: "s",
        queries: &[("avg by ($clusters, member) (violet_member_read_seconds{$nodes})", "{{member}}")],
    },
    Panel {
        title: "Requests dropped and shed, by reason",
        unit: "reqps",
        queries: &[
            (
                "sum by ($clusters, reason) \
                 (rate(violet_requests_dropped_total{$nodes,reason!=\"replayed\"}[$__rate_interval])) > 0",
                "dropped: {{reason}}",
            ),
            (
                "sum by ($clusters, reason) \
                 (rate(violet_requests_shed_total{$nodes}[$__rate_interval])) > 0",
                "shed: {{reason}}",
            ),
        ],
    },
];

const MEMORY: &[Panel] = &[
    Panel {
        title: "Live data as a share of capacity (a cache stays full)",
        unit: "percentunit",
        queries: &[(
            "violet_memory_live_bytes{$nodes} / violet_memory_capacity_bytes{$nodes}",
            "{{instance}}",
        )],
    },
    Panel { title: "Keys", unit: "short", queries: &[("violet_keys{$nodes}", "{{instance}}")] },
    Panel {
        title: "Hit ratio of reads",
        unit: "percentunit",
        queries: &[(
            "sum by ($clusters) (rate(violet_read_hits_total{$nodes}[$__rate_interval])) \
             / sum by ($clusters) (rate(violet_read_hits_total{$nodes}[$__rate_interval]) \
             + rate(violet_read_misses_total{$nodes}[$__rate_interval]))",
            "hits",
        )],
    },
    Panel {
        title: "Evictions and writes refused for lack of space",
        unit: "ops",
        queries: &[
            ("rate(violet_records_evicted_total{$nodes}[$__rate_interval])", "{{instance}} evicted"),
            ("rate(violet_refused_space_total{$nodes}[$__rate_interval])", "{{instance}} refused"),
        ],
    },
];

const REPLICATION: &[Panel] = &[
    Panel {
        title: "Members by state",
        unit: "short",
        queries: &[
            ("max by ($clusters, state) (violet_members{$nodes})", "{{state}}"),
            ("max by ($clusters) (violet_members_tcp_unreachable{$nodes})", "TCP blocked"),
            ("max by ($clusters) (violet_cut_links{$nodes})", "link cut"),
        ],
    },
    Panel {
        title: "Traffic to members by kind",
        unit: "Bps",
        queries: &[(
            "sum by ($clusters, kind) (rate(violet_frames_sent_bytes_total{$nodes}[$__rate_interval]))",
            "{{kind}}",
        )],
    },
    Panel {
        title: "Longest RTT to a member",
        unit: "s",
        queries: &[("max by ($clusters, instance) (violet_link_rtt_seconds{$nodes})", "{{instance}}")],
    },
    Panel {
        title: "Longest queue for a member",
        unit: "bytes",
        queries: &[("max by ($clusters, instance) (violet_link_queued_bytes{$nodes})", "{{instance}}")],
    },
    Panel { title: "Ready", unit: "short", queries: &[("violet_ready{$nodes}", "{{instance}}")] },
    Panel {
        title: "Partitions that lack copies",
        unit: "short",
        queries: &[
            ("max by ($clusters) (violet_partitions_under_replicated{$nodes})", "under-replicated"),
            ("max by ($clusters) (violet_partitions_orphaned{$nodes})", "orphaned"),
        ],
    },
    Panel {
        title: "Pending hints and syncing partitions",
        unit: "short",
        queries: &[
            ("violet_hints{$nodes}", "{{instance}} hints"),
            ("violet_partitions_to_copy{$nodes}", "{{instance}} partitions"),
        ],
    },
];

const DISK: &[Panel] = &[
    Panel {
        title: "fsync latency",
        unit: "s",
        queries: &[
            (
                "histogram_quantile(0.5, sum by ($clusters, instance, le) \
                 (rate(violet_fsync_duration_seconds_bucket{$nodes}[$__rate_interval])))",
                "{{instance}} p50",
            ),
            (
                "histogram_quantile(0.99, sum by ($clusters, instance, le) \
                 (rate(violet_fsync_duration_seconds_bucket{$nodes}[$__rate_interval])))",
                "{{instance}} p99",
            ),
        ],
    },
    Panel {
        title: "Disk",
        unit: "bytes",
        queries: &[
            ("violet_disk_log_bytes{$nodes}", "{{instance}} log"),
            ("violet_disk_free_bytes{$nodes}", "{{instance}} free"),
        ],
    },
];

const PROCESS: &[Panel] = &[
    Panel {
        title: "CPU cores in use",
        unit: "short",
        queries: &[("rate(process_cpu_seconds_total{$nodes}[$__rate_interval]) $violet", "{{instance}}")],
    },
    Panel {
        title: "Resident memory",
        unit: "bytes",
        queries: &[("process_resident_memory_bytes{$nodes} $violet", "{{instance}}")],
    },
    Panel {
        title: "Open files as a share of the limit",
        unit: "percentunit",
        queries: &[("process_open_fds{$nodes} / process_max_fds{$nodes} $violet", "{{instance}}")],
    },
    Panel {
        title: "Kernel drops (receive buffer full)",
        unit: "pps",
        queries: &[("rate(violet_kernel_drops_total{$nodes}[$__rate_interval])", "{{instance}}")],
    },
];

const ACCESS: &[Panel] = &[
    Panel {
        title: "Access refusals (a few admin, not_allowed and replayed are normal)",
        unit: "reqps",
        queries: &[
            (
                "sum by ($clusters, reason) \
                 (rate(violet_requests_refused_total{$nodes,reason!~\"no_key|unverified\"}[$__rate_interval]))",
                "{{reason}}",
            ),
            (
                "sum by ($clusters) \
                 (rate(violet_requests_dropped_total{$nodes,reason=\"replayed\"}[$__rate_interval]))",
                "replayed",
            ),
        ],
    },
    Panel {
        title: "Cookie handshakes and requests without a key",
        unit: "reqps",
        queries: &[
            (
                "sum by ($clusters, reason) \
                 (rate(violet_requests_refused_total{$nodes,reason=~\"no_key|unverified\"}[$__rate_interval]))",
                "{{reason}}",
            ),
            (
                "sum by ($clusters) (rate(violet_replies_withheld_total{$nodes}[$__rate_interval]))",
                "replies withheld",
            ),
        ],
    },
];

const STRICT: &[Panel] = &[
    Panel {
        title: "Degraded chains",
        unit: "short",
        queries: &[
            ("max by ($clusters) (violet_strict_partitions_unavailable{$nodes})", "unavailable"),
            ("max by ($clusters) (violet_strict_partitions_lost{$nodes})", "lost"),
            ("max by ($clusters) (violet_strict_partitions_read_only{$nodes})", "read-only"),
            ("max by ($clusters) (violet_strict_partitions_under_replicated{$nodes})", "under-replicated"),
        ],
    },
    Panel {
        title: "Reachable voters",
        unit: "short",
        queries: &[("sum by ($clusters, instance) (violet_strict_voter_reachable{$nodes})", "{{instance}}")],
    },
    Panel {
        title: "Voter majority reached",
        unit: "short",
        queries: &[("violet_strict_quorum{$nodes}", "{{instance}}")],
    },
    Panel {
        title: "Layout epoch",
        unit: "none",
        queries: &[("violet_strict_epoch{$nodes}", "{{instance}}")],
    },
];

const BACKUPS: &[Panel] = &[
    Panel {
        title: "Members that may fail before the cluster stops",
        unit: "short",
        queries: &[("min by ($clusters) (violet_backup_spare_members{$nodes})", "spare")],
    },
    Panel {
        title: "Recovery",
        unit: "short",
        queries: &[
            ("max by ($clusters) (violet_backup_partitions_recovering{$nodes})", "partitions recovering"),
            ("max by ($clusters) (violet_backup_partitions_blocked{$nodes})", "partitions blocked"),
            ("sum by ($clusters) (violet_backup_replay_segments_left{$nodes})", "segments to replay"),
        ],
    },
    Panel {
        title: "Segments that lack copies",
        unit: "short",
        queries: &[
            ("violet_backup_log_segments_under_replicated{$nodes}", "{{instance}} under-replicated"),
            ("violet_backup_damaged_copies{$nodes}", "{{instance}} damaged"),
        ],
    },
    Panel {
        title: "Log size and room on the backup nodes",
        unit: "bytes",
        queries: &[
            ("violet_backup_log_bytes{$nodes}", "{{instance}} log"),
            ("violet_backup_log_free_bytes{$nodes}", "{{instance}} free"),
        ],
    },
];
