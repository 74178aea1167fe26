# For `promtool test rules`, beside a copy of the rules. There is a sample every minute.
rule_files: [alert_rules.yml]
tests:
  - name: a healthy store with notices, beside another program that is down, raises nothing
    interval: 1m
    input_series:
      - {series: 'up{job="dura", instance="a"}', values: 1x30}
      - {series: 'up{job="other", instance="b"}', values: 0x30}
      - {series: 'dura_up{job="dura", instance="a"}', values: 1x10 0 1x18}
      - {series: 'dura_problems{instance="a", kind="questions", severity="notice"}', values: 1x30}
      - {series: 'dura_problem_tasks{instance="a", kind="questions", severity="notice"}', values: 4x30}
      - {series: 'dura_problems{instance="a", kind="hung", severity="critical"}', values: 0x30}
      - {series: 'dura_problem_tasks{instance="a", kind="hung", severity="critical"}', values: 0x30}
    promql_expr_test:
      - {expr: 'count_over_time(ALERTS{alertstate="firing"}[30m])', eval_time: 30m, exp_samples: []}

  - name: a critical problem fires after a minute, and resolves at zero
    interval: 1m
    input_series:
      - {series: 'dura_problems{instance="a", kind="hung", severity="critical"}', values: 0 1 1 0}
      - {series: 'dura_problem_tasks{instance="a", kind="hung", severity="critical"}', values: 0 150 200 0}
    alert_rule_test:
      - {alertname: DuraCriticalProblem, eval_time: 1m}
      - alertname: DuraCriticalProblem
        eval_time: 2m
        exp_alerts:
          - exp_labels: {instance: a, kind: hung, severity: critical}
            exp_annotations:
              summary: "dura on a: hung, tasks affected: 200"
              description: Tasks cannot finish until somebody acts. `dura status` names the cause and what helps.
      - {alertname: DuraCriticalProblem, eval_time: 3m}

  - name: a warning fires after ten minutes, even if it holds up no task
    interval: 1m
    input_series:
      - {series: 'dura_problems{instance="a", kind="large_log", severity="warning"}', values: 1x10 0}
      - {series: 'dura_problem_tasks{instance="a", kind="large_log", severity="warning"}', values: 0x11}
    alert_rule_test:
      - {alertname: DuraProblem, eval_time: 9m}
      - {alertname: DuraCriticalProblem, eval_time: 10m}
      - alertname: DuraProblem
        eval_time: 10m
        exp_alerts:
          - exp_labels: {instance: a, kind: large_log, severity: warning}
            exp_annotations:
              summary: "dura on a: large_log, tasks affected: 0"
              description: "`dura status` names the cause and what helps."
      - {alertname: DuraProblem, eval_time: 11m}

  - name: a store that cannot be read fires
    interval: 1m
    input_series:
      - {series: 'dura_up{instance="a"}', values: 1 0 0 0 1}
    alert_rule_test:
      - alertname: DuraStoreUnreadable
        eval_time: 3m
        exp_alerts:
          - exp_labels: {instance: a, severity: critical}
            exp_annotations:
              summary: "dura on a: the store cannot be read"
              description: The log of `dura metrics` says why.
      - {alertname: DuraStoreUnreadable, eval_time: 4m}

  - name: one of two servers that stops fires, and so does the only one, once
    interval: 1m
    input_series:
      - {series: 'up{job="dura", instance="a"}', values: 1 0x7 1 0x7}
      - {series: 'dura_up{job="dura", instance="a"}', values: 1 stale _x7 1 stale}
      - {series: 'dura_up{job="dura", instance="b"}', values: 1x8 stale}
    alert_rule_test:
      - alertname: DuraMetricsMissing
        eval_time: 6m
        exp_alerts: &a_is_down
          - exp_labels: {job: dura, instance: a, severity: critical}
            exp_annotations:
              summary: "dura on a: no metrics arrive"
              description: Check that `dura metrics --serve` runs, and that Prometheus can reach it.
      - {alertname: DuraMetricsMissing, eval_time: 9m}
      - {alertname: DuraMetricsMissing, eval_time: 16m, exp_alerts: *a_is_down}

  - name: metrics that never arrived fire
    interval: 1m
    alert_rule_test:
      - alertname: DuraMetricsMissing
        eval_time: 5m
        exp_alerts:
          - exp_labels: {severity: critical}
            exp_annotations:
              summary: "dura: no metrics arrive"
              description: Check that `dura metrics --serve` runs, and that Prometheus can reach it.
