{{/*
Adds the values that `helm upgrade --reuse-values` leaves out: see added-values.yaml. It changes
.Values in place and renders nothing. Each template must begin with it.
*/}}
{{- define "store.addDefaults" -}}
{{- include "store.addMissing" (list .Values (.Files.Get "added-values.yaml" | fromYaml)) }}
{{- end }}

{{/* Takes a list of values and their defaults. Helm's `merge` would also replace false and 0. */}}
{{- define "store.addMissing" -}}
{{- $values := first . }}
{{- range $name, $default := last . }}
{{- $value := index $values $name }}
{{- if kindIs "invalid" $value }}
{{- $_ := set $values $name $default }}
{{- else if kindIs "map" $default }}
{{- include "store.addMissing" (list $value $default) }}
{{- end }}
{{- end }}
{{- end }}

{{- define "store.name" -}}
{{ .Values.nameOverride | default .Chart.Name }}
{{- end }}

{{/* A StatefulSet with more than 52 characters in its name gets no pods. */}}
{{- define "store.fullname" -}}
{{- $name := include "store.name" . }}
{{- $full := contains $name .Release.Name | ternary .Release.Name (print .Release.Name "-" $name) }}
{{- .Values.fullnameOverride | default $full | replace "." "-" | trunc 52 | trimAll "-" }}
{{- end }}

{{/*
Renders a template once for each shard, or once if there are no shards. Takes the root and the
template's name. The template gets the root with the additional field `shard`, which counts from 1.
*/}}
{{- define "store.eachShard" -}}
{{- $root := first . }}
{{- $template := last . }}
{{- range $index := max $root.Values.shards 1 | int | until }}
{{- $context := dict "shard" (add1 $index) }}
{{- range $field := list "Chart" "Files" "Release" "Template" "Values" }}
{{- $_ := set $context $field (index $root $field) }}
{{- end }}
{{- with include $template $context | trim }}
---
{{ . }}
{{- end }}
{{- end }}
{{- end }}

{{/*
Takes a name and a shard's number, and renders that shard's version of the name. The first shard
uses the name unchanged, so that an existing release keeps its objects when it gets shards.
*/}}
{{- define "store.ofShard" -}}
{{- $number := last . | default 1 | int }}
{{- eq $number 1 | ternary (first .) (printf "%s-shard-%d" (first . | trunc 42 | trimAll "-") $number) }}
{{- end }}

{{/* The name of the current shard's StatefulSet. */}}
{{- define "store.shardName" -}}
{{ include "store.ofShard" (list (include "store.fullname" .) .shard) }}
{{- end }}

{{/*
The name label of the hook pods that run `store shards`. It differs from the hosts' name labels,
so that no service selects these pods.
*/}}
{{- define "store.formName" -}}
{{ include "store.name" . | trunc 42 | trimAll "-" }}-form-shards
{{- end }}

{{/*
The label of the hook pods, and of the pods of all shards but the first. It lets a network policy
select shards that the current revision does not have.
*/}}
{{- define "store.furtherShardLabel" -}}
{{ include "store.fullname" . }}-shard: "true"
{{- end }}

{{/*
The annotations of the objects that the current shard needs in order to serve. For all shards but
the first, they keep Helm and Argo CD from deleting the shard while it may own slots. Only the hooks
in form-shards.yaml delete it.
*/}}
{{- define "store.shardProtection" -}}
{{- if gt (int .shard) 1 }}
helm.sh/resource-policy: keep
argocd.argoproj.io/sync-options: Prune=false
{{- end }}
{{- end }}

{{/*
Renders "true" if the current shard's hosts must serve keys only as a shard, and otherwise nothing.

The first shard may be an existing cluster with clients, which must keep serving until the hook has
made it a shard. It therefore qualifies only if it is new, if it has qualified before, or if the
previous revision had shards and completed its hooks. `helm template` can tell none of these.
*/}}
{{- define "store.isOnlyShard" -}}
{{- $name := include "store.fullname" . }}
{{- $namespace := .Release.Namespace }}
{{- if gt (int .shard) 1 }}true
{{- else if .Values.shards }}
{{- with lookup "apps/v1" "StatefulSet" $namespace $name }}
{{- $record := printf "sh.helm.release.v1.%s.v%d" $.Release.Name (sub $.Release.Revision 1) }}
{{- $hasCompleted := lookup "v1" "Secret" $namespace $record | dig "metadata" "labels" "status" "" | eq "deployed" }}
{{- $role := dig "metadata" "annotations" "store/role" "" . }}
{{- if or (eq $role "shard") (and (eq $role "becoming-shard") $hasCompleted) }}true{{ end }}
{{- else }}
{{- $claim := .Values.persistence.existingClaim | default (printf "data-%s-0" $name) }}
{{- $isConnected := lookup "apps/v1" "StatefulSet" $namespace "" }}
{{- if and $isConnected (not (lookup "v1" "PersistentVolumeClaim" $namespace $claim)) }}true{{ end }}
{{- end }}
{{- end }}
{{- end }}

