{{- include "store.addDefaults" . -}}
{{- with .Values.serviceAccount }}
{{- if .create }}
apiVersion: v1
kind: ServiceAccount
{{ include "store.metadata" (dict "root" $ "name" .name "annotations" .annotations) }}
{{- end }}
{{- end }}
