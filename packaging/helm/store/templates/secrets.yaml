{{- include "store.addDefaults" . -}}
{{- /*
Like the volumes, both secrets survive `helm uninstall`.

Under `helm template`, and so under Argo CD, `lookup` finds nothing, and each run generates other
values. A new key would split the hosts, and a new password would lock clients out. So such secrets
are immutable, and their annotations tell Argo CD to keep the data that it first created.
*/}}
{{- $name := include "store.fullname" . }}
{{- $keep := dict "helm.sh/resource-policy" "keep" }}
{{- $createOnce := deepCopy $keep }}
{{- $_ := set $createOnce "argocd.argoproj.io/ignore-differences" "jsonPointers: [/data]" }}
{{- $_ := set $createOnce "argocd.argoproj.io/sync-options" "RespectIgnoreDifferences=true,Prune=false,Delete=false" }}
{{- if not .Values.clusterKey.existingSecret }}
{{- $before := lookup "v1" "Secret" .Release.Namespace (print $name "-cluster-key") | dig "data" "cluster.key" "" }}
---
apiVersion: v1
kind: Secret
{{ include "store.metadata" (dict "root" . "suffix" "-cluster-key" "annotations" $createOnce) }}
# `helm template` generates another key each time, which would split the hosts. So Kubernetes must
# refuse a change. Set clusterKey.existingSecret to avoid that error.
immutable: true
data:
  cluster.key: {{ $before | default (randBytes 32 | sha256sum | b64enc) | quote }}
{{- end }}
{{- if and .Values.auth.enabled (not .Values.auth.existingSecret) }}
{{- $before := lookup "v1" "Secret" .Release.Namespace $name | dig "data" "redis-password" "" }}
{{- $known := include "store.password" . | b64enc | default $before }}
{{- /* An API server answers with a list, even if the namespace has no secrets or does not exist. */}}
{{- $changesEachRun := and (not $known) (not (lookup "v1" "Secret" .Release.Namespace "")) }}
---
apiVersion: v1
kind: Secret
{{ include "store.metadata" (dict "root" . "annotations" (ternary $createOnce $keep $changesEachRun)) }}
{{- if $changesEachRun }}
# `helm template` generates another password each time, which would lock clients out. So Kubernetes
# must refuse a change. Set auth.existingSecret to avoid that error.
immutable: true
{{- end }}
data:
  redis-password: {{ $known | default (randAlphaNum 32 | b64enc) | quote }}
{{- end }}
