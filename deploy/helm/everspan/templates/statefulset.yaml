{{- $name := include "everspan.name" . }}
{{- $clients := include "everspan.clientsSecret" . }}
{{- $scheme := ternary "HTTPS" "HTTP" (not (empty $clients)) }}
{{- $claim := include "everspan.installedClaim" . | fromJson }}
{{- if and $claim (ne (dig "storageClassName" "" $claim) (.Values.storage.className | default "")) }}
{{- fail (printf "storage.className: the installed release has %q, and Kubernetes cannot change the class of a volume" (dig "storageClassName" "" $claim)) }}
{{- end }}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}
  labels:
    {{- include "everspan.labels" . | nindent 4 }}
  {{- if (include "everspan.restore" . | fromJson).done }}
  annotations:
    everspan/restored: {{ .Values.restore | quote }}
  {{- end }}
spec:
  serviceName: {{ $name }}-peers
  replicas: {{ .Values.nodes }}
  # Pod N is node N.
  ordinals:
    start: 1
  # Founders wait for each other. Updates go pod by pod all the same.
  podManagementPolicy: Parallel
  minReadySeconds: {{ .Values.minReadySeconds }}
  selector:
    matchLabels:
      {{- include "everspan.selector" . | nindent 6 }}
  template:
    metadata:
      labels:
        {{- include "everspan.selector" . | nindent 8 }}
        {{- with .Values.podLabels }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
      annotations:
        checksum/settings: {{ include "everspan.settings" . | sha256sum }}
        {{- with .Values.podAnnotations }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
    spec:
      # Kubernetes would set variables such as EVERSPAN_GRPC_PORT, which look like settings.
      enableServiceLinks: false
      automountServiceAccountToken: false
      {{- with include "everspan.serviceAccount" . }}
      serviceAccountName: {{ . }}
      {{- end }}
      # 5 s of preStop, the wait for other nodes, 3 s to hand over leaders, the calls in progress, the last checkpoint.
      {{- $wait := dig "cluster" "stop_wait_ms_max" 30000 .Values.settings | int }}
      {{- $calls := dig "node" "shutdown_timeout_ms" 10000 .Values.settings | int }}
      terminationGracePeriodSeconds: {{ add 60 (div (add $wait $calls) 1000) }}
      securityContext:
        {{- toYaml .Values.podSecurityContext | nindent 8 }}
      {{- with .Values.imagePullSecrets }}
      imagePullSecrets:
        {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- with .Values.priorityClassName }}
      priorityClassName: {{ . }}
      {{- end }}
      {{- with .Values.nodeSelector }}
      nodeSelector:
        {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- with .Values.tolerations }}
      tolerations:
        {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- with .Values.affinity }}
      affinity:
        {{- toYaml . | nindent 8 }}
      {{- end }}
      topologySpreadConstraints:
        {{- range $key := list "topology.kubernetes.io/zone" "kubernetes.io/hostname" }}
        - topologyKey: {{ $key }}
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels:
              {{- include "everspan.selector" $ | nindent 14 }}
        {{- end }}
      containers:
        - name: everspan
          image: {{ include "everspan.image" . }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          args: [server, --config, /etc/everspan/nodes/$(POD_NAME).toml]
          env:
            - name: POD_NAME
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            {{- if not (include "everspan.authentication" .) }}
            - name: EVERSPAN_AUTH_ALLOW_ANONYMOUS
              value: "true"
            {{- end }}
            {{- if not .Values.zones }}
            - name: EVERSPAN_CLUSTER_ZONE
              valueFrom: {fieldRef: {fieldPath: "metadata.labels['topology.kubernetes.io/zone']"}}
            {{- end }}
            {{- include "everspan.commandEnv" (dict "root" . "address" "localhost") | nindent 12 }}
            {{- with .Values.env }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
          {{- with .Values.envFrom }}
          envFrom: {{ toJson . }}
          {{- end }}
          ports:
            - {name: grpc, containerPort: 7233}
            - {name: http, containerPort: 7243}
            - {name: peers, containerPort: 7253}
          # A node that waits for others or catches up is alive, and not ready. These pages ask for no credentials.
          startupProbe:
            httpGet: {path: /healthz, port: http, scheme: {{ $scheme }}}
            periodSeconds: 2
            failureThreshold: 1800
          livenessProbe:
            httpGet: {path: /healthz, port: http, scheme: {{ $scheme }}}
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            # A node that is cut off gets no clients. Nodes find each other without being ready.
            httpGet: {path: /quorumz, port: http, scheme: {{ $scheme }}}
            periodSeconds: 2
            timeoutSeconds: 2
          lifecycle:
            # Services stop sending new connections before the node closes its ports.
            preStop: {sleep: {seconds: 5}}
          securityContext:
            {{- include "everspan.containerSecurity" . | nindent 12 }}
          resources:
            {{- toYaml .Values.resources | nindent 12 }}
          volumeMounts:
            - {name: data, mountPath: /var/lib/everspan}
            - {name: nodes, mountPath: /etc/everspan/nodes, readOnly: true}
            # The database may write temporary files.
            - {name: tmp, mountPath: /tmp}
            {{- if include "everspan.nodesSecret" . }}
            - {name: nodes-tls, mountPath: /etc/everspan/tls/nodes, readOnly: true}
            {{- end }}
            {{- if $clients }}
            - {name: clients-tls, mountPath: /etc/everspan/tls/clients, readOnly: true}
            {{- end }}
            {{- if .Values.tls.clients.clientAuthority }}
            - {name: client-authority, mountPath: /etc/everspan/tls/authority, readOnly: true}
            {{- end }}
            {{- if .Values.adminKeySecret }}
            - {name: admin, mountPath: /etc/everspan/admin, readOnly: true}
            {{- end }}
            {{- include "everspan.storeMounts" . | trim | nindent 12 }}
            {{- with .Values.volumeMounts }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
      volumes:
        - name: nodes
          configMap: {name: {{ $name }}}
        - name: tmp
          emptyDir: {}
        {{- with include "everspan.nodesSecret" . }}
        - name: nodes-tls
          secret: {secretName: {{ . }}, defaultMode: 0440}
        {{- end }}
        {{- with $clients }}
        - name: clients-tls
          secret: {secretName: {{ . }}, defaultMode: 0440}
        {{- end }}
        {{- with .Values.tls.clients.clientAuthority }}
        - name: client-authority
          secret: {secretName: {{ . }}, items: [{key: ca.crt, path: ca.crt}]}
        {{- end }}
        {{- with .Values.adminKeySecret }}
        - name: admin
          secret: {secretName: {{ . }}, defaultMode: 0440, items: [{key: key, path: key}]}
        {{- end }}
        {{- include "everspan.storeVolumes" . | trim | nindent 8 }}
        {{- with .Values.volumes }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.storage.className }}
        storageClassName: {{ . }}
        {{- end }}
        resources:
          requests:
            storage: {{ include "everspan.claimSize" . }}
