# Scales the workers with KEDA, on the queue gauges that the dashboard serves at /metrics. Have Prometheus scrape
# shop-web:8300 as the job "shop-web", with ROTA_METRICS_TOKEN as its bearer token, and remove `replicas` from
# kubernetes/workers.yaml.
apiVersion: keda.sh/v1alpha1
kind: ScaledObject
metadata:
  name: shop-workers
spec:
  scaleTargetRef:
    name: shop-workers
  # Workers fire the schedules. If you have none, 0 is safe: then delete RotaSchedulesStopped from alerts.yaml.
  minReplicaCount: 1
  maxReplicaCount: 20
  triggers:
    - type: prometheus
      metadata:
        serverAddress: http://prometheus.monitoring:9090
        # Runnable and processing jobs of the unpaused queues. A crashed worker's job counts as processing.
        # Under a rate limit both are nearly always 0, so ready jobs keep one worker running.
        # The last line makes an empty store 0, but leaves an outage without a value.
        query: |
          sum(
            (max by (queue) (rota_queue_runnable_jobs{job="shop-web"})
              + max by (queue) (rota_queue_jobs{job="shop-web", state="processing"}))
            unless max by (queue) (rota_queue_paused{job="shop-web"}) == 1
          ) > 0
          or max(
            max by (queue) (rota_queue_ready_jobs{job="shop-web"} > bool 0)
            unless max by (queue) (rota_queue_paused{job="shop-web"}) == 1
          )
          or 0 * max(up{job="shop-web"} == 1)
        # Jobs per worker. Start with its concurrency.
        threshold: "10"
        # Keep the current size during an outage.
        ignoreNullValues: "false"