{{/*
Takes a backup location and a shard's number. Renders the location unchanged for the first shard,
and its subdirectory `shard-N` for the others.
*/}}
{{- define "store.shardBackups" -}}
{{- eq (last . | int) 1 | ternary (first .) (printf "%s/shard-%d" (first . | trimSuffix "/") (last .)) }}
{{- end }}

{{- define "store.hosts" -}}
{{ eq .Values.architecture "standalone" | ternary 1 .Values.replicaCount }}
{{- end }}

{{/* How long a deleted pod may wait for the majority, in seconds. It is 0 for a single host. */}}
{{- define "store.majorityWait" -}}
{{- eq (include "store.hosts" .) "1" | ternary 0 (int .Values.majorityWaitSeconds) }}
{{- end }}

{{/* What follows a service's name in DNS. */}}
{{- define "store.domain" -}}
{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}
{{- end }}

{{/* The names of all pods in DNS, with commas between them. */}}
{{- define "store.pods" -}}
{{- $name := include "store.shardName" . }}
{{- range $number := include "store.hosts" . | int | until }}
{{- if $number }},{{ end }}{{ $name }}-{{ $number }}.{{ $name }}-headless.{{ include "store.domain" $ }}
{{- end }}
{{- end }}

{{/* The labels of the current shard's pods. */}}
{{- define "store.selector" -}}
app.kubernetes.io/name: {{ include "store.ofShard" (list (include "store.name" .) .shard) | quote }}
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end }}

{{/* An object's metadata. Takes `root`, and optionally `name` or `suffix`, `labels` and `annotations`. */}}
{{- define "store.metadata" -}}
{{- $root := .root }}
{{- $labels := include "store.selector" $root | fromYaml }}
{{- $_ := set $labels "app.kubernetes.io/version" $root.Chart.AppVersion }}
{{- $_ := set $labels "app.kubernetes.io/managed-by" $root.Release.Service -}}
metadata:
  name: {{ .name | default (print (include "store.shardName" $root) (.suffix | default "")) | quote }}
  namespace: {{ $root.Release.Namespace | quote }}
  labels: {{- merge $labels (.labels | default dict) $root.Values.commonLabels | toYaml | nindent 4 }}
  {{- with merge (dict) (.annotations | default dict) $root.Values.commonAnnotations }}
  annotations: {{- toYaml . | nindent 4 }}
  {{- end }}
{{- end }}

{{/* The password in the values, if they have one. */}}
{{- define "store.password" -}}
{{ coalesce .Values.global.redis.password .Values.auth.password | default "" }}
{{- end }}

{{- define "store.passwordSecret" -}}
{{ .Values.auth.existingSecret | default (include "store.fullname" .) }}
{{- end }}

{{- define "store.passwordKey" -}}
{{ empty .Values.auth.existingSecret | ternary "redis-password" .Values.auth.existingSecretPasswordKey }}
{{- end }}

{{/* Takes a pod from `lookup`. Renders "true" if the pod is ready, and otherwise nothing. */}}
{{- define "store.isReady" -}}
{{- range dig "status" "conditions" list . }}
{{- if and (eq .type "Ready") (eq .status "True") }}true{{ end }}
{{- end }}
{{- end }}

{{/* A network policy's peer. Takes `ingressNSMatchLabels` and `ingressNSPodMatchLabels`. */}}
{{- define "store.peer" -}}
namespaceSelector: {matchLabels: {{ .ingressNSMatchLabels | default dict | toJson }}}
podSelector: {matchLabels: {{ .ingressNSPodMatchLabels | default dict | toJson }}}
{{- end }}

