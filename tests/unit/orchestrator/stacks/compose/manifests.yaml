# Has most of what the translation knows, and causes no warning.
apiVersion: apps/v1
kind: Deployment
metadata: {name: web, namespace: shop, labels: {tier: front}}
spec:
  replicas: 2
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec:
      securityContext: {runAsUser: 10, fsGroup: 20}
      nodeSelector: {disk: ssd}
      initContainers:
        - {name: setup, image: tools, command: [copy], volumeMounts: [{name: cache, mountPath: /out}]}
      containers:
        - name: web
          image: web
          command: [serve]
          args: ["--mode=$(MODE)", "$$(MODE)", "$(OTHER) ${HOME}"]
          ports: [{name: http, containerPort: 8000}]
          envFrom: [{configMapRef: {name: settings}}]
          env:
            - {name: PASSWORD, valueFrom: {secretKeyRef: {name: db, key: password}}}
            - {name: URL, value: "db://$(PASSWORD)@db"}
            - {name: ADDRESS, valueFrom: {fieldRef: {fieldPath: status.podIP}}}
            - {name: MEMORY, valueFrom: {resourceFieldRef: {resource: limits.memory, divisor: 1Mi}}}
            - {name: KEY}
          resources: {limits: {memory: 1Gi}, requests: {cpu: 250m, memory: 100M}}
          securityContext: {readOnlyRootFilesystem: true, capabilities: {drop: [ALL]}}
          startupProbe: {tcpSocket: {port: http}, failureThreshold: 30}
          livenessProbe: {tcpSocket: {port: http}}
          readinessProbe: {httpGet: {port: http, path: /up}}
          volumeMounts:
            - {name: cache, mountPath: /cache}
            - {name: files, mountPath: /etc/web}
            - {name: host, mountPath: /host, subPath: logs}
        - {name: proxy, image: proxy, volumeMounts: [{name: cache, mountPath: /in}]}
      volumes:
        - {name: cache, emptyDir: {}}
        - {name: files, secret: {secretName: db, defaultMode: 256}}
        - {name: host, hostPath: {path: /p}}
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: db}
spec:
  serviceName: db
  volumeClaimTemplates: [{metadata: {name: data}}]
  template:
    metadata: {labels: {app: db}}
    spec:
      initContainers: [{name: own, image: db, volumeMounts: [{name: data, mountPath: /data}]}]
      containers:
        - name: db
          image: db
          env: [{name: B, value: b}]
          readinessProbe: {exec: {command: [ping, a $(B)]}}
          volumeMounts: [{name: data, mountPath: /data}]
---
apiVersion: batch/v1
kind: CronJob
metadata: {name: db}
spec:
  schedule: "@daily"
  jobTemplate:
    spec:
      completions: 3
      template:
        metadata: {labels: {app: db}}
        spec:
          containers: [{name: dump, image: db, volumeMounts: [{name: dumps, mountPath: /dumps}]}]
          volumes: [{name: dumps, persistentVolumeClaim: {claimName: dumps}}]
---
apiVersion: v1
kind: List
items:
  - {apiVersion: v1, kind: ConfigMap, metadata: {name: settings}, data: {MODE: fast}}
  - {apiVersion: v1, kind: Secret, metadata: {name: db}, data: {password: c2VzYW1l, .binary: /wA=, empty: ""}}
  - {apiVersion: v1, kind: PersistentVolumeClaim, metadata: {name: dumps}, spec: {volumeName: nas}}
  - {apiVersion: v1, kind: PersistentVolume, metadata: {name: nas}, spec: {nfs: {server: nas, path: /dumps}}}
  - {apiVersion: v1, kind: Service, metadata: {name: db}, spec: {clusterIP: None, selector: {app: db}}}
  - apiVersion: v1
    kind: Service
    metadata: {name: site, namespace: shop}
    spec: {type: NodePort, selector: {app: web}, ports: [{name: www, port: 80, targetPort: http, nodePort: 30080}]}
---
# Helm leaves empty documents.
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata:
  name: site
  annotations: {nginx.ingress.kubernetes.io/rewrite-target: /$2, nginx.ingress.kubernetes.io/whitelist-source-range: 10.0.0.0/8}
spec:
  rules: [{host: shop.example.com, http: {paths: [{path: "/api(/|$)(.*)", backend: {service: {name: site, port: {name: www}}}}]}}]
---
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {name: site}
spec: {hostnames: [shop.example.com], rules: [{backendRefs: [{name: site, port: 80}]}]}
