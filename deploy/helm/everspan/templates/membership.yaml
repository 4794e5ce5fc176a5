{{- /*
Around each upgrade and rollback, a job gives the cluster the nodes of the new revision. If that is impossible, Helm ends
before it changes anything.

A rollback runs its hooks as they were rendered long before. So the job learns from the installed config map whether
nodes leave. If none does, a cluster that is down must not hold up what may repair it.
*/}}
{{- $name := include "everspan.name" . }}
{{- $pods := lookup "apps/v1" "StatefulSet" .Release.Namespace $name | dig "spec" "replicas" 0 | int }}
{{- range $job, $hooks := dict "prepare-nodes" "pre-upgrade" "set-nodes" "post-upgrade,pre-rollback,post-rollback" }}
{{- with $ }}
---
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $name }}-{{ $job }}
  labels:
    {{- include "everspan.labels" . | nindent 4 }}
  annotations:
    helm.sh/hook: {{ $hooks }}
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
spec:
  # The command retries by itself, and a refusal is final.
  backoffLimit: 0
  ttlSecondsAfterFinished: 3600
  template:
    metadata:
      labels:
        app.kubernetes.io/name: everspan
        app.kubernetes.io/instance: {{ .Release.Name }}
        app.kubernetes.io/component: membership
    spec:
      restartPolicy: Never
      {{- include "everspan.jobPod" . | nindent 6 }}
      containers:
        - name: set-nodes
          args:
            - cluster
            - set-nodes
            - {{ include "everspan.members" . | quote }}
            {{- /* The config map misses the pods of `kubectl scale`. */}}
            {{- if not (and (eq $hooks "pre-upgrade") (gt $pods (int .Values.nodes))) }}
            - --previous=/etc/everspan/nodes/members
            {{- end }}
          {{- include "everspan.jobContainer" . | nindent 10 }}
          volumeMounts:
            - {name: nodes, mountPath: /etc/everspan/nodes, readOnly: true}
            {{- if include "everspan.clientsSecret" . }}
            - {name: clients-tls, mountPath: /etc/everspan/tls/clients, readOnly: true}
            {{- end }}
      # The upgrade itself may create these.
      volumes:
        - name: nodes
          configMap: {name: {{ $name }}, optional: true}
        {{- with include "everspan.clientsSecret" . }}
        - name: clients-tls
          secret: {secretName: {{ . }}, defaultMode: 0440, optional: true}
        {{- end }}
{{- end }}
{{- end }}
