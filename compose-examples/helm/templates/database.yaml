apiVersion: v1
kind: Secret
metadata:
  name: db
data:
  password: {{ .Values.password | b64enc }}
---
apiVersion: v1
kind: Service
metadata:
  name: db
spec:
  clusterIP: None
  selector: {app: db}
  ports:
    - port: 5432
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: db
spec:
  serviceName: db
  selector:
    matchLabels: {app: db}
  template:
    metadata:
      labels: {app: db}
    spec:
      securityContext: {runAsUser: 101, fsGroup: 101}
      containers:
        - name: postgres
          image: {{ .Values.image }}
          command: [postgres-server]
          env:
            - {name: POSTGRES_PASSWORD_FILE, value: /etc/db/password}
          readinessProbe:
            exec:
              command: [pg_isready, --host=127.0.0.1]
            timeoutSeconds: 10
          volumeMounts:
            # The official images up to postgres:17 need /var/lib/postgresql/data instead.
            - {name: data, mountPath: /var/lib/postgresql}
            - {name: password, mountPath: /etc/db}
      volumes:
        - name: password
          secret: {secretName: db, defaultMode: 0400}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: 1Gi}
