# Alert rules of Violet for Prometheus: name this file under rule_files.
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
          description: "violet-client list names them. The others have copied their share; start them again as before."
      - alert: VioletSilent
        expr: absent(violet_build_info)
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "No node of Violet tells Prometheus anything"
          description: "They are all down, or refuse the token."
      - alert: VioletNotReady
        expr: violet_ready == 0
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} is not ready"
          description: "/readyz of the node says why."
      - alert: VioletCatchingUp
        expr: violet_partitions_to_copy > 0
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} still has {{ $value }} partitions to copy"
          description: "Until then these have a copy less. A member that cannot be reached, or has no memory left, holds it up."
      - alert: VioletMemoryNearlyFull
        expr: violet_memory_live_bytes / violet_memory_capacity_bytes > 0.85
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} has used {{ $value | humanizePercentage }} of its memory"
          description: "When it is full, PUTs are refused. Add nodes, or start them with more memory-mib."
      - alert: VioletDiskNearlyFull
        expr: violet_disk_free_bytes / violet_disk_size_bytes < 0.1 or violet_disk_full == 1
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "The disk of {{ $labels.instance }} is nearly full"
          description: "When it is, PUTs of new keys are refused."
      - alert: VioletRequestsShed
        expr: sum by (job, instance) (rate(violet_requests_shed_total[5m])) > 1
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} refuses {{ $value | humanize }} requests a second"
          description: "It has too much to do. violet_requests_shed_total says by its reason what is full."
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
          description: "Its filesystem is full, or its data directory was moved or replaced. The node's log says which."