{{/* The fields that all of the chart's pods share. */}}
{{- define "store.pod" -}}
# The variables of a service called `store` would look like options.
enableServiceLinks: false
automountServiceAccountToken: false
serviceAccountName: {{ .Values.serviceAccount.name | default (ternary (include "store.fullname" .) "default" .Values.serviceAccount.create) | quote }}
{{- if .Values.podSecurityContext.enabled }}
securityContext: {{- omit .Values.podSecurityContext "enabled" | toYaml | nindent 2 }}
{{- end }}
{{- with concat .Values.global.imagePullSecrets .Values.image.pullSecrets | uniq }}
imagePullSecrets:
  {{- range . }}
  - {{ kindIs "string" . | ternary (dict "name" .) . | toJson }}
  {{- end }}
{{- end }}
{{- range $field, $value := pick .Values "affinity" "nodeSelector" "priorityClassName" "tolerations" }}
{{- if $value }}
{{ $field }}: {{ toJson $value }}
{{- end }}
{{- end }}
{{- end }}

{{- define "store.keyVolume" -}}
name: key
secret:
  {{- with .Values.clusterKey }}
  secretName: {{ .existingSecret | default (print (include "store.fullname" $) "-cluster-key") | quote }}
  items:
    - key: {{ empty .existingSecret | ternary "cluster.key" .existingSecretKey | quote }}
      path: cluster.key
  {{- end }}
  defaultMode: 0440
{{- end }}

{{/* The fields that all of the chart's containers share. */}}
{{- define "store.image" -}}
{{- with .Values.image }}
{{- $version := empty .digest | ternary (print ":" (.tag | default $.Chart.AppVersion)) (print "@" .digest) -}}
image: {{ print (list ($.Values.global.imageRegistry | default .registry) .repository | compact | join "/") $version | quote }}
imagePullPolicy: {{ .pullPolicy }}
{{- end }}
terminationMessagePolicy: FallbackToLogsOnError
resources: {{- toYaml .Values.resources | nindent 2 }}
{{- if .Values.containerSecurityContext.enabled }}
securityContext: {{- omit .Values.containerSecurityContext "enabled" | toYaml | nindent 2 }}
{{- end }}
{{- end }}

{{/* The fields that a host's container shares with the init container that restores a backup. */}}
{{- define "store.container" -}}
{{ include "store.image" . }}
workingDir: /data
env:
  - {name: POD_NAME, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
  - {name: POD_IP, valueFrom: {fieldRef: {fieldPath: status.podIP}}}
  # The probes need the HTTP ports, which would also show the dashboard to everybody.
  - {name: STORE_HTTP_PRIVATE, value: {{ not .Values.metrics.enabled | quote }}}
  {{- if include "store.isOnlyShard" . }}
  - {name: STORE_CLUSTER_ENABLED, value: "yes"}
  {{- end }}
  {{- if .Values.tls.enabled }}
  # A certificate cannot list the addresses of pods, so cluster clients must be sent to their names.
  - {name: STORE_CLUSTER_ANNOUNCE_HOSTNAME, value: "$(POD_NAME).{{ include "store.shardName" . }}-headless.{{ include "store.domain" . }}"}
  - {name: STORE_CLUSTER_PREFERRED_ENDPOINT_TYPE, value: hostname}
  {{- end }}
  {{- if .Values.auth.enabled }}
  {{- range list "STORE_REQUIREPASS" "REDISCLI_AUTH" }}
  - name: {{ . }}
    valueFrom:
      secretKeyRef:
        name: {{ include "store.passwordSecret" $ | quote }}
        key: {{ include "store.passwordKey" $ | quote }}
  {{- end }}
  {{- end }}
  {{- range .Values.extraEnvVars }}
  - {{ toJson . }}
  {{- end }}
{{- with .Values.backup.existingSecret }}
envFrom:
  - secretRef: {name: {{ quote . }}}
{{- end }}
volumeMounts:
  - {name: data, mountPath: /data}
  - {name: tmp, mountPath: /tmp}
  - {name: key, mountPath: /key, readOnly: true}
  - {name: config, mountPath: /etc/store, readOnly: true}
  - {name: redis-conf, mountPath: /etc/redis, readOnly: true}
  {{- if .Values.tls.enabled }}
  - {name: tls, mountPath: /tls, readOnly: true}
  {{- end }}
  {{- if .Values.backup.existingClaim }}
  - {name: backups, mountPath: /backups}
  {{- end }}
  {{- range .Values.extraVolumeMounts }}
  - {{ toJson . }}
  {{- end }}
{{- end }}
