# Alert rules for Prometheus, on the metrics of the workers (--health). Each worker also exports the numbers of the
# queues that it works on, so rules about queues take the highest of them.
groups:
  - name: rota
    rules:
      - alert: RotaNoWorker
        expr: absent(rota_worker_info)
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: No worker runs
          description: Prometheus has found no worker for 5 minutes. `rota workers` lists those that the store knows.

      - alert: RotaStoreDown
        expr: rota_worker_store_up == 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: The store of {{ $labels.instance }} does not answer
          description: >-
            The worker keeps the outcomes of its jobs and goes on when the store answers. Jobs whose claims lapse before
            that run again. `rota doctor` says what is wrong with the store.

      - alert: RotaQueueWaits
        expr: >-
          max by (queue) (rota_queue_oldest_ready_seconds) > 300
          unless on (queue) max by (queue) (rota_queue_paused) == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: Jobs of queue {{ $labels.queue }} wait for {{ $value | humanizeDuration }}
          description: >-
            There are too few workers, or a limit holds the jobs back. `rota explain {{ $labels.queue }}` says which,
            and `rota top` shows what the workers do.

      - alert: RotaQueuePaused
        expr: max by (queue) (rota_queue_paused) == 1
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: Queue {{ $labels.queue }} has been paused for an hour
          description: If that was forgotten, run `rota resume {{ $labels.queue }}`.

      # The number stops at 10,000.
      - alert: RotaJobsDie
        expr: >-
          max by (queue) (delta(rota_queue_jobs{state="dead"}[15m])) > 0
          or max by (queue) (rota_queue_jobs{state="dead"}) >= 10000
        labels: {severity: warning}
        annotations:
          summary: Jobs of queue {{ $labels.queue }} fail for good
          description: >-
            `rota failures {{ $labels.queue }}` shows why. When the cause is repaired, `rota redrive {{ $labels.queue }}
            --all` runs them again.

      - alert: RotaAttemptsFail
        expr: >-
          sum by (queue) (rate(rota_worker_jobs_total{outcome=~"retry|fail"}[15m]))
          / sum by (queue) (rate(rota_worker_jobs_total{outcome!="release"}[15m])) > 0.5
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value | humanizePercentage }} of the attempts in queue {{ $labels.queue }} fail"
          description: The jobs are tried again. The log of the workers and the web page show their errors.

      - alert: RotaClaimsLost
        expr: sum by (queue) (increase(rota_worker_claims_lost_total[15m])) > 0
        labels: {severity: warning}
        annotations:
          summary: Workers lost claims of queue {{ $labels.queue }}
          description: >-
            The jobs were cancelled, or the worker or the store stood still for longer than the visibility of the queue.
            In the second case, the jobs run again.
