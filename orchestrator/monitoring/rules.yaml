# Only the leader serves the cluster's metrics. `max by` keeps alerts stable across a leader change, and
# `keep_firing_for` covers the time until Prometheus has scraped the new leader.
groups:
  - name: recorded
    rules:
      - record: service:swarm_container_cpu_seconds:rate1m
        expr: sum by (service, stack) (rate(swarm_container_cpu_seconds_total[1m]))
      - record: service:swarm_container_memory_bytes:sum
        expr: sum by (service, stack) (swarm_container_memory_bytes)
      - record: service:swarm_service_tasks_missing:max
        expr: max by (service, stack) (swarm_service_tasks_expected - swarm_service_tasks_healthy)
      - record: instance:swarm_disk_free:ratio
        expr: swarm_disk_free_bytes / swarm_disk_size_bytes

  - name: cluster
    rules:
      - alert: QuorumLost
        expr: max(swarm_raft_is_leader) == 0
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: No manager leads. Services run on, but nothing can be changed or replaced.

      - alert: ManagersUnreachable
        expr: absent(swarm_raft_is_leader)
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: Prometheus can read no manager, so it misses the swarm's problems.
          action: "`swarmctl status` says whether a manager is down, or a firewall is in the way."

      - alert: SwarmProblem # every problem that `swarmctl status` reports
        expr: max by (type, name, finding, severity, team) (swarm_finding{severity!="note"})
        for: 1m
        keep_firing_for: 30s
        annotations:
          summary: "{{ $labels.type }} {{ $labels.name }}: {{ $labels.finding }}"
          # The texts change while a problem lasts. As labels they would end the alert.
          description: >-
            {{ with printf "swarm_finding_info{type=%q, name=%q, finding=%q}" $labels.type $labels.name $labels.finding | query -}}
            {{ with first . }}{{ .Labels.reason }}{{ with .Labels.advice }} → {{ . }}{{ end }}{{ end }}{{ end }}
          action: "`swarmctl status` says why, and what to do."

      - alert: TargetDown # unless the whole node is down
        expr: >
          up == 0
          unless on (instance) label_replace(max by (node) (swarm_node_ready) == 0, "instance", "$1", "node", "(.*)")
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: Prometheus cannot read the metrics of {{ $labels.job }} {{ $labels.instance }}.

      - alert: DiskFilling # before the disk is full
        expr: >
          instance:swarm_disk_free:ratio < 0.4 and predict_linear(instance:swarm_disk_free:ratio[1h], 4 * 3600) < 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: The disk of {{ $labels.instance }} has {{ $value | humanizePercentage }} free space, and not for long.

  - name: requests # fewer than 30 in five minutes raise no alert, nor do those to clones of stacks
    rules:
      - record: service:swarm_route_responses:rate5m
        expr: sum by (service) (rate(swarm_route_responses_total[5m]))

      - record: service:swarm_busy:info # the services with enough requests, with their teams if they have one
        expr: >
          (topk by (service) (1, max by (service, team) (last_over_time(swarm_service_team_info[2m])))
          and on (service) service:swarm_route_responses:rate5m >= 0.1
          or on (service) group by (service) (service:swarm_route_responses:rate5m >= 0.1))
          unless on (service) last_over_time(swarm_service_clone_info[10m])

      - alert: ServerErrors # earlier than `swarmctl status`, which waits for half of the requests
        expr: >
          sum by (service) (rate(swarm_route_responses_total{code="5xx"}[5m])) / service:swarm_route_responses:rate5m
          * on (service) group_left (team) service:swarm_busy:info > 0.05
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value | humanizePercentage }} of the requests to {{ $labels.service }} get a server error."

      - alert: SlowResponses
        expr: >
          histogram_quantile(0.95, sum by (service, le) (rate(swarm_route_latency_seconds_bucket[5m])))
          * on (service) group_left (team) service:swarm_busy:info > 2.5
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: More than 5% of the requests to {{ $labels.service }} take longer than 2.5 s.

      - alert: ProxyDown
        expr: swarm_proxy_up == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: The proxy of {{ $labels.instance }} does not run, so that node serves no site.
