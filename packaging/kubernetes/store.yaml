# Three servers and two load balancers, without an operator. First make their key and the
# password of their clients:
#
#   kubectl create secret generic store-key --from-literal=cluster.key="$(openssl rand -hex 32)"
#   kubectl create secret generic store-users --from-literal=users="default:$(openssl rand -hex 16)"
#   kubectl apply -f packaging/kubernetes/store.yaml
#
# Clients use store-lb:5002. docs/reference/nodes.md has the rest: scaling, upgrades and
# volumes.
apiVersion: v1
kind: Service
metadata: {name: store-lb, labels: {app: store-lb}}
spec:
  selector: {app: store-lb}
  ports:
    - {name: clients, port: 5002}
    - {name: http, port: 5080}
---
# Servers register with each load balancer. So each has an address of its own, which stays when its
# pod is replaced. A load balancer takes clients only once it knows servers, so it need not be ready.
apiVersion: v1
kind: Service
metadata: {name: store-lb-0-servers, labels: {app: store-lb}}
spec:
  selector: {statefulset.kubernetes.io/pod-name: store-lb-0}
  publishNotReadyAddresses: true
  ports:
    - {name: servers, port: 5001, protocol: UDP}
---
apiVersion: v1
kind: Service
metadata: {name: store-lb-1-servers, labels: {app: store-lb}}
spec:
  selector: {statefulset.kubernetes.io/pod-name: store-lb-1}
  publishNotReadyAddresses: true
  ports:
    - {name: servers, port: 5001, protocol: UDP}
