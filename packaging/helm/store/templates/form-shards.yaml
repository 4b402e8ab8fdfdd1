{{- include "store.addDefaults" . -}}
{{- if .Values.shards }}
{{- $name := include "store.fullname" . }}
{{- $labels := dict "app.kubernetes.io/name" (include "store.formName" .) "app.kubernetes.io/instance" .Release.Name }}
{{- $hook := dict "helm.sh/hook" "post-install,post-upgrade" "helm.sh/hook-delete-policy" "before-hook-creation,hook-succeeded" }}
# Joins the shards. If they are joined already, it changes nothing.
apiVersion: batch/v1
kind: Job
{{ include "store.metadata" (dict "root" . "name" (print ($name | trunc 42 | trimAll "-") "-form-shards") "annotations" $hook) }}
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
        - name: form-shards
          {{- include "store.image" . | nindent 10 }}
          workingDir: /tmp
          args:
            - shards
            - form
            - --wait=5m
            {{- if .Values.restore.args }}
            - --readmit
            {{- end }}
            {{- range $index := int .Values.shards | until }}
            - {{ include "store.ofShard" (list $name (add1 $index)) }}-headless.{{ include "store.domain" $ }}:6379
            {{- end }}
          volumeMounts:
            - {name: tmp, mountPath: /tmp}
            - {name: key, mountPath: /key, readOnly: true}
      volumes:
        - {name: tmp, emptyDir: {}}
        - {{ include "store.keyVolume" . | fromYaml | toJson }}
{{- end }}
