{{- include "store.addDefaults" . -}}
{{- include "store.eachShard" (list . "store.disruptionBudget") }}

{{- define "store.disruptionBudget" }}
{{- if and .Values.pdb.create (gt (include "store.hosts" . | int) 1) }}
apiVersion: policy/v1
kind: PodDisruptionBudget
{{ include "store.metadata" (dict "root" .) }}
spec:
  # Five hosts could spare two. With one, they also survive a failure during a drain.
  maxUnavailable: 1
  selector:
    matchLabels: {{- include "store.selector" . | nindent 6 }}
{{- end }}
{{- end }}
