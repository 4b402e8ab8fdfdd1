{{- include "store.addDefaults" . -}}
{{- $name := include "store.fullname" . }}
{{- $wanted := max .Values.shards 1 }}
{{- $hosts := list }}
{{- range $index := int $wanted | until }}
{{- $hosts = append $hosts (printf "%s-headless.%s:6379" (include "store.ofShard" (list $name (add1 $index))) (include "store.domain" $)) }}
{{- end }}

{{- /*
Find the *surplus* shards, which exist now but not in this revision. An API server replies with a
list even if it is empty. `helm template` gets no reply, and so renders no hook that removes shards.
*/}}
{{- $existing := lookup "apps/v1" "StatefulSet" .Release.Namespace "" }}
{{- $surplus := list }}
{{- range $existing.items }}
{{- $number := regexFind `\d+$` .metadata.name | atoi }}
{{- $isOwn := dig "metadata" "labels" "app.kubernetes.io/instance" "" . | eq $.Release.Name }}
{{- if and $isOwn (gt $number (int $wanted)) (eq .metadata.name (include "store.ofShard" (list $name $number))) }}
{{- $surplus = append $surplus $number }}
{{- end }}
{{- end }}

{{- /*
Choose the events for the hook that removes surplus shards. An upgrade needs that hook only if there
are any now. A rollback runs the hooks of the revision that it returns to, so every revision with
shards needs a pre-rollback hook.
*/}}
{{- $events := list }}
{{- if $surplus }}
{{- $events = list "pre-upgrade" "pre-rollback" }}
{{- else if and $existing .Values.shards }}
{{- $events = list "pre-rollback" }}
{{- end }}

{{- if $events }}
---
# Moves all slots and databases off the shards that this revision does not have, and removes those
# shards. If that fails, the upgrade or rollback does not begin.
{{ include "store.shardsJob" (list . (join "," $events) (list "remove" (printf "--above=%d" $wanted) (print "--lb=" (first $hosts)))) }}
{{- end }}

{{- if .Values.shards }}
{{- $args := concat (list "form" "--wait=5m" "--auto-balance") (ternary (list) (list "--readmit") (empty .Values.restore.args)) }}
{{- if has (toString .Values.clusterClients) (list "true" "false") }}
{{- $args = append $args (print "--cluster-clients=" .Values.clusterClients) }}
{{- end }}
{{- $args = concat $args $hosts }}
---
# Joins the shards into one deployment, and moves slots to new shards unless database 0 stays whole.
# It is safe to run repeatedly.
{{ include "store.shardsJob" (list . "post-install,post-upgrade,post-rollback" $args) }}
{{- end }}

{{- range $surplus }}
{{- include "store.deleteShard" (list $ . "pre-upgrade,pre-rollback,post-delete") }}
{{- end }}
{{- if $existing }}
{{- range untilStep 2 (add1 $wanted | int) 1 }}
{{- include "store.deleteShard" (list $ . "post-delete") }}
{{- end }}
{{- end }}

{{- /*
Hooks that delete the objects of a shard that "store.shardProtection" keeps. Takes the root, the
shard's number and the events.

Helm deletes an object that has the name of a hook before it creates the hook, and deletes the hook
afterwards. These empty placeholders thus delete the shard without giving any pod permissions in
Kubernetes. Their weight makes them wait until the hook that drains the shard has succeeded.
*/}}
{{- define "store.deleteShard" }}
{{- $root := first . }}
{{- $name := include "store.ofShard" (list (include "store.fullname" $root) (index . 1)) }}
{{- $hook := dict "helm.sh/hook" (last .) "helm.sh/hook-weight" "1" "helm.sh/hook-delete-policy" "before-hook-creation,hook-succeeded,hook-failed" }}
{{- $labels := dict "store/placeholder" $name | toJson }}
---
apiVersion: apps/v1
kind: StatefulSet
{{ include "store.metadata" (dict "root" $root "name" $name "annotations" $hook) }}
spec:
  serviceName: {{ $name }}-headless
  replicas: 0
  selector: {matchLabels: {{ $labels }}}
  template:
    metadata: {labels: {{ $labels }}}
    spec:
      {{- include "store.pod" $root | nindent 6 }}
      containers:
        - name: store
          {{- include "store.image" $root | nindent 10 }}
{{- range list $name (print $name "-headless") }}
---
apiVersion: v1
kind: Service
{{ include "store.metadata" (dict "root" $root "name" . "annotations" $hook) }}
spec:
  clusterIP: None
{{- end }}
{{- end }}

{{- /*
A hook that runs `store shards`. Takes the root, the hook's events, and the arguments.

All these hooks have the same name, so each first deletes a predecessor that is still running after
Helm has timed out. That predecessor could otherwise give slots to a shard that is being deleted.
*/}}
{{- define "store.shardsJob" }}
{{- $events := index . 1 }}
{{- $args := index . 2 }}
{{- with first . }}
{{- $labels := dict "app.kubernetes.io/name" (include "store.formName" .) "app.kubernetes.io/instance" .Release.Name | merge (include "store.furtherShardLabel" . | fromYaml) }}
{{- $hook := dict "helm.sh/hook" $events "helm.sh/hook-delete-policy" "before-hook-creation,hook-succeeded" -}}
apiVersion: batch/v1
kind: Job
{{ include "store.metadata" (dict "root" . "name" (printf "%s-form-shards" (include "store.fullname" . | trunc 42 | trimAll "-")) "annotations" $hook) }}
spec:
  backoffLimit: 3
  template:
    metadata:
      labels: {{- merge $labels .Values.podLabels .Values.commonLabels | toYaml | nindent 8 }}
      {{- with .Values.podAnnotations }}
      annotations: {{ toJson . }}
      {{- end }}
    spec:
      {{- include "store.pod" . | nindent 6 }}
      restartPolicy: Never
      # `store shards` can be interrupted at any point.
      terminationGracePeriodSeconds: 1
      containers:
        - name: {{ first $args }}-shards
          {{- include "store.image" . | nindent 10 }}
          workingDir: /tmp
          args:
            - shards
            {{- range $args }}
            - {{ . | quote }}
            {{- end }}
          volumeMounts:
            - {name: tmp, mountPath: /tmp}
            - {name: key, mountPath: /key, readOnly: true}
      volumes:
        - {name: tmp, emptyDir: {}}
        - {{ include "store.keyVolume" . | fromYaml | toJson }}
{{- end }}
{{- end }}
