apiVersion: apps/v1
kind: Deployment
metadata:
  name: shop-workers
  labels: {app: shop-workers}
spec:
  replicas: 2
  selector:
    matchLabels: {app: shop-workers}
  template:
    metadata:
      labels: {app: shop-workers}
      annotations:
        prometheus.io/scrape: "true"
        prometheus.io/port: "8080"
    spec:
      # Must exceed the worker's --grace (25 seconds by default) by more than the 10 seconds it may take to exit.
      terminationGracePeriodSeconds: 40
      automountServiceAccountToken: false
      securityContext:
        runAsNonRoot: true
        seccompProfile: {type: RuntimeDefault}
      # Spread workers across nodes to survive a node failure.
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: {app: shop-workers}
      containers:
        - name: worker
          image: registry.example.org/shop:1
          env:
            # An app with its own URL, or Django's, ignores this variable.
            - name: ROTA_URL
              valueFrom: {secretKeyRef: {name: shop, key: ROTA_URL}}
          ports:
            - {name: health, containerPort: 8080}
          # Allow two minutes for imports.
          startupProbe:
            httpGet: {path: /healthz, port: health}
            periodSeconds: 2
            failureThreshold: 60
          livenessProbe:
            httpGet: {path: /healthz, port: health}
            timeoutSeconds: 5
            failureThreshold: 6
          # A database outage fails readiness only, so it causes no restarts.
          readinessProbe:
            httpGet: {path: /readyz, port: health}
            timeoutSeconds: 2
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          # Adjust these to your workload.
          resources:
            requests: {cpu: 250m, memory: 256Mi}
            limits: {memory: 512Mi}
          volumeMounts:
            - {name: tmp, mountPath: /tmp}
      volumes:
        - name: tmp
          emptyDir: {}
---
# Evict one worker at a time when draining nodes.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: shop-workers
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {app: shop-workers}
