# Alerts for Prometheus. Add this file to rule_files, and name the scrape job "troop".
#
# TroopServerErrors and TroopSlow need the prometheus plugin. TroopTargetUnhealthy also needs its option upstream_health_metrics.
#
# Nodes are only compared and added up if their targets have the same labels cluster, namespace and gateway, and each alert has these
# labels. So if one Prometheus scrapes several clusters of Troop, they must differ in at least one of the three.
groups:
  - name: troop
    rules:
      - alert: TroopDown
        expr: up{job="troop"} == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} is down"
          description: Prometheus cannot reach the node.
      - alert: TroopRejectsAllRequests
        expr: sum by (job, cluster, namespace, gateway, instance, plugin) (troop_unusable_plugins{job="troop",rejected="all"}) > 0
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} rejects all requests, because it cannot use {{ $labels.plugin }}"
          description: A secret or a file of the plugin is missing on this node. GET /status/ready has the reason.
      - alert: TroopPluginUnusable
        expr: sum by (job, cluster, namespace, gateway, instance, plugin) (troop_unusable_plugins{job="troop",rejected!="all"}) > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} cannot use {{ $labels.plugin }}"
          description: Requests that the plugin applies to are rejected, or handled without it if it only writes logs. GET /status lists the plugins and reasons.
      - alert: TroopServiceOverloaded
        expr: max by (job, cluster, namespace, gateway, name) (troop_alerts{job="troop",rule="rejections",kind="services"}) == 1
        labels: {severity: critical}
        annotations:
          summary: The service {{ $labels.name }} has used up its share of connections or memory
          description: Its further requests get 503, so that other services keep working. Check whether its upstream hangs.
      - alert: TroopVaultFails
        expr: max by (job, cluster, namespace, gateway, name) (troop_alerts{job="troop",rule="vault"}) == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: The vault {{ $labels.name }} does not return secrets
          description: Earlier values stay in effect for resurrect_ttl, but not after a restart. GET /alerts has the reason.
      - alert: TroopCertificateUnusable
        expr: max by (job, cluster, namespace, gateway, name) (troop_alerts{job="troop",rule="certificate",severity="failing"}) == 1
        labels: {severity: critical}
        annotations:
          summary: The certificate {{ $labels.name }} has expired or cannot be used
          description: TLS connections that need it fail. GET /alerts has the reason.
      - alert: TroopCertificateNeedsAttention
        expr: max by (job, cluster, namespace, gateway, name) (troop_alerts{job="troop",rule="certificate",severity="warning"}) == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: The certificate {{ $labels.name }} expires within a week, or its vault returns an invalid one
          description: Replace it before it expires and before nodes restart. GET /alerts has the reason.
      - alert: TroopListenerNotServed
        expr: troop_listener_failures{job="troop"} > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} does not serve all listeners"
          description: Another program has the port, the port is outside of listener_ports, or two listeners conflict. The log has the reason.
      - alert: TroopStoreNotWritable
        expr: troop_store_writable{job="troop"} == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} cannot write to its disk"
          description: The node still serves requests, but rejects configuration changes. Check whether the disk is full. The log has the reason.
      - alert: TroopDatastoreUnreachable
        expr: kong_datastore_reachable{job="troop"} == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} cannot reach its configuration store"
          description: PostgreSQL does not respond or refuses the node, or the store's file was deleted. The node still serves requests, but rejects configuration changes and misses those of other nodes.
      - alert: TroopStoreUnusable
        expr: >-
          max by (job, cluster, namespace, gateway, name) (
          troop_alerts{job="troop",rule="store",severity="failing"} == 1
          unless on (job, cluster, namespace, gateway, instance) kong_datastore_reachable{job="troop"} == 0)
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.name }} has a problem with its configuration store"
          description: Configuration changes fail, do not reach the node, or were lost by PostgreSQL, so revoked credentials may still work. GET /alerts has the reason, and what to do.
      - alert: TroopStoreErrors
        expr: increase(troop_store_errors_total{job="troop"}[15m]) > 3
        labels: {severity: warning}
        annotations:
          summary: Some disk writes of {{ $labels.instance }} fail
          description: Check the disk and the log.
      # If a target has a label "service" and honor_labels is off, Prometheus renames Troop's label to exported_service.
      - alert: TroopServerErrors
        expr: >-
          sum by (job, cluster, namespace, gateway, service, exported_service) (rate(kong_http_requests_total{job="troop",service!="",code=~"5.."}[5m]))
          / sum by (job, cluster, namespace, gateway, service, exported_service) (rate(kong_http_requests_total{job="troop"}[5m])) > 0.05
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "{{ $value | humanizePercentage }} of requests to {{ or $labels.exported_service $labels.service }} fail"
          description: 'In kong_http_requests_total, the label "source" shows whether the upstream or the gateway returned the errors.'
      - alert: TroopRouteFails
        expr: max by (job, cluster, namespace, gateway, name) (troop_alerts{job="troop",rule=~"failures|unanswered|lost_requests|client_errors"}) == 1
        labels: {severity: critical}
        annotations:
          summary: Requests to the route {{ $labels.name }} fail
          description: GET /alerts says since when, and which change came before.
      # Everything else that Troop calls failing, also by rules of later versions. It only leaves out what the alerts above report.
      - alert: TroopFailing
        expr: >-
          max by (job, cluster, namespace, gateway, rule, kind, name) (
          troop_alerts{job="troop",severity="failing",rule!~"failures|unanswered|lost_requests|client_errors|certificate|store"}
          unless troop_alerts{job="troop",rule="rejections",kind="services"}) == 1
        labels: {severity: critical}
        annotations:
          summary: "Troop's rule {{ $labels.rule }} reports a failure of {{ $labels.name }}"
          description: GET /alerts says what fails, since when, and which change came before.
      - alert: TroopSlow
        expr: histogram_quantile(0.99, sum by (job, cluster, namespace, gateway, le) (rate(kong_latency_ms_bucket{job="troop",type="kong"}[5m]))) > 100
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: Troop adds {{ $value | humanize }} ms to the slowest 1% of requests
          description: Check the CPU usage of the nodes, and plugins that call other servers.
      - alert: TroopTargetUnhealthy
        expr: max by (job, cluster, namespace, gateway, upstream, target) (kong_upstream_target_health{job="troop",state=~"unhealthy|dns_error"}) == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.target }} of {{ $labels.upstream }} is unhealthy"
          description: The target fails its health checks, or its host name cannot be resolved. It gets no requests.
      - alert: TroopRestarted
        expr: resets(kong_nginx_requests_total{job="troop"}[15m]) > 1
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} restarted {{ $value }} times in 15 minutes"
          description: The log has the reason.
      - alert: TroopDefect
        expr: increase(troop_task_restarts_total{job="troop"}[15m]) > 0 or increase(troop_plugin_panics_total{job="troop"}[15m]) > 0
        labels: {severity: warning}
        annotations:
          summary: Part of {{ $labels.instance }} crashed and was restarted
          description: This is a bug in Troop. Please report it with the message from the log.
      - alert: TroopLogRecordsLost
        expr: increase(troop_log_records_dropped_total{job="troop"}[15m]) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} drops log records of {{ $labels.plugin }}: {{ $labels.reason }}"
          description: The log destination is too slow or unavailable.
      - alert: TroopRedisFails
        expr: increase(troop_redis_failures_total{job="troop"}[5m]) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} cannot reach Redis"
          description: Each node counts rate limits with policy redis by itself, or requests fail, depending on fault_tolerant.

  - name: troop-ingress
    rules:
      - alert: TroopIngressWatchesFail
        expr: troop_ingress_watches_failing{job="troop"} > 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} can't watch some Kubernetes objects"
          description: Their changes, such as deleted keys, don't take effect. GET /alerts names the namespace and the cause.
      - alert: TroopIngressUpdatesFail
        expr: rate(troop_ingress_write_failures_total{job="troop"}[2m]) > 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} can't apply the changes of Kubernetes objects"
          description: Its log has the reason.
      - alert: TroopIngressHasNoLeader
        expr: max by (job, cluster, namespace, gateway) (troop_ingress_leader{job="troop"}) == 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: No pod leads the ingress controller
          description: Changes of Kubernetes objects don't take effect. Check that the pods can reach the API server, and may use their Lease.

  - name: troop-cluster
    rules:
      - alert: TroopClusterNotReady
        expr: troop_cluster_ready{job="troop"} == 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} is not synchronized with its cluster"
          description: GET /status/ready on the node says why. Check its cluster secret and name, and whether it can reach port 8005 of the other nodes.
      - alert: TroopClusterRefusesWrites
        expr: troop_cluster_accepts_writes{job="troop"} == 0 and troop_cluster_ready{job="troop"} == 1
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} rejects configuration changes"
          description: Its clock is wrong, or too many changes are waiting. It still serves requests.
      - alert: TroopClusterNodesMissing
        expr: troop_cluster_alive{job="troop"} < troop_cluster_members{job="troop"}
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} can only reach {{ $value }} nodes, including itself"
          description: 'A node is down or disconnected. If it no longer exists, remove it with "troop cluster forget ID".'
      - alert: TroopClusterLag
        expr: troop_cluster_peer_lag_seconds{job="troop"} > 30
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} and node {{ $labels.peer }} have had different configurations for {{ $value }} s"
          description: This usually takes seconds to resolve. Check the logs of both nodes.
      - alert: TroopFollowerDisconnected
        expr: troop_follower_connected{job="troop"} == 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} has no connection to a member"
          description: It gets no changes, and counts shared rate limits by itself. Its GET /status has the reason.
      - alert: TroopFollowersBehind
        expr: max by (job, cluster, namespace, gateway) (troop_followers{job="troop", state="behind"}) > 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} followers lack changes of the configuration"
          description: '"troop cluster status" on a member names them.'
      - alert: TroopFollowersGone
        expr: min by (job, cluster, namespace, gateway) (troop_followers{job="troop", state="gone"}) > 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} followers have disappeared without stopping"
          description: 'They may be serving an outdated configuration. "troop cluster status" on a member names them.'
      - alert: TroopClusterDiffers
        expr: >-
          max by (job, cluster, namespace, gateway) (troop_cluster_records_alive{job="troop"})
          != min by (job, cluster, namespace, gateway) (troop_cluster_records_alive{job="troop"})
        for: 10m
        labels: {severity: critical}
        annotations:
          summary: Nodes have different numbers of entities
          description: Compare GET /cluster/status on all nodes.
      - alert: TroopClusterClockOff
        expr: abs(troop_cluster_clock_offset_seconds{job="troop"}) > 0.25
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: The clock of {{ $labels.instance }} is {{ $value }} s off
          description: Beyond half a second, the node rejects configuration changes. Check its time synchronization.
      - alert: TroopClusterQuarantine
        expr: troop_cluster_quarantined_records{job="troop"} > 0
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} quarantined {{ $value }} entities that made it crash"
          description: It rejects requests that depend on them, or uses earlier versions. GET /cluster/quarantine lists them. Please report the crash.
      - alert: TroopClusterUnusableRecords
        expr: troop_cluster_unusable_records{job="troop"} > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} cannot use {{ $value }} entities"
          description: They need a newer version, refer to missing entities, or are damaged. GET /cluster/status lists them.
      - alert: TroopClusterConflicts
        expr: increase(troop_cluster_conflicts_total{job="troop"}[15m]) > 0
        labels: {severity: info}
        annotations:
          summary: Conflicting edits were made on different nodes
          description: The latest edits won. GET /cluster/conflicts lists the others.
      - alert: TroopClusterSumsWrong
        expr: increase(troop_cluster_scrubs_wrong_total{job="troop"}[2h]) > 0
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} found and corrected an error in its data"
          description: The cause is a bug in Troop or faulty memory. Please report it.
      - alert: TroopClusterRepairFails
        expr: increase(troop_cluster_sessions_failed_total{job="troop"}[15m]) > 5
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} fails to synchronize with other nodes"
          description: The network is unreliable, or a node is overloaded.
      - alert: TroopClusterStrangers
        expr: increase(troop_cluster_connections_refused_total{job="troop"}[15m]) > 10
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} rejects connections on port 8005"
          description: A node has another secret or cluster name or an expired certificate, or something else tries to connect. The log has addresses and reasons.
      - alert: TroopClusterFramesNotUnderstood
        expr: increase(troop_cluster_undecodable_total{job="troop"}[15m]) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} received invalid messages from another node"
          description: The nodes may run incompatible versions.
      - alert: TroopClusterCertificateEnds
        expr: troop_cluster_certificate_expires_seconds{job="troop"} - time() < 30 * 86400
        labels: {severity: warning}
        annotations:
          summary: The certificate of {{ $labels.instance }} expires in {{ $value | humanizeDuration }}
          description: Renew it, or the node will lose contact with the others.
      - alert: TroopClusterCertificateEnded
        expr: troop_cluster_certificate_expires_seconds{job="troop"} - time() < 2 * 86400
        labels: {severity: critical}
        annotations:
          summary: The certificate of {{ $labels.instance }} expires in {{ $value | humanizeDuration }}
          description: Renew it now, or the node will lose contact with the others.
