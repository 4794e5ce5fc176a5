{{- $name := include "everspan.name" . }}
{{- $claim := .Values.backup.claim | default (printf "%s-backups" $name) }}
{{- define "everspan.backupMounts" -}}
volumeMounts:
  - {name: backups, mountPath: /backups}
  {{- if include "everspan.clientsSecret" . }}
  - {name: clients-tls, mountPath: /etc/everspan/tls/clients, readOnly: true}
  {{- end }}
{{- end }}
{{- define "everspan.backupVolumes" -}}
volumes:
  - name: backups
    persistentVolumeClaim: {claimName: {{ .claim }}}
  {{- with include "everspan.clientsSecret" .root }}
  - name: clients-tls
    secret: {secretName: {{ . }}, defaultMode: 0440}
  {{- end }}
{{- end }}
{{- if and .Values.backup.schedule (not .Values.backup.claim) }}
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: {{ $claim }}
  labels:
    {{- include "everspan.labels" . | nindent 4 }}
  annotations:
    # Backups outlive the release.
    helm.sh/resource-policy: keep
spec:
  accessModes: [ReadWriteOnce]
  {{- with .Values.backup.className }}
  storageClassName: {{ . }}
  {{- end }}
  resources:
    requests:
      storage: {{ .Values.backup.size }}
---
{{- end }}
{{- if .Values.backup.schedule }}
apiVersion: batch/v1
kind: CronJob
metadata:
  name: {{ $name }}-backup
  labels:
    {{- include "everspan.labels" . | nindent 4 }}
spec:
  schedule: {{ .Values.backup.schedule | quote }}
  timeZone: Etc/UTC
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      backoffLimit: 2
      template:
        metadata:
          labels:
            app.kubernetes.io/name: everspan
            app.kubernetes.io/instance: {{ .Release.Name }}
            app.kubernetes.io/component: backup
        spec:
          restartPolicy: Never
          {{- include "everspan.jobPod" . | nindent 10 }}
          initContainers:
            - name: backup
              args: [cluster, backup, --to, /backups/$(POD_NAME)]
              {{- include "everspan.jobContainer" . | nindent 14 }}
              {{- include "everspan.backupMounts" . | nindent 14 }}
          containers:
            # The server's image has no shell.
            - name: tidy
              image: {{ .Values.backup.shellImage }}
              command: [sh, -euc]
              args:
                - |
                  cd /backups
                  mv "$POD_NAME" "$(date -u +%Y-%m-%dT%H-%M-%SZ)"
                  rm -rf ./*.unfinished
                  ls -d 2*Z | sort -r | tail -n +$((KEEP + 1)) | xargs -r rm -rf
              env:
                - name: POD_NAME
                  valueFrom: {fieldRef: {fieldPath: metadata.name}}
                - name: KEEP
                  value: {{ .Values.backup.keep | quote }}
              securityContext:
                {{- include "everspan.containerSecurity" . | nindent 16 }}
              resources: {{ include "everspan.jobResources" . }}
              volumeMounts:
                - {name: backups, mountPath: /backups}
          {{- include "everspan.backupVolumes" (dict "root" . "claim" $claim) | nindent 10 }}
---
{{- end }}
{{- $job := (include "everspan.restore" . | fromJson).job }}
{{- if $job }}
# It tries again until the new cluster serves, and does nothing if the cluster has this backup already.
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $job }}
  labels:
    {{- include "everspan.labels" . | nindent 4 }}
spec:
  backoffLimit: 20
  template:
    metadata:
      labels:
        app.kubernetes.io/name: everspan
        app.kubernetes.io/instance: {{ .Release.Name }}
        app.kubernetes.io/component: restore
    spec:
      restartPolicy: OnFailure
      {{- include "everspan.jobPod" . | nindent 6 }}
      containers:
        - name: restore
          args: [cluster, restore, --from, {{ printf "/backups/%s" .Values.restore | quote }}]
          {{- include "everspan.jobContainer" . | nindent 10 }}
          {{- include "everspan.backupMounts" . | nindent 10 }}
      {{- include "everspan.backupVolumes" (dict "root" . "claim" $claim) | nindent 6 }}
{{- end }}
