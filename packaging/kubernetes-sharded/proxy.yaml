apiVersion: v1
kind: Service
metadata: {name: store-proxy, labels: {app: store-proxy}}
spec:
  selector: {app: store-proxy}
  ports:
    - {name: memcached, port: 11211}
    - {name: redis, port: 6379}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: store-proxy, labels: {app: store-proxy}}
spec:
  # Without `replicas`: `kubectl apply` must not start proxies that were stopped for a rebalancing.
  # Proxies with different configurations would disagree on owners, so they never run together.
  strategy: {type: Recreate}
  selector: {matchLabels: {app: store-proxy}}
  template:
    metadata: {labels: {app: store-proxy}}
    spec:
      enableServiceLinks: false
      automountServiceAccountToken: false
      # As process 1, twemproxy does not end at SIGTERM. It has nothing to save.
      terminationGracePeriodSeconds: 6
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        seccompProfile: {type: RuntimeDefault}
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: ScheduleAnyway
          labelSelector: {matchLabels: {app: store-proxy}}
      containers:
        - name: twemproxy
          image: store-proxy:1.1.0
          args:
            - --conf-file=/config/nutcracker.yml
            - --output=/tmp/nutcracker.log
            - --pid-file=/tmp/nutcracker.pid
          ports:
            - {name: memcached, containerPort: 11211}
            - {name: redis, containerPort: 6379}
            - {name: stats, containerPort: 22222}
          readinessProbe: {tcpSocket: {port: redis}, periodSeconds: 2}
          # New connections stop coming before the process ends.
          lifecycle: {preStop: {sleep: {seconds: 5}}}
          resources: {requests: {cpu: 250m, memory: 128Mi}, limits: {memory: 512Mi}}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: config, mountPath: /config, readOnly: true}
            - {name: tmp, mountPath: /tmp}
      volumes:
        - {name: config, configMap: {name: store-proxy}}
        - {name: tmp, emptyDir: {}}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: {name: store-proxy, labels: {app: store-proxy}}
spec:
  maxUnavailable: 1
  selector: {matchLabels: {app: store-proxy}}
