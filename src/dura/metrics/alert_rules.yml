# Prometheus alert rules for dura, as `dura metrics --rules` prints them.
# Name this file under `rule_files` in prometheus.yml.
groups:
  - name: dura
    rules:
      # One alert per kind of problem. Its value is the number of tasks.
      - alert: DuraCriticalProblem
        expr: dura_problem_tasks and dura_problems{severity="critical"} > 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "dura on {{ $labels.instance }}: {{ $labels.kind }}, tasks affected: {{ $value | humanize }}"
          description: Tasks cannot finish until somebody acts. `dura status` names the cause and what helps.

      - alert: DuraProblem
        expr: dura_problem_tasks and dura_problems{severity="warning"} > 0
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "dura on {{ $labels.instance }}: {{ $labels.kind }}, tasks affected: {{ $value | humanize }}"
          description: "`dura status` names the cause and what helps."

      # In the next two cases there are no other metrics, so the alerts above cannot fire.
      - alert: DuraStoreUnreadable
        expr: dura_up == 0
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: "dura on {{ $labels.instance }}: the store cannot be read"
          description: The log of `dura metrics` says why.

      # A target that has had dura's metrics is down, or no target has them.
      - alert: DuraMetricsMissing
        expr: (up == 0 and on (job, instance) last_over_time(dura_up[7d])) or on () absent(dura_up)
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: "dura{{ with $labels.instance }} on {{ . }}{{ end }}: no metrics arrive"
          description: Check that `dura metrics --serve` runs, and that Prometheus can reach it.
