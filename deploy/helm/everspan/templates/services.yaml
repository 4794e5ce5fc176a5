{{- $name := include "everspan.name" . }}
# For clients: any node takes any call.
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}
  labels:
    {{- include "everspan.labels" . | nindent 4 }}
  {{- with .Values.service.annotations }}
  annotations:
    {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  type: {{ .Values.service.type }}
  selector:
    {{- include "everspan.selector" . | nindent 4 }}
  ports:
    - {name: grpc, port: 7233, targetPort: grpc}
    - {name: http, port: 7243, targetPort: http}
{{- /* A release may have the name of its alias. */}}
{{- range without ((.Values.service).aliases | default list) $name }}
{{- if eq . (printf "%s-peers" $name) }}
{{- fail (printf "service.aliases: %s is the name of the nodes' own service" .) }}
{{- end }}
---
# Another name for clients within Kubernetes.
apiVersion: v1
kind: Service
metadata:
  name: {{ . | quote }}
  labels:
    {{- include "everspan.labels" $ | nindent 4 }}
spec:
  selector:
    {{- include "everspan.selector" $ | nindent 4 }}
  ports:
    - {name: grpc, port: 7233, targetPort: grpc}
    - {name: http, port: 7243, targetPort: http}
{{- end }}
---
# For the nodes: a name for each pod, also before it is ready, since founders wait for each other.
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}-peers
  labels:
    {{- include "everspan.labels" . | nindent 4 }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector:
    {{- include "everspan.selector" . | nindent 4 }}
  ports:
    - {name: peers, port: 7253, targetPort: peers}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ $name }}
  labels:
    {{- include "everspan.labels" . | nindent 4 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      {{- include "everspan.selector" . | nindent 6 }}
{{- if .Values.networkPolicy.enabled }}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ $name }}
  labels:
    {{- include "everspan.labels" . | nindent 4 }}
spec:
  podSelector:
    matchLabels:
      {{- include "everspan.selector" . | nindent 6 }}
  policyTypes: [Ingress]
  ingress:
    - ports: [{port: peers}]
      from:
        - podSelector:
            matchLabels:
              {{- include "everspan.selector" . | nindent 14 }}
    - ports: [{port: grpc}, {port: http}]
      from:
        # The jobs of the release.
        - podSelector:
            matchLabels:
              app.kubernetes.io/name: everspan
              app.kubernetes.io/instance: {{ .Release.Name }}
        {{- with .Values.networkPolicy.clients }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
    {{- with (.Values.networkPolicy).namespaces }}
    - ports: [{port: grpc}]
      from:
        - namespaceSelector:
            matchExpressions:
              - {key: kubernetes.io/metadata.name, operator: In, values: {{ toJson . }}}
    {{- end }}
{{- end }}
