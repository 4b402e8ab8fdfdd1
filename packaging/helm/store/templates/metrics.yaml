{{- include "store.addDefaults" . -}}
{{- include "store.eachShard" (list . "store.metrics") }}

{{- define "store.metrics" }}
{{- if .Values.metrics.enabled }}
{{- $component := dict "app.kubernetes.io/component" "metrics" }}
apiVersion: v1
kind: Service
{{ include "store.metadata" (dict "root" . "suffix" "-metrics" "labels" $component) }}
spec:
  # The dashboard and the metrics matter most while no pod is ready.
  publishNotReadyAddresses: true
  selector: {{- include "store.selector" . | nindent 4 }}
  ports:
    - {name: http-metrics, port: 5080, targetPort: http}
{{- with .Values.metrics.serviceMonitor }}
{{- if .enabled }}
---
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
{{ include "store.metadata" (dict "root" $ "labels" .additionalLabels) }}
spec:
  selector:
    matchLabels: {{- merge (include "store.selector" $ | fromYaml) $component | toYaml | nindent 6 }}
  endpoints:
    - port: http-metrics
      interval: {{ .interval }}
      # The alert rules tell clusters apart by `job`, also those in different namespaces.
      relabelings:
        - action: replace
          targetLabel: job
          replacement: {{ $.Release.Namespace }}/{{ include "store.shardName" $ }}
        {{- range .relabelings }}
        - {{ toJson . }}
        {{- end }}
      {{- with .metricRelabelings }}
      metricRelabelings: {{ toJson . }}
      {{- end }}
{{- end }}
{{- end }}
{{- end }}
{{- end }}
