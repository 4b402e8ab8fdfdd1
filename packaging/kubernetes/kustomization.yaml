# Makes store.yaml a base for overlays, such as ../kubernetes-sharded.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources: [store.yaml]
