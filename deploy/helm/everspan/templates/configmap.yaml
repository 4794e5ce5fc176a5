{{- include "everspan.checkFixed" . }}
{{- include "everspan.checkNodesTls" . }}
{{- if not (or (include "everspan.authentication" .) .Values.allowAnonymous) }}
{{- fail "choose who gets in: set adminKeySecret to require API keys, or set allowAnonymous=true to give full access to anyone who reaches the ports. See docs/operations/kubernetes.md" }}
{{- end }}
{{- if le (mul 2 .Values.nodes) (int64 .Values.founders) }}
{{- fail (printf "nodes: founders is %v (the cluster's initial members), but there are only %v nodes. Set founders to 1 for a cluster that begins with one node" .Values.founders .Values.nodes) }}
{{- end }}
{{- if ne (len (values .Values.numbers | uniq)) (len .Values.numbers) }}
{{- fail "numbers: two pods have the same node ID" }}
{{- end }}
{{- if and .Values.tls.clients.clientAuthority (not (include "everspan.clientsSecret" .)) }}
{{- fail "tls.clients.clientAuthority: the nodes need a certificate, too. Set tls.clients.issuer or tls.clients.secret" }}
{{- end }}
# One file for each pod: the settings that all nodes share, and the node's own.
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "everspan.name" . }}
  labels:
    {{- include "everspan.labels" . | nindent 4 }}
data:
  members: {{ include "everspan.members" . | quote }}
  {{- /* The further files are for pods that `kubectl scale` adds. */}}
  {{- $spare := 32 }}
  {{- range $pod := untilStep 1 (int (add .Values.nodes $spare 1)) 1 }}
  {{ include "everspan.name" $ }}-{{ $pod }}.toml: |
    {{- include "everspan.file" (dict "root" $ "pod" $pod) | trim | nindent 4 }}
  {{- end }}
