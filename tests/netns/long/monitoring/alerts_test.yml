# For "promtool test rules". Each service has its case as its name.
rule_files: [../../../../packaging/monitoring/alerts.yml]
tests:
  - interval: 1m
    input_series:
      - {series: 'overlay_finding{node="n1", kind="service_down", severity="error", service="of_project"}', values: _ 1x9}
      - {series: 'overlay_finding{node="n3", kind="service_down", severity="error", service="of_project"}', values: _ 1x9}
      - {series: 'overlay_service_backends{service="emptied", state="active"}', values: 2 0x9}
      - {series: 'overlay_service_backends{service="unhealthy", state="active"}', values: 0x10}
      - {series: 'overlay_service_backends{service="unhealthy", state="unhealthy"}', values: 1x10}
      - {series: 'overlay_service_backends{service="serving", state="active"}', values: 2 1x9}
      - {series: 'overlay_service_backends{service="unused", state="active"}', values: 0x10}
      - {series: 'overlay_service_backends{service="drained", state="active"}', values: 1 0x9}
      - {series: 'overlay_service_backends{service="drained", state="drained"}', values: 0 1x9}
      - {series: 'overlay_service_backends{service="stopped", state="active"}', values: 1 0x9}
      - {series: 'overlay_service_idle{service="stopped"}', values: _ 1x9}
    promql_expr_test:
      - expr: count by (alertname, service) (ALERTS{alertstate="firing"})
        eval_time: 5m
        exp_samples:
          - {labels: '{alertname="OverlayServiceDown", service="of_project"}', value: 1}
          - {labels: '{alertname="OverlayServiceDown", service="emptied"}', value: 1}
          - {labels: '{alertname="OverlayServiceDown", service="unhealthy"}', value: 1}
