# Three clusters behind twemproxy, each in a namespace of its own. docs/reference/scaling.md says how to make
# the namespaces and keys, and how to add a cluster.
#
# Clients use store-proxy:11211 (memcached) or store-proxy:6379 (Redis).
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources: [a, b, c, proxy.yaml]
configMapGenerator:
  - name: store-proxy
    files: [nutcracker.yml]
# Set both to the names in your registry.
images:
  - {name: store, newName: store}
  - {name: store-proxy, newName: store-proxy}
