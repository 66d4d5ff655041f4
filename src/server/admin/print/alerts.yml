# Prometheus alert rules for Violet. List this file under rule_files.
groups:
  - name: violet
    rules:
      - alert: VioletMemberDown
        expr: max by (job) (violet_members{state="down"}) > 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "{{ $value }} members of {{ $labels.job }} are down"
          description: "Find them with violet-client stats. Restart them, or remove them with violet-client forget."
      - alert: VioletSilent
        expr: absent(violet_build_info)
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "No Violet node is reporting metrics"
          description: "Check that the nodes are up and that Prometheus has the right admin addresses and token."
      - alert: VioletNotReady
        expr: violet_ready == 0
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} is not ready"
          description: "The node's /readyz endpoint gives the reason."
      - alert: VioletCatchingUp
        expr: violet_partitions_to_copy > 0
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} still has {{ $value }} partitions to sync"
          description: "The node does not serve them yet. Check for members that are unreachable or out of memory."
      - alert: VioletMemoryNearlyFull
        expr: violet_memory_live_bytes / violet_memory_capacity_bytes > 0.85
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
          description: "New keys are refused once the disk is full. Free some space."
      - alert: VioletLogDamaged
        expr: violet_disk_damaged_slots > 0 or violet_disk_salvaged == 1 or increase(violet_disk_damage_found_total[1h]) > 0
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "The log of {{ $labels.instance }} is or was recently damaged"
          description: "The node repairs itself if a good copy exists. Check the disk, and the node's log for keys or partitions without one."
      - alert: VioletRequestsShed
        expr: sum by (job, instance) (rate(violet_requests_shed_total[5m])) > 1
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} is shedding {{ $value | humanize }} requests per second"
          description: "The node is overloaded. The reason label of violet_requests_shed_total identifies the full queue."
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
        expr: max by (job) (violet_partitions_under_replicated) > 0
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: "{{ $value }} partitions of {{ $labels.job }} are under-replicated"
          description: "Restart the members that are down. If violet_partitions_incomplete is above 0, add nodes or delete keys."
      - alert: VioletPartitionsOrphaned
        expr: max by (job) (violet_partitions_orphaned) > 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "{{ $value }} partitions of {{ $labels.job }} lost all their replicas"
          description: "Their keys read as missing. Restart the members that are down, with their data directories."
      - alert: VioletNoFailoverCapacity
        expr: violet_failover_fits == 0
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
          description: "Correct the system time, then restart the node."
      - alert: VioletReadOnly
        expr: violet_disk_read_only == 1
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} cannot write its log"
          description: "Its filesystem is full, or its data directory was moved or replaced. See the node's log."
      # The other causes have rules of their own.
      - alert: VioletNodeImpaired
        expr: violet_impaired{cause!~"read-only|damaged"} == 1
        for: 30s
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} is impaired: {{ $labels.cause }}"
          description: "Its disk or its TCP replication is stalled, or an older cluster lists it. See the node's log."
      # The remaining rules apply only with consistency=strict.
      - alert: VioletVotersInOneSite
        expr: max by (job) (violet_strict_site_has_voter_majority) == 1
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "One site of {{ $labels.job }} has a majority of the voters"
          description: "The loss of that site stops the cluster. Restart the members that are down, or add nodes in other sites."
      - alert: VioletNoVoterMajority
        expr: count by (job) (violet_strict_quorum == 0)
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "{{ $value }} nodes of {{ $labels.job }} reach no voter majority"
          description: "They cannot replace failed replicas. Restart the voters or repair the network. If the voters are gone for good, run violet-client recover."
      # Only nodes with a quorum count: an isolated node reports every other voter as unreachable.
      - alert: VioletVoterUnreachable
        expr: min by (job, voter, address) (violet_strict_voter_reachable and on (job, instance) violet_strict_quorum == 1) == 0
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "Voter {{ $labels.voter }} ({{ $labels.address }}) of {{ $labels.job }} is unreachable"
          description: "The cluster tolerates one voter failure fewer. Restart it, or remove it with violet-client forget."
      - alert: VioletPartitionsUnavailable
        expr: max by (job) (violet_strict_partitions_unavailable) > 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "{{ $value }} partitions of {{ $labels.job }} are unavailable"
          description: "Requests for their keys fail on at least one node. Restart the members that are down or repair the network."
      - alert: VioletPartitionsReadOnly
        expr: max by (job) (violet_strict_partitions_read_only) > 0
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: "{{ $value }} partitions of {{ $labels.job }} take no writes"
          description: "Their chains have a single member. Restart the members that are down or add nodes."
      - alert: VioletPartitionsLost
        expr: max by (job) (violet_strict_partitions_lost) > 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "{{ $value }} partitions of {{ $labels.job }} lost their chains"
          description: "They stay unavailable until an operator accepts the loss. violet-client recover shows what may be lost."
      - alert: VioletForeignRegister
        expr: max by (job) (violet_strict_foreign_members) > 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "Members of {{ $labels.job }} belong to different layout registers"
          description: "The groups share no data. Compare the voters in violet-client stats, and stop the nodes that do not belong."
      # These apply only with backups.
      - alert: VioletNoSpareMember
        expr: max by (job) (violet_backup_spare_members) == 0
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.job }} stops serving if another node fails"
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
        expr: max by (job) (violet_backup_partitions_blocked) > 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "{{ $value }} partitions of {{ $labels.job }} cannot be recovered"
          description: "A log lacks a segment, which violet-client top names. Start the stopped nodes, or run violet-client recover."
