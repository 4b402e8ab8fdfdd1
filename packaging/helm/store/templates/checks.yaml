{{- include "store.addDefaults" . -}}
{{- /* Refuses what the schema cannot see or explain. It renders nothing. */}}
{{- $name := include "store.fullname" . }}
{{- $hosts := include "store.hosts" . | int }}
{{- $password := include "store.password" . }}

{{- with .Values }}
{{- if or .master .replica }}
{{- fail "all hosts are alike, so there is no `master` or `replica`: move their values to the top, as in persistence.size" }}
{{- end }}
{{- if and .auth.password .auth.existingSecret }}
{{- fail "set either auth.password or auth.existingSecret" }}
{{- end }}
{{- if or (ne $password (trim $password)) (gt (len $password) 1000) }}
{{- fail "auth.password: choose up to 1000 bytes, without leading or trailing spaces" }}
{{- end }}
{{- if and .commonConfiguration .existingConfigmap }}
{{- fail "set either commonConfiguration or existingConfigmap" }}
{{- end }}
{{- if ne .sentinel.masterSet "mymaster" }}
{{- fail (printf "the master's name is a setting of the cluster: remove sentinel.masterSet, and run `store config set sentinel-name %s` in a pod" .sentinel.masterSet) }}
{{- end }}
{{- if and .tls.enabled (not .tls.existingSecret) }}
{{- fail "tls.enabled needs tls.existingSecret: name a secret with the certificate and its key" }}
{{- end }}
{{- if and .backup.enabled (not (or .backup.to .backup.existingClaim)) }}
{{- fail "backup.enabled needs a place: set backup.to or backup.existingClaim" }}
{{- end }}
{{- if and .metrics.serviceMonitor.enabled (not .metrics.enabled) }}
{{- fail "metrics.serviceMonitor.enabled needs metrics.enabled" }}
{{- end }}
{{- if lt (sub .terminationGracePeriodSeconds .preStopSeconds) 10 }}
{{- fail "a host needs time to stop: set terminationGracePeriodSeconds at least 10 above preStopSeconds" }}
{{- end }}
{{- if and (gt $hosts 1) (not .persistence.enabled) }}
{{- fail "without volumes, an upgrade of several hosts would lose their majority: set persistence.enabled=true or architecture=standalone" }}
{{- end }}
{{- if and .persistence.existingClaim (not .persistence.enabled) }}
{{- fail "persistence.existingClaim needs persistence.enabled" }}
{{- end }}
{{- if and (gt $hosts 1) .persistence.existingClaim }}
{{- fail (printf "each host needs its own volume: set architecture=standalone, or remove persistence.existingClaim and create the claims data-%s-0 to data-%s-%d before the install" $name $name (sub $hosts 1)) }}
{{- end }}
{{- if and (gt $hosts 1) .restore.args }}
{{- fail "only a single host can restore: install with architecture=standalone, and remove restore.args when you let it grow" }}
{{- end }}
{{- if and (gt (int .shards) 1) .persistence.existingClaim }}
{{- fail "each shard needs its own volume: remove persistence.existingClaim" }}
{{- end }}
{{- if and (gt (int .shards) 1) (not .persistence.enabled) }}
{{- fail "a shard without a volume would forget its slots at each restart: set persistence.enabled=true" }}
{{- end }}
{{- end }}

{{- include "store.eachShard" (list . "store.checkHosts") }}

{{- define "store.checkHosts" }}
{{- $name := include "store.shardName" . }}
{{- $hosts := include "store.hosts" . | int }}

{{- /*
A pod is ready only while its server votes and has a leader. So if the pods that stay are ready
and no other one is, those that stay are a majority by themselves.
*/}}
{{- $before := lookup "apps/v1" "StatefulSet" .Release.Namespace $name | dig "spec" "replicas" 0 | int }}
{{- if lt $hosts $before }}
{{- range $number := until $before }}
{{- $pod := printf "%s-%d" $name $number }}
{{- $isReady := lookup "v1" "Pod" $.Release.Namespace $pod | include "store.isReady" }}
{{- if and $isReady (ge $number $hosts) }}
{{- fail (printf "%s still votes, so shrinking could lose the majority: run `store removesrv srv-%s` in %s-0, and wait until %s is not ready. See \"Shrinking\" on the manual's page \"Kubernetes\"" $pod $pod $name $pod) }}
{{- else if and (not $isReady) (lt $number $hosts) }}
{{- fail (printf "%s is not ready, so shrinking could lose the majority: `store status` in that pod says what it needs" $pod) }}
{{- end }}
{{- end }}
{{- end }}
{{- end }}
