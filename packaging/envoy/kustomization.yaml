# Envoy in front of the releases store-a, store-b and store-c of the Helm chart, in their namespace.
# docs/reference/proxies.md names the secrets, and says how to add a cluster.
#
# Clients use store-proxy:6379 (RESP3) or store-proxy:6378 (RESP2).
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources: [proxy.yaml]
configMapGenerator:
  - name: store-envoy
    files: [envoy.yaml]
