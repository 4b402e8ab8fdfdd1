# Makes store.yaml a base for your own overlays.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources: [store.yaml]
