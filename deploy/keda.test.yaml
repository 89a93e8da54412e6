# Run with `bash deploy/check rules`, which records the query in keda.yaml as `demand`.
rule_files: [keda.rules.yaml]
evaluation_interval: 1m

tests:
  - name: rate-limited backlogs keep one worker until they are empty
    interval: 1m
    input_series:
      - {series: 'up{job="shop-web"}', values: 1x3}
      - {series: 'rota_queue_ready_jobs{job="shop-web", queue="maps"}', values: 2000 2000 2000 0}
      - {series: 'rota_queue_runnable_jobs{job="shop-web", queue="maps"}', values: 0 30 0 0}
      - {series: 'rota_queue_jobs{job="shop-web", queue="maps", state="processing"}', values: 0 5 2 0}
      - {series: 'rota_queue_paused{job="shop-web", queue="maps"}', values: 0x3}
      - {series: 'rota_queue_ready_jobs{job="shop-web", queue="mails"}', values: 9 9 9 0}
      - {series: 'rota_queue_runnable_jobs{job="shop-web", queue="mails"}', values: 0x3}
      - {series: 'rota_queue_jobs{job="shop-web", queue="mails", state="processing"}', values: 0x3}
      - {series: 'rota_queue_paused{job="shop-web", queue="mails"}', values: 0x3}
    promql_expr_test:
      - {eval_time: 0m, expr: demand, exp_samples: [{labels: demand, value: 1}]}
      - {eval_time: 1m, expr: demand, exp_samples: [{labels: demand, value: 35}]}
      - {eval_time: 2m, expr: demand, exp_samples: [{labels: demand, value: 2}]}
      - {eval_time: 3m, expr: demand, exp_samples: [{labels: demand, value: 0}]}

  - name: a paused backlog needs no worker
    interval: 1m
    input_series:
      - {series: 'up{job="shop-web"}', values: 1x3}
      - {series: 'rota_queue_ready_jobs{job="shop-web", queue="maps"}', values: 2000x3}
      - {series: 'rota_queue_runnable_jobs{job="shop-web", queue="maps"}', values: 0x3}
      - {series: 'rota_queue_jobs{job="shop-web", queue="maps", state="processing"}', values: 1x3}
      - {series: 'rota_queue_paused{job="shop-web", queue="maps"}', values: 1x3}
    promql_expr_test:
      - {eval_time: 0m, expr: demand, exp_samples: [{labels: demand, value: 0}]}

  - name: an empty store is 0
    interval: 1m
    input_series:
      - {series: 'up{job="shop-web"}', values: 1x3}
    promql_expr_test:
      - {eval_time: 0m, expr: demand, exp_samples: [{labels: demand, value: 0}]}

  - name: an outage has no value
    interval: 1m
    input_series:
      - {series: 'up{job="shop-web"}', values: 1 0}
      - {series: 'rota_queue_ready_jobs{job="shop-web", queue="maps"}', values: 2000 stale}
      - {series: 'rota_queue_runnable_jobs{job="shop-web", queue="maps"}', values: 0 stale}
      - {series: 'rota_queue_jobs{job="shop-web", queue="maps", state="processing"}', values: 0 stale}
      - {series: 'rota_queue_paused{job="shop-web", queue="maps"}', values: 0 stale}
    promql_expr_test:
      - {eval_time: 0m, expr: demand, exp_samples: [{labels: demand, value: 1}]}
      - {eval_time: 1m, expr: demand}
