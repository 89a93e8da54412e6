# The dashboard. It is not exposed outside the cluster, so forward its port:
#   kubectl port-forward service/shop-web 8300
# Then open http://127.0.0.1:8300/?token=… with the token from the secret.
apiVersion: apps/v1
kind: Deployment
metadata:
  name: shop-web
  labels: {app: shop-web}
spec:
  replicas: 1
  selector:
    matchLabels: {app: shop-web}
  template:
    metadata:
      labels: {app: shop-web}
    spec:
      automountServiceAccountToken: false
      securityContext:
        runAsNonRoot: true
        seccompProfile: {type: RuntimeDefault}
      containers:
        - name: web
          image: registry.example.org/shop:1
          # Read-only unless you add --changes.
          # Replace "shop" with your module's name. Without --app, the dashboard ignores your app's `redact`.
          args: [rota, web, --app, shop, --host, 0.0.0.0]
          env:
            - name: ROTA_URL
              valueFrom: {secretKeyRef: {name: shop, key: ROTA_URL}}
            - name: ROTA_WEB_TOKEN
              valueFrom: {secretKeyRef: {name: shop, key: ROTA_WEB_TOKEN}}
            - name: ROTA_METRICS_TOKEN
              valueFrom: {secretKeyRef: {name: shop, key: ROTA_METRICS_TOKEN, optional: true}}
          ports:
            - {name: http, containerPort: 8300}
          readinessProbe:
            tcpSocket: {port: http}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          resources:
            requests: {cpu: 50m, memory: 128Mi}
            limits: {memory: 256Mi}
---
apiVersion: v1
kind: Service
metadata:
  name: shop-web
spec:
  selector: {app: shop-web}
  ports:
    - {name: http, port: 8300, targetPort: http}
