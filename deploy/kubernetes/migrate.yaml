# Creates or upgrades the schema. Run it before each rollout:
#   kubectl replace --force --filename migrate.yaml && kubectl wait --for=condition=complete --timeout=5m job/shop-migrate
apiVersion: batch/v1
kind: Job
metadata:
  name: shop-migrate
  labels: {app: shop-migrate}
spec:
  backoffLimit: 5
  template:
    metadata:
      labels: {app: shop-migrate}
    spec:
      restartPolicy: Never
      automountServiceAccountToken: false
      securityContext:
        runAsNonRoot: true
        seccompProfile: {type: RuntimeDefault}
      containers:
        - name: migrate
          image: registry.example.org/shop:1
          # This migrates the store in ROTA_URL. If your app ignores that variable, add --app with its module.
          args: [rota, migrate]
          env:
            - name: ROTA_URL
              valueFrom: {secretKeyRef: {name: shop, key: ROTA_URL}}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          resources:
            requests: {cpu: 100m, memory: 128Mi}
            limits: {memory: 256Mi}
