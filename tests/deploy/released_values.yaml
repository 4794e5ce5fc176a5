# The chart's defaults in release 0.3, without their comments.
image:
  repository: ""
  tag: ""
  pullPolicy: IfNotPresent
imagePullSecrets: []
nodes: 3
founders: 3
shards: 16
settings: {}
tls:
  nodes:
    certManager: false
    secret: ""
  clients:
    issuer: {}
    secret: ""
    names: []
    publicAuthority: false
    clientAuthority: ""
adminKeySecret: ""
networkPolicy:
  enabled: true
  clients:
    - podSelector: {}
service:
  type: ClusterIP
  annotations: {}
minReadySeconds: 40
storage:
  className: ""
  size: 20Gi
resources:
  requests:
    cpu: "1"
    memory: 2Gi
  limits:
    memory: 2Gi
zones: {}
numbers: {}
backup:
  schedule: ""
  keep: 14
  claim: ""
  className: ""
  size: 50Gi
  shellImage: busybox:1.37
restore: ""
monitoring:
  pods: false
  keySecret: ""
  alerts: ""
  dashboard: ""
  labels: {}
podAnnotations: {}
podSecurityContext:
  runAsNonRoot: true
  runAsUser: 65532
  runAsGroup: 65532
  fsGroup: 65532
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile:
    type: RuntimeDefault
nodeSelector: {}
tolerations: []
affinity: {}
priorityClassName: ""
volumes: []
volumeMounts: []
