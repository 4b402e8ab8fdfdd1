{{- include "store.addDefaults" . -}}
{{- $name := include "store.fullname" . }}
{{- $wanted := max .Values.shards 1 }}
{{- $hosts := list }}
{{- range $index := int $wanted | until }}
{{- $hosts = append $hosts (printf "%s-headless.%s:6379" (include "store.ofShard" (list $name (add1 $index))) (include "store.domain" $)) }}
{{- end }}

{{- /*
Choose the events for the hook that removes surplus shards. An upgrade needs that hook only if a
shard above the wanted number exists now. A rollback runs the hooks of the revision that it returns
to, so every revision with shards needs a pre-rollback hook. The second lookup only detects that
Helm is connected to Kubernetes: `helm template` finds nothing, and so renders no such hook.
*/}}
{{- $events := list }}
{{- if lookup "apps/v1" "StatefulSet" .Release.Namespace (include "store.ofShard" (list $name (add1 $wanted))) }}
{{- $events = list "pre-upgrade" "pre-rollback" }}
{{- else if .Values.shards }}
{{- if lookup "apps/v1" "StatefulSet" .Release.Namespace "" }}
{{- $events = list "pre-rollback" }}
{{- end }}
{{- end }}

{{- if $events }}
---
# Moves all slots off the shards that this revision does not have, and removes those shards. If that
# fails, the upgrade or rollback does not begin.
{{ include "store.shardsJob" (list . (join "," $events) (list "remove" (printf "--above=%d" $wanted) (print "--lb=" (first $hosts)))) }}
{{- end }}

{{- if .Values.shards }}
{{- $args := concat (list "form" "--wait=5m" "--balance") (ternary (list) (list "--readmit") (empty .Values.restore.args)) $hosts }}
---
# Joins the shards into one deployment, and moves slots to new shards. It is safe to run repeatedly.
{{ include "store.shardsJob" (list . "post-install,post-upgrade,post-rollback" $args) }}
{{- end }}

{{- /* A hook that runs `store shards`. Takes the root, the hook's events, and the arguments. */}}
{{- define "store.shardsJob" }}
{{- $events := index . 1 }}
{{- $args := index . 2 }}
{{- with first . }}
{{- $labels := dict "app.kubernetes.io/name" (include "store.formName" .) "app.kubernetes.io/instance" .Release.Name }}
{{- $hook := dict "helm.sh/hook" $events "helm.sh/hook-delete-policy" "before-hook-creation,hook-succeeded" -}}
apiVersion: batch/v1
kind: Job
{{ include "store.metadata" (dict "root" . "name" (printf "%s-%s-shards" (include "store.fullname" . | trunc 42 | trimAll "-") (first $args)) "annotations" $hook) }}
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
