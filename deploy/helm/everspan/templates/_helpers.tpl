{{/* The name of all objects. Kubernetes adds up to 19 characters to it in labels and in the names of jobs. */}}
{{- define "everspan.name" -}}
{{- $name := ternary .Release.Name (printf "%s-everspan" .Release.Name) (contains "everspan" .Release.Name) }}
{{- $name | trunc 44 | trimSuffix "-" }}
{{- end }}

{{- define "everspan.selector" -}}
app.kubernetes.io/name: everspan
app.kubernetes.io/instance: {{ .Release.Name }}
app.kubernetes.io/component: node
{{- end }}

{{- define "everspan.labels" -}}
app.kubernetes.io/name: everspan
app.kubernetes.io/instance: {{ .Release.Name }}
app.kubernetes.io/version: {{ .Chart.AppVersion | quote }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
helm.sh/chart: {{ printf "%s-%s" .Chart.Name .Chart.Version }}
{{- end }}

{{- define "everspan.image" -}}
{{- $repository := required "image.repository: set this to your image; deploy/Dockerfile builds it" .Values.image.repository -}}
{{ $repository }}:{{ .Values.image.tag | default .Chart.AppVersion }}
{{- end }}

{{- define "everspan.containerSecurity" -}}
allowPrivilegeEscalation: false
readOnlyRootFilesystem: true
capabilities: {drop: [ALL]}
{{- end }}

{{/* Not empty if clients have to authenticate. */}}
{{- define "everspan.authentication" -}}
{{- $auth := .Values.settings.auth | default dict }}
{{- if or .Values.adminKeySecret .Values.tls.clients.clientAuthority $auth.jwt_keys $auth.admin_key_file }}on{{ end }}
{{- end }}

{{/* The secret with the nodes' certificate, if the chart makes it. */}}
{{- define "everspan.ownNodesSecret" -}}
{{- if and (include "everspan.authentication" .) (not (or .Values.tls.nodes.secret .Values.tls.nodes.certManager)) }}
{{- printf "%s-nodes-own-tls" (include "everspan.name" .) }}
{{- end }}
{{- end }}

{{/* The secrets with certificates, if there are any. */}}
{{- define "everspan.nodesSecret" -}}
{{- with .Values.tls.nodes }}
{{- .secret | default (ternary (printf "%s-nodes-tls" (include "everspan.name" $)) (include "everspan.ownNodesSecret" $) .certManager) }}
{{- end }}
{{- end }}

{{- define "everspan.clientsSecret" -}}
{{- with .Values.tls.clients }}
{{- .secret | default (ternary (printf "%s-clients-tls" (include "everspan.name" $)) "" (not (empty .issuer))) }}
{{- end }}
{{- end }}

{{/* The names in the certificate for clients, as JSON. */}}
{{- define "everspan.clientNames" -}}
{{- $name := include "everspan.name" . }}
{{- $service := printf "%s.%s" $name .Release.Namespace }}
{{- $defaults := list (printf "%s.svc" $service) $service $name (printf "%s.svc.cluster.local" $service) "localhost" }}
{{- range (.Values.service).aliases }}
{{- $alias := printf "%s.%s" . $.Release.Namespace }}
{{- $defaults = concat $defaults (list (printf "%s.svc" $alias) $alias . (printf "%s.svc.cluster.local" $alias)) }}
{{- end }}
{{- .Values.tls.clients.names | default $defaults | toJson }}
{{- end }}

{{/* Where another node finds a pod. */}}
{{- define "everspan.peer" -}}
{{- $name := include "everspan.name" .root }}
{{- printf "%s-%d.%s-peers.%s.svc:7253" $name (int .pod) $name .root.Release.Namespace }}
{{- end }}

{{/* The store of the continuous backup, if there is one. */}}
{{- define "everspan.storeUrl" -}}
{{- .Values.backup.to | default (.Values.standby).of | default "" }}
{{- end }}

{{- define "everspan.storeMounts" -}}
{{- if (.Values.store).credentialsSecret }}
- {name: store, mountPath: /etc/everspan/store, readOnly: true}
{{- end }}
{{- if (.Values.store).keySecret }}
- {name: backup-keys, mountPath: /etc/everspan/backup, readOnly: true}
{{- end }}
{{- end }}

{{- define "everspan.storeVolumes" -}}
{{- with (.Values.store).credentialsSecret }}
- name: store
  secret: {secretName: {{ . }}, defaultMode: 0440}
{{- end }}
{{- with (.Values.store).keySecret }}
- name: backup-keys
  secret: {secretName: {{ . }}, defaultMode: 0440, items: [{key: keys, path: keys}]}
{{- end }}
{{- end }}

{{/* The service account, unless it is the namespace's default. */}}
{{- define "everspan.serviceAccount" -}}
{{- (.Values.serviceAccount).name | default (ternary "" (include "everspan.name" .) (empty (.Values.serviceAccount).annotations)) }}
{{- end }}

{{/* The settings that all nodes share, as JSON. Pods restart when they change. */}}
{{- define "everspan.settings" -}}
{{- $chart := dict
      "node" (dict "data_dir" "/var/lib/everspan/data")
      "grpc" (dict "address" "0.0.0.0:7233")
      "http" (dict "address" "0.0.0.0:7243")
      "shards" (dict "count" .Values.shards)
      "cluster" (dict "name" (include "everspan.name" .) "address" "0.0.0.0:7253") }}
{{- if include "everspan.nodesSecret" . }}
{{- $_ := set $chart.cluster "tls" "/etc/everspan/tls/nodes" }}
{{- end }}
{{- if include "everspan.clientsSecret" . }}
{{- $tls := dict "certificate" "/etc/everspan/tls/clients/tls.crt" "key" "/etc/everspan/tls/clients/tls.key" }}
{{- if .Values.tls.clients.clientAuthority }}
{{- $_ := set $tls "client_authority" "/etc/everspan/tls/authority/ca.crt" }}
{{- end }}
{{- $_ := set $chart "tls" $tls }}
{{- end }}
{{- if .Values.adminKeySecret }}
{{- $_ := set $chart "auth" (dict "admin_key_file" "/etc/everspan/admin/key") }}
{{- end }}
{{- $backup := dict }}
{{- with .Values.backup.to }}
{{- $_ := set $backup "to" . }}
{{- end }}
{{- if (.Values.store).credentialsSecret }}
{{- $_ := set $backup "credentials_file" "/etc/everspan/store/credentials" }}
{{- end }}
{{- if (.Values.store).keySecret }}
{{- $_ := set $backup "key_file" "/etc/everspan/backup/keys" }}
{{- end }}
{{- with $backup }}
{{- $_ := set $chart "backup" . }}
{{- end }}
{{- with (.Values.standby).of }}
{{- $_ := set $chart "standby" (dict "of" .) }}
{{- end }}
{{- if or .Values.publicAddress (include "everspan.storeUrl" .) }}
{{- $service := printf "%s.%s.svc:7233" (include "everspan.name" .) .Release.Namespace }}
{{- $_ := set $chart.grpc "public_address" (.Values.publicAddress | default $service) }}
{{- end }}
{{- mergeOverwrite (deepCopy .Values.settings) $chart | toJson }}
{{- end }}

{{/* The numbers of all nodes, with commas. */}}
{{- define "everspan.members" -}}
{{- $members := list }}
{{- range $pod := untilStep 1 (int (add1 .Values.nodes)) 1 }}
{{- $members = append $members (get $.Values.numbers (toString $pod) | default $pod | int) }}
{{- end }}
{{- join "," $members }}
{{- end }}

{{/* The configuration file of one pod. */}}
{{- define "everspan.file" -}}
{{- $root := .root }}
{{- $numbers := .root.Values.numbers }}
{{- $pod := int .pod }}
{{- $node := get $numbers (toString $pod) | default $pod | int }}
{{- $settings := include "everspan.settings" .root | fromJson }}
{{- $founders := list }}
{{- range $founder := untilStep 1 (int (add1 .root.Values.founders)) 1 }}
{{- /* The list is permanent, also for nodes that were replaced. */}}
{{- $peer := include "everspan.peer" (dict "root" $root "pod" $founder) }}
{{- $founders = append $founders (printf "%d=%s" $founder (hasKey $numbers (toString $founder) | ternary "removed.invalid:7253" $peer)) }}
{{- end }}
{{- $own := dict "node_id" $node "nodes" $founders }}
{{- if or (gt $pod (int .root.Values.founders)) (ne $pod $node) }}
{{- /* It joins by way of the founders or of others that joined. */}}
{{- $_ := set $own "advertised_address" (include "everspan.peer" .) }}
{{- end }}
{{- /* Founders with empty volumes ask the other nodes before they create a cluster. */}}
{{- if or $own.advertised_address (gt (int .root.Values.nodes) (int .root.Values.founders)) }}
{{- $seeds := list }}
{{- range $other := untilStep 1 (int (add1 .root.Values.nodes)) 1 }}
{{- $number := get $numbers (toString $other) | default $other | int }}
{{- if and (ne $other $pod) (gt $number (int $root.Values.founders)) }}
{{- $seeds = append $seeds (printf "%d=%s" $number (include "everspan.peer" (dict "root" $root "pod" $other))) }}
{{- end }}
{{- end }}
{{- $_ := set $own "seeds" $seeds }}
{{- end }}
{{- with get .root.Values.zones (toString $pod) }}
{{- $_ := set $own "zone" . }}
{{- end }}
{{- $_ := set $settings "cluster" (merge $own $settings.cluster) }}
{{- range $section, $keys := $settings }}
[{{ $section }}]
{{- range $key, $value := $keys }}
{{ $key }} = {{ toRawJson $value }}
{{- end }}
{{ end }}
{{- end }}

{{/* How the commands of `everspan` reach the cluster, in a pod of the release. */}}
{{- define "everspan.commandEnv" -}}
- name: TEMPORAL_ADDRESS
  value: {{ .address }}:7233
{{- if include "everspan.clientsSecret" .root }}
- name: TEMPORAL_TLS
  value: "true"
- name: TEMPORAL_TLS_SERVER_NAME
  value: {{ include "everspan.clientNames" .root | fromJsonArray | first }}
{{- if not .root.Values.tls.clients.publicAuthority }}
- name: TEMPORAL_TLS_SERVER_CA_CERT_PATH
  value: /etc/everspan/tls/clients/ca.crt
{{- end }}
{{- if .root.Values.tls.clients.clientAuthority }}
- name: TEMPORAL_TLS_CLIENT_CERT_PATH
  value: /etc/everspan/tls/clients/tls.crt
- name: TEMPORAL_TLS_CLIENT_KEY_PATH
  value: /etc/everspan/tls/clients/tls.key
{{- end }}
{{- end }}
{{- end }}

{{/* A job's container that runs the server's image, without its name and arguments. It has the admin key. */}}
{{- define "everspan.jobContainer" -}}
image: {{ include "everspan.image" . }}
imagePullPolicy: {{ .Values.image.pullPolicy }}
env:
  {{- include "everspan.commandEnv" (dict "root" . "address" (include "everspan.name" .)) | nindent 2 }}
  {{- if not (include "everspan.clientsSecret" .) }}
  - name: TEMPORAL_TLS
    value: "false"
  {{- end }}
  {{- with .Values.adminKeySecret }}
  - name: TEMPORAL_API_KEY
    valueFrom: {secretKeyRef: {name: {{ . }}, key: key, optional: true}}
  {{- end }}
  - name: POD_NAME
    valueFrom: {fieldRef: {fieldPath: metadata.name}}
securityContext:
  {{- include "everspan.containerSecurity" . | nindent 2 }}
resources: {{ include "everspan.jobResources" . }}
{{- end }}

{{/* By default, a job names every resource that a node does, so a quota that admits nodes admits jobs. */}}
{{- define "everspan.jobResources" -}}
{{- $small := dict "requests" (dict "cpu" "100m" "memory" "128Mi") }}
{{- .Values.jobResources | default (mergeOverwrite (deepCopy (.Values.resources | default dict)) $small) | toJson }}
{{- end }}

{{/* What the pods of all jobs have, except containers and volumes. */}}
{{- define "everspan.jobPod" -}}
enableServiceLinks: false
automountServiceAccountToken: false
securityContext:
  {{- toYaml .Values.podSecurityContext | nindent 2 }}
{{- with .Values.imagePullSecrets }}
imagePullSecrets:
  {{- toYaml . | nindent 2 }}
{{- end }}
{{- with .Values.nodeSelector }}
nodeSelector:
  {{- toYaml . | nindent 2 }}
{{- end }}
{{- with .Values.tolerations }}
tolerations:
  {{- toYaml . | nindent 2 }}
{{- end }}
{{- end }}
