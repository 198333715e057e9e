apiVersion: v1
kind: ConfigMap
metadata:
  name: web
data:
  app.py: {{ .Files.Get "app.py" | quote }}
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: web
spec:
  replicas: {{ .Values.replicas }}
  selector:
    matchLabels: {app: web}
  template:
    metadata:
      labels: {app: web}
    spec:
      securityContext: {runAsUser: 33, runAsNonRoot: true}
      initContainers:
        - name: migrate
          image: {{ .Values.image }}
          command:
            - sh
            - -c
            - until psql "$DATABASE_URL" -c 'CREATE TABLE IF NOT EXISTS visits (at timestamp DEFAULT now())'; do sleep 1; done
          env: &env
            - {name: GREETING, value: {{ .Values.greeting | quote }}}
            - name: PASSWORD
              valueFrom:
                secretKeyRef: {name: db, key: password}
            - name: DATABASE_URL
              value: postgresql://postgres:$(PASSWORD)@db-0.db.{{ .Release.Namespace }}.svc.cluster.local/postgres
      containers:
        - name: web
          image: {{ .Values.image }}
          command: [gunicorn, --bind=0.0.0.0:8000, --chdir=/app, app]
          env: *env
          ports:
            - {name: http, containerPort: 8000}
          readinessProbe:
            httpGet: {path: /ready, port: http}
            timeoutSeconds: 10
          resources:
            limits: {memory: 256Mi}
          securityContext:
            readOnlyRootFilesystem: true
            allowPrivilegeEscalation: false
          volumeMounts:
            - {name: app, mountPath: /app}
            - {name: tmp, mountPath: /tmp}
      volumes:
        - {name: app, configMap: {name: web}}
        - {name: tmp, emptyDir: {}}
---
apiVersion: v1
kind: Service
metadata:
  name: web
spec:
  type: NodePort
  selector: {app: web}
  ports:
    - port: 80
      targetPort: http
      nodePort: {{ .Values.nodePort }}
{{- if .Values.domain }}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata:
  name: web
spec:
  rules:
    - host: {{ .Values.domain }}
      http:
        paths:
          - path: /
            pathType: Prefix
            backend:
              service: {name: web, port: {number: 80}}
{{- end }}
