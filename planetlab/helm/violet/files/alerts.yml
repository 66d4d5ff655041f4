# Prometheus alert rules for Violet. List this file under rule_files.
#
# The target labels job, namespace and cluster identify a cluster, and any of them may be absent. Every aggregation and
# join keeps all three.
groups:
  - name: violet
    rules:
      # Remembers which clusters are Violet's while they report nothing. The up series alone would also match other software.
      - record: cluster:violet_build_info:seen
        expr: |
          group by (job, namespace, cluster) (violet_build_info)
          or (
            group by (job, namespace, cluster) (up == 0)
            and on (job, namespace, cluster) max_over_time(cluster:violet_build_info:seen[7d])
          )
      - alert: VioletMemberDown
        expr: max by (job, namespace, cluster) (violet_members{state="down"}) > 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "{{ $value }} members of {{ $labels.job }}{{ with $labels.namespace }}/{{ . }}{{ end }}{{ with $labels.cluster }}/{{ . }}{{ end }} are down"
          description: "Find them with violet-client health. Restart them, or remove them with violet-client forget."
      # Fires for as long as the targets are down, or for 7 days after they leave service discovery.
      - alert: VioletSilent
        expr: |
          (max_over_time(cluster:violet_build_info:seen[7d]) unless on (job, namespace, cluster) violet_build_info)
          or (absent(violet_build_info) unless on () max_over_time(cluster:violet_build_info:seen[7d]))
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "No node of {{ or $labels.job `Violet` }}{{ with $labels.namespace }}/{{ . }}{{ end }}{{ with $labels.cluster }}/{{ . }}{{ end }} is reporting metrics"
          description: "Check that the nodes are up and that Prometheus has the right admin addresses and token. If you removed or relabeled the cluster, silence this alert for 7 days."
      - alert: VioletNotReady
        expr: violet_ready == 0
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} is not ready"
          description: "Request the node's /readyz endpoint for the reason, and run violet-client health for the remedy."
      - alert: VioletCatchingUp
        expr: violet_partitions_to_copy > 0
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} still has {{ $value }} partitions to sync"
          description: "The node does not serve them yet. Check for members that are unreachable or out of memory."
      # A cache is meant to be full.
      - alert: VioletMemoryNearlyFull
        expr: |
          violet_memory_live_bytes / violet_memory_capacity_bytes > 0.85
          unless on (job, namespace, cluster, instance) violet_mode_info{when_full="evict"}
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} has used {{ $value | humanizePercentage }} of its capacity"
          description: "PUTs are refused at the limit. Add nodes, or raise memory-mib or disk-mib."
      - alert: VioletDiskNearlyFull
        expr: violet_disk_free_bytes / violet_disk_size_bytes < 0.1 or violet_disk_full == 1
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "The disk of {{ $labels.instance }} is nearly full"
          description: "Writes wait for compaction while the log cannot grow, and new keys are refused once the live data fills it. Make room on the filesystem, or enlarge it."
      - alert: VioletLogDamaged
        expr: violet_disk_damaged_slots > 0 or violet_disk_salvaged == 1 or increase(violet_disk_damage_found_total[1h]) > 0
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "The log of {{ $labels.instance }} is or was recently damaged"
          description: "The node repairs itself if a good copy exists. Check the disk, and the node's log for keys or partitions without one."
      - alert: VioletRequestsShed
        expr: sum without (reason) (rate(violet_requests_shed_total[5m])) > 1
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} is shedding {{ $value | humanize }} requests per second"
          description: "The node is overloaded. Reduce the load or add nodes. The reason label of violet_requests_shed_total identifies the full queue."
      - alert: VioletKernelDrops
        expr: rate(violet_kernel_drops_total[5m]) > 1
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "The kernel drops {{ $value | humanize }} datagrams per second for {{ $labels.instance }}"
          description: "A receive buffer overflows. Run sysctl -w net.core.rmem_max=4194304 (violet print sysctl) and restart the node. If drops continue, raise both rmem_max and receive-buffer-kib, or add nodes."
      - alert: VioletWrongKey
        expr: rate(violet_requests_refused_total{reason="wrong_key"}[2m]) > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} keeps receiving requests with a wrong key"
          description: "The node's access-refused log lines name the source. Give that client the current client or cluster key, or block it."
      - alert: VioletUnderReplicated
        expr: max by (job, namespace, cluster) (violet_partitions_under_replicated) > 0
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: "{{ $value }} partitions of {{ $labels.job }}{{ with $labels.namespace }}/{{ . }}{{ end }}{{ with $labels.cluster }}/{{ . }}{{ end }} are under-replicated"
          description: "Restart the members that are down. If violet_partitions_incomplete is above 0, add nodes or delete keys."
      - alert: VioletPartitionsOrphaned
        expr: max by (job, namespace, cluster) (violet_partitions_orphaned) > 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "{{ $value }} partitions of {{ $labels.job }}{{ with $labels.namespace }}/{{ . }}{{ end }}{{ with $labels.cluster }}/{{ . }}{{ end }} lost all their replicas"
          description: "Their keys read as missing. Restart the members that are down, with their data directories."
      - alert: VioletNoFailoverCapacity
        expr: violet_failover_fits == 0 unless on (job, namespace, cluster, instance) violet_mode_info{when_full="evict"}
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "The data of {{ $labels.instance }} would not fit on the other members"
          description: "If it fails, partitions stay under-replicated. Add nodes or raise memory-mib."
      - alert: VioletClockOffset
        expr: violet_clock_within_limit == 0
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "The clock of {{ $labels.instance }} is off by more than max-clock-offset-ms"
          description: "Correct the system time. The node needs no restart."
      - alert: VioletReadOnly
        expr: violet_disk_read_only == 1
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} cannot write its log"
          description: "Its filesystem is full, or its data directory was moved or replaced. Free some space or put the directory back. Do not stop the node, since it may hold the only copy of recent writes."
      # The other causes have rules of their own.
      - alert: VioletNodeImpaired
        expr: violet_impaired{cause!~"read-only|damaged"} == 1
        for: 30s
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} is impaired: {{ $labels.cause }}"
          description: "If its disk is stalled, repair or replace it. If replication is stalled, allow TCP between the members. If an older cluster lists it, see the node's log."
      - alert: VioletLinkCut
        expr: violet_cut_links > 0
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} has a cut link to another member"
          description: "Both run, but one gets no timely answers from the other. Run violet-client health to find both ends. Repair the firewall or route, or give a starved node more CPU."
      - alert: VioletTcpBlocked
        expr: max by (job, namespace, cluster) (violet_members_tcp_unreachable) > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "Members of {{ $labels.job }}{{ with $labels.namespace }}/{{ . }}{{ end }}{{ with $labels.cluster }}/{{ . }}{{ end }} cannot reach each other over TCP"
          description: "Repair, rebalancing and large values need TCP on the same port as UDP. Run violet-client health to find the members, and open that port in the firewall."
      - alert: VioletLinkSaturated
        expr: avg_over_time(violet_link_saturated[5m]) > 0.5
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "The link from {{ $labels.instance }} to {{ $labels.member }} is saturated"
          description: "Requests are delayed or shed. Send fewer or smaller values, or add bandwidth. violet_frames_sent_bytes_total shows what the node sends."
      - alert: VioletWriteUnconfirmed
        expr: violet_unconfirmed_write_seconds > 10
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "A write on {{ $labels.instance }} stays unconfirmed"
          description: "In strict mode, later writes of its partition wait for it. Run violet-client health to find the member, and check its link, disk and memory."
      # The threshold allows a chain of replicas with an RTT of 300 ms, and a retransmission. Lower it for a single site.
      - alert: VioletSlowCommits
        expr: histogram_quantile(0.9, rate(violet_commit_duration_seconds_bucket[5m])) > 1.5
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "A tenth of the writes on {{ $labels.instance }} take over {{ $value | humanizeDuration }}"
          description: "A replica, its disk or the network is slow. Find the member with violet-client top and violet_fsync_duration_seconds, and repair or remove it."
      # With durability=sync every write waits for an fsync, so the threshold is lower.
      - alert: VioletSlowFsync
        expr: |
          histogram_quantile(0.9, rate(violet_fsync_duration_seconds_bucket[5m])) > 1
          or (
            histogram_quantile(0.9, rate(violet_fsync_duration_seconds_bucket[5m])) > 0.1
            and on (job, namespace, cluster, instance) violet_mode_info{durability="sync"}
          )
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "A tenth of the fsyncs on {{ $labels.instance }} take over {{ $value | humanizeDuration }}"
          description: "Check the disk for errors, throttling and other users. Move the data directory to a faster disk, or reduce the write rate."
      # A node reserves up to 448 descriptors, and at most half of the limit, and refuses clients when only those are left.
      - alert: VioletFileDescriptorsLow
        expr: |
          process_open_fds > 0.9 * (process_max_fds - clamp_max(process_max_fds / 2, 448))
          and on (job, namespace, cluster, instance) violet_build_info
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} has {{ $value }} open files and will soon refuse connections"
          description: "Raise the limit (LimitNOFILE or ulimit -n) and restart the node, or find the client that leaks connections."
      # A certificate that was renewed within the last week is short-lived, and counts only in its last hour.
      - alert: VioletCertificateExpiring
        expr: |
          violet_tls_certificate_expiry_timestamp_seconds - time() < 3600
          or (
            violet_tls_certificate_expiry_timestamp_seconds - time() < 7 * 86400
            unless violet_tls_certificate_expiry_timestamp_seconds != violet_tls_certificate_expiry_timestamp_seconds offset 7d
          )
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "The TLS certificate of {{ $labels.instance }} {{ if gt $value 0.0 }}expires in {{ $value | humanizeDuration }}{{ else }}has expired{{ end }}"
          description: "Renew the certificate that violet-client health names. The node reloads it without a restart, or logs reload-failed."
      - alert: VioletReloadFailing
        expr: violet_credential_reload_failing == 1
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "A changed TLS or auth file of {{ $labels.instance }} is not fully in force"
          description: "violet-client health and the reload-failed line in the log name the file. Correct it, or finish the renewal."
      # The remaining rules apply only with consistency=strict.
      - alert: VioletVotersInOneSite
        expr: max by (job, namespace, cluster) (violet_strict_site_has_voter_majority) == 1
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "One site of {{ $labels.job }}{{ with $labels.namespace }}/{{ . }}{{ end }}{{ with $labels.cluster }}/{{ . }}{{ end }} has a majority of the voters"
          description: "The loss of that site stops the cluster. Restart the members that are down, or add nodes in other sites."
      - alert: VioletNoVoterMajority
        expr: count by (job, namespace, cluster) (violet_strict_quorum == 0)
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "{{ $value }} nodes of {{ $labels.job }}{{ with $labels.namespace }}/{{ . }}{{ end }}{{ with $labels.cluster }}/{{ . }}{{ end }} reach no voter majority"
          description: "They cannot replace failed replicas. Restart the voters or repair the network. If the voters are gone for good, run violet-client recover."
      # Only nodes with a quorum count: an isolated node reports every other voter as unreachable.
      - alert: VioletVoterUnreachable
        expr: |
          min by (job, namespace, cluster, voter, address) (
            violet_strict_voter_reachable and on (job, namespace, cluster, instance) violet_strict_quorum == 1
          ) == 0
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "Voter {{ $labels.voter }} ({{ $labels.address }}) of {{ $labels.job }}{{ with $labels.namespace }}/{{ . }}{{ end }}{{ with $labels.cluster }}/{{ . }}{{ end }} is unreachable"
          description: "The cluster tolerates one voter failure fewer. Restart it, or remove it with violet-client forget."
      - alert: VioletPartitionsUnavailable
        expr: max by (job, namespace, cluster) (violet_strict_partitions_unavailable) > 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "{{ $value }} partitions of {{ $labels.job }}{{ with $labels.namespace }}/{{ . }}{{ end }}{{ with $labels.cluster }}/{{ . }}{{ end }} are unavailable"
          description: "Requests for their keys fail on at least one node. Restart the members that are down or repair the network."
      - alert: VioletPartitionsReadOnly
        expr: max by (job, namespace, cluster) (violet_strict_partitions_read_only) > 0
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: "{{ $value }} partitions of {{ $labels.job }}{{ with $labels.namespace }}/{{ . }}{{ end }}{{ with $labels.cluster }}/{{ . }}{{ end }} take no writes"
          description: "Their chains have a single member. Restart the members that are down or add nodes."
      - alert: VioletPartitionsLost
        expr: max by (job, namespace, cluster) (violet_strict_partitions_lost) > 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "{{ $value }} partitions of {{ $labels.job }}{{ with $labels.namespace }}/{{ . }}{{ end }}{{ with $labels.cluster }}/{{ . }}{{ end }} lost their chains"
          description: "They stay unavailable until an operator accepts the loss. Run violet-client recover, which first shows what may be lost."
      - alert: VioletForeignRegister
        expr: max by (job, namespace, cluster) (violet_strict_foreign_members) > 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "Members of {{ $labels.job }}{{ with $labels.namespace }}/{{ . }}{{ end }}{{ with $labels.cluster }}/{{ . }}{{ end }} belong to different layout registers"
          description: "The groups share no data. Compare the voters in violet-client stats, and stop the nodes that do not belong."
      # These apply only with backups.
      - alert: VioletNoSpareMember
        expr: max by (job, namespace, cluster) (violet_backup_spare_members) == 0
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.job }}{{ with $labels.namespace }}/{{ . }}{{ end }}{{ with $labels.cluster }}/{{ . }}{{ end }} stops serving if another node fails"
          description: "Each node needs other members as its backups. Restart the members that are down or add nodes."
      - alert: VioletBackupsFull
        expr: violet_backup_log_full == 1
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} refuses new keys, because its backups have no room"
          description: "Delete keys, free disk space, raise disk-mib or add nodes."
      - alert: VioletSegmentDamaged
        expr: violet_backup_damaged_copies > 0
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} has {{ $value }} damaged segment files"
          description: "They have not been replaced from other copies yet. Check the disk and the node's log."
      - alert: VioletSegmentMissing
        expr: max by (job, namespace, cluster) (violet_backup_partitions_blocked) > 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "{{ $value }} partitions of {{ $labels.job }}{{ with $labels.namespace }}/{{ . }}{{ end }}{{ with $labels.cluster }}/{{ . }}{{ end }} cannot be recovered"
          description: "A log lacks a segment, which violet-client top names. Start the stopped nodes, or run violet-client recover."
