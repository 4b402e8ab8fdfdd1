{{- /* Like the volumes, both secrets outlive `helm uninstall`. */}}
{{- $name := include "store.fullname" . }}
{{- $keep := dict "helm.sh/resource-policy" "keep" }}
{{- if not .Values.clusterKey.existingSecret }}
{{- $before := lookup "v1" "Secret" .Release.Namespace (print $name "-cluster-key") | dig "data" "cluster.key" "" }}
---
apiVersion: v1
kind: Secret
{{ include "store.metadata" (dict "root" . "suffix" "-cluster-key" "annotations" $keep) }}
# `helm template` generates another key each time, which would split the hosts. So Kubernetes must
# refuse a change. Set clusterKey.existingSecret to avoid that error.
immutable: true
data:
  cluster.key: {{ $before | default (randBytes 32 | sha256sum | b64enc) | quote }}
{{- end }}
{{- if and .Values.auth.enabled (not .Values.auth.existingSecret) }}
{{- $before := lookup "v1" "Secret" .Release.Namespace $name | dig "data" "redis-password" "" }}
---
apiVersion: v1
kind: Secret
{{ include "store.metadata" (dict "root" . "annotations" $keep) }}
data:
  redis-password: {{ coalesce (include "store.password" . | b64enc) $before (randAlphaNum 32 | b64enc) | quote }}
{{- end }}
