{{/*
What an upgrade has to know of the installed release, since Kubernetes refuses to change some fields. Without access to
the cluster, as under `helm template`, Helm finds nothing.
*/}}

{{/* The spec of the volume claims in the installed stateful set, as JSON. */}}
{{- define "everspan.installedClaim" -}}
{{- $set := lookup "apps/v1" "StatefulSet" .Release.Namespace (include "everspan.name" .) }}
{{- dig "spec" "volumeClaimTemplates" list $set | first | default dict | dig "spec" dict | toJson }}
{{- end }}

{{/* The size in the stateful set. It stays that of the installation. */}}
{{- define "everspan.claimSize" -}}
{{- include "everspan.installedClaim" . | fromJson | dig "resources" "requests" "storage" .Values.storage.size }}
{{- end }}

{{/*
The state of the restore, as JSON: `done`, or the name of the `job` to run.

A job cannot be changed. So an upgrade replaces an unfinished one by another, which continues the restore. It removes a
finished one, whose backup may be gone by now, and the stateful set remembers that.
*/}}
{{- define "everspan.restore" -}}
{{- $name := include "everspan.name" . }}
{{- $state := dict }}
{{- if .Values.restore }}
{{- $set := lookup "apps/v1" "StatefulSet" .Release.Namespace $name }}
{{- $done := eq (dig "metadata" "annotations" "everspan/restored" "" $set) .Values.restore }}
{{- $job := printf "%s-restore" $name }}
{{- $pattern := printf "^%s(-[0-9]+)?$" (regexQuoteMeta $job) }}
{{- range $found := lookup "batch/v1" "Job" .Release.Namespace "" | dig "items" list }}
{{- if regexMatch $pattern $found.metadata.name }}
{{- $job = printf "%s-restore-%d" $name $.Release.Revision }}
{{- $from := (first $found.spec.template.spec.containers).args | last }}
{{- if and (eq $from (printf "/backups/%s" $.Values.restore)) (dig "status" "succeeded" 0 $found) }}
{{- $done = true }}
{{- end }}
{{- end }}
{{- end }}
{{- $state = ternary (dict "done" true) (dict "job" $job) $done }}
{{- end }}
{{- toJson $state }}
{{- end }}

{{/* Fails if `founders` or `shards` differ from the installed ones. They would have no effect, and other values may be lost too. */}}
{{- define "everspan.checkFixed" -}}
{{- $name := include "everspan.name" . }}
{{- $file := lookup "v1" "ConfigMap" .Release.Namespace $name | dig "data" (printf "%s-1.toml" $name) "" }}
{{- $founders := regexFindAll `"[0-9]+=` (regexFind `(?m)^nodes = .*` $file) -1 | len }}
{{- $shards := regexFind `(?ms)^\[shards\].*?^count = [0-9]+` $file | regexFind `[0-9]+$` | int }}
{{- range $key, $installed := dict "founders" $founders "shards" $shards }}
{{- if and $installed (ne $installed (int (get $.Values $key))) }}
{{- fail (printf "%s: the cluster was installed with %d, which cannot change to %v. Add --reuse-values, or --set %s=%d" $key $installed (get $.Values $key) $key $installed) }}
{{- end }}
{{- end }}
{{- end }}

{{/* Fails if nodes with TLS would have to join running nodes without it, which would stop the rollout. */}}
{{- define "everspan.checkNodesTls" -}}
{{- $name := include "everspan.name" . }}
{{- $file := lookup "v1" "ConfigMap" .Release.Namespace $name | dig "data" (printf "%s-1.toml" $name) "" }}
{{- $isAdded := and $file (include "everspan.nodesSecret" .) (not (regexMatch `(?m)^tls = ` $file)) }}
{{- if and $isAdded (gt (int .Values.nodes) 1) (not (dig "cluster" "tls_optional" false .Values.settings)) }}
{{- fail "this upgrade turns on TLS between the nodes. Add --set settings.cluster.tls_optional=true, and set it to false in another upgrade after the rollout" }}
{{- end }}
{{- end }}
