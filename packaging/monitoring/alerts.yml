# Alert rules for Prometheus. OverlayAgentDown expects the job name "overlay".
groups:
  - name: overlay
    rules:
      # All nodes report the same findings, so "max by" makes one alert of each.
      - alert: OverlayFault
        expr: max by (job, kind, at, network, service) (overlay_finding{severity="error", kind!="service_down"})
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.kind }}: {{ $labels.at }} {{ $labels.network }} {{ $labels.service }}"
          description: Traffic is lost, or the cluster cannot be changed. "overlayctl doctor" on any node names the cause and the fix.

      - alert: OverlayWarning
        expr: max by (job, kind, at, network, service) (overlay_finding{severity="warning"})
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.kind }}: {{ $labels.at }} {{ $labels.network }} {{ $labels.service }}"
          description: Little or nothing is lost so far. "overlayctl doctor" on any node names the cause and the fix.

      - alert: OverlayAgentDown
        expr: up{job="overlay"} == 0
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} gives no metrics"
          description: Run "overlayctl doctor" on that host, and check its setting dashboard_listen and its firewall.

      - alert: OverlayNodeNotReady
        expr: overlay_ready == 0
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.node }} is not ready"
          description: Run "overlayctl status" on that node to see what it waits for.

      # The agents know whether a service of "overlayctl compose" should run. Any other should, if it has in the last day.
      - alert: OverlayServiceDown
        expr: >-
          max by (job, service) (overlay_finding{kind="service_down"})
          or (
            max by (job, service) (overlay_service_backends{state="active"}) == 0
            and (
              max by (job, service) (overlay_service_backends{state="unhealthy"}) > 0
              or (
                max by (job, service) (max_over_time(overlay_service_backends{state="active"}[1d])) > 0
                unless max by (job, service) (overlay_service_backends{state="drained"}) > 0
                unless max by (job, service) (overlay_service_idle)
                unless on (job) overlay_omitted_objects{kind="idle_services"} > 0
              )
            )
          )
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "The service {{ $labels.service }} is down"
          description: No container of it serves. Run "overlayctl doctor" on any node.

      - alert: OverlaySubnetFilling
        expr: max by (job, network, subnet) (overlay_subnet_addresses_used / overlay_subnet_addresses) > 0.9
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: "The subnet {{ $labels.subnet }} of {{ $labels.network }} is {{ $value | humanizePercentage }} full"
          description: Remove endpoints that you do not need, or move them to a network with a larger subnet.

      - alert: OverlayMapFilling
        expr: overlay_map_entries / overlay_map_capacity > 0.9
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: "The map {{ $labels.map }} on {{ $labels.node }} is {{ $value | humanizePercentage }} full"
          description: For flows, raise the setting max_flows. The other maps have fixed sizes.

      - alert: OverlayLeaderChanges
        expr: max by (job) (changes(overlay_raft_term[15m])) > 5
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: The managers elect new leaders again and again
          description: Check the disks, the load and the network of the managers.