---
# Any server takes every command, too: a client that knows several addresses needs no load balancer.
apiVersion: v1
kind: Service
metadata: {name: store, labels: {app: store}}
spec:
  clusterIP: None
  selector: {app: store}
  ports:
    - {name: clients, port: 7001}
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: store-lb, labels: {app: store-lb}}
spec:
  serviceName: store-lb
  replicas: 2
  # A new cluster begins once both have answered.
  podManagementPolicy: Parallel
  selector: {matchLabels: {app: store-lb}}
  template:
    metadata: {labels: {app: store-lb}}
    spec:
      enableServiceLinks: false
      automountServiceAccountToken: false
      # A day for the preStop hook, and 20 seconds to stop.
      terminationGracePeriodSeconds: 86420
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        fsGroup: 65532
        seccompProfile: {type: RuntimeDefault}
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: ScheduleAnyway
          labelSelector: {matchLabels: {app: store-lb}}
      containers:
        - name: store
          image: store:2.0.0
          env:
            - {name: POD_NAME, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
            - {name: POD_IP, valueFrom: {fieldRef: {fieldPath: status.podIP}}}
            - {name: STORE_AUTH_FILE, value: /users/users}
            # Other pods get only the probes. Set this to "false" to scrape the metrics.
            - {name: STORE_HTTP_PRIVATE, value: "true"}
          # The data folder is below this one, where `kubectl exec` finds it.
          workingDir: /data
          args:
            - addlb
            - --foreground
            - --name=$(POD_NAME)
            - --cip=$(POD_IP)
            - --sip=$(POD_NAME)-servers
            - --listen=$(POD_IP)
            # All addresses, of IPv4 and IPv6: `kubectl port-forward` comes from the pod itself.
            - --http=[::]:5080
            - --expect=3
          ports:
            - {name: clients, containerPort: 5002}
            - {name: servers, containerPort: 5001, protocol: UDP}
            - {name: http, containerPort: 5080}
          livenessProbe: {httpGet: {path: /health, port: http}, terminationGracePeriodSeconds: 20}
          readinessProbe: {httpGet: {path: /ready, port: http}, periodSeconds: 2}
          # A deleted pod keeps running until another load balancer is ready, and until new
          # connections go there. With a single load balancer, set --wait=0s.
          lifecycle: {preStop: {exec: {command: [store, pre-stop, --delay=5s, --wait=24h]}}}
          # A quarter of the limit is for slow clients, and the rest for a value of 512 MiB on its way.
          resources: {requests: {cpu: 250m, memory: 128Mi}, limits: {memory: 2Gi}}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: key, mountPath: /key, readOnly: true}
            - {name: users, mountPath: /users, readOnly: true}
            - {name: data, mountPath: /data}
            - {name: tmp, mountPath: /tmp}
      volumes:
        - {name: tmp, emptyDir: {}}
        - {name: key, secret: {secretName: store-key, defaultMode: 0440}}
        - {name: users, secret: {secretName: store-users, defaultMode: 0440}}
        - {name: data, emptyDir: {}}
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: store, labels: {app: store}}
spec:
  serviceName: store
  replicas: 3
  # The first servers are ready only when all of them are there.
  podManagementPolicy: Parallel
  # An upgrade goes on to the next server when this one has been ready for so long.
  minReadySeconds: 10
  selector: {matchLabels: {app: store}}
  template:
    metadata: {labels: {app: store}}
    spec:
      enableServiceLinks: false
      automountServiceAccountToken: false
      # A day for the preStop hook. Then SIGTERM makes a leader hand over and end, within five seconds.
      terminationGracePeriodSeconds: 86415
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        fsGroup: 65532
        seccompProfile: {type: RuntimeDefault}
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: ScheduleAnyway
          labelSelector: {matchLabels: {app: store}}
      containers:
        - name: store
          image: store:2.0.0
          env:
            - {name: POD_NAME, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
            - {name: POD_IP, valueFrom: {fieldRef: {fieldPath: status.podIP}}}
            - {name: STORE_AUTH_FILE, value: /users/users}
            # Other pods get only the probes. Set this to "false" to scrape the metrics.
            - {name: STORE_HTTP_PRIVATE, value: "true"}
            # Writes beyond it are refused, before the container's limit below kills the server.
            - {name: STORE_MEMORY_LIMIT, value: "400"}
          workingDir: /data
          # A pod that returns has another address, and tells the others.
          args:
            - addsrv
            - --foreground
            - --name=$(POD_NAME)
            - --cip=$(POD_IP)
            - --cport=7001
            - --sip=$(POD_IP)
            - --sport=6001
            - --join=store-lb-0-servers,store-lb-1-servers
            - --http=[::]:7080
            # Longer than it takes to move a pod with its volume to another machine.
            - --dead-after=10m
            # Kubernetes restarts every container that ends, which would bring a removed server back.
            - --idle-when-removed
          ports:
            - {name: clients, containerPort: 7001}
            - {name: servers, containerPort: 6001, protocol: UDP}
            - {name: http, containerPort: 7080}
          # Without a livenessProbe: a removed server answers nothing, and must not be restarted.
          readinessProbe: {httpGet: {path: /ready, port: http}, periodSeconds: 2, timeoutSeconds: 2}
          # An update deletes a pod even while a lower-numbered one is down. The deleted pod keeps
          # running until the other servers are a majority without it.
          lifecycle: {preStop: {exec: {command: [store, pre-stop, --wait=24h]}}}
          # 1.25 times the memory limit of the items, and 512 MiB: see docs/reference/sizing.md.
          # The limit adds room for slow clients, and for a large value on its way.
          resources: {requests: {cpu: 500m, memory: 1Gi}, limits: {memory: 3Gi}}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: key, mountPath: /key, readOnly: true}
            - {name: users, mountPath: /users, readOnly: true}
            - {name: data, mountPath: /data}
            - {name: tmp, mountPath: /tmp}
      volumes:
        - {name: tmp, emptyDir: {}}
        - {name: key, secret: {secretName: store-key, defaultMode: 0440}}
        - {name: users, secret: {secretName: store-users, defaultMode: 0440}}
  volumeClaimTemplates:
    - metadata: {name: data}
      spec:
        accessModes: [ReadWriteOnce]
        resources: {requests: {storage: 10Gi}}
---
# `kubectl drain` takes one server and one load balancer at a time.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: {name: store-lb, labels: {app: store-lb}}
spec:
  maxUnavailable: 1
  selector: {matchLabels: {app: store-lb}}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: {name: store, labels: {app: store}}
spec:
  maxUnavailable: 1
  selector: {matchLabels: {app: store}}
