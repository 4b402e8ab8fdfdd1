{{- include "store.addDefaults" . -}}
apiVersion: v1
kind: ConfigMap
{{ include "store.metadata" (dict "root" . "suffix" "-configuration") }}
data:
  # The user's redis.conf comes last, so it overrides these.
  defaults.conf: |
    maxmemory {{ kindIs "string" .Values.maxmemory | ternary .Values.maxmemory (int64 .Values.maxmemory) }}
    {{- if not .Values.auth.enabled }}
    requirepass ""
    {{- end }}
    include /etc/redis/redis.conf
  redis.conf: {{ quote .Values.commonConfiguration }}
  # Only this file can give the two nodes of a host different options.
  store.toml: |
    [lb]
    http = "[::]:5080"
    [server]
    http = "[::]:7080"
