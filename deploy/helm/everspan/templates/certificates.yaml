{{- $name := include "everspan.name" . }}
{{- with include "everspan.ownNodesSecret" . }}
# An authority for this release alone signs one certificate, and its key is not kept. Upgrades reuse the secret.
apiVersion: v1
kind: Secret
metadata:
  name: {{ . }}
  labels:
    {{- include "everspan.labels" $ | nindent 4 }}
type: kubernetes.io/tls
# A tool that only renders the chart makes another certificate each time, which must not reach running nodes.
immutable: true
{{- $data := (lookup "v1" "Secret" $.Release.Namespace .).data }}
{{- if not $data }}
{{- $days := 36500 }}
{{- $authority := genCA (printf "%s-nodes-authority" $name) $days }}
{{- $own := genSignedCert (printf "%s-nodes" $name) nil (list (printf "*.%s-peers.%s.svc" $name $.Release.Namespace)) $days $authority }}
{{- $data = dict "ca.crt" (b64enc $authority.Cert) "tls.crt" (b64enc $own.Cert) "tls.key" (b64enc $own.Key) }}
{{- end }}
data: {{ toJson $data }}
---
{{- end }}
{{- if and .Values.tls.nodes.certManager (not .Values.tls.nodes.secret) }}
# An authority for this release alone: each of its certificates can act as a node.
apiVersion: cert-manager.io/v1
kind: Issuer
metadata:
  name: {{ $name }}-nodes-authority
  labels:
    {{- include "everspan.labels" . | nindent 4 }}
spec:
  selfSigned: {}
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  name: {{ $name }}-nodes-authority
  labels:
    {{- include "everspan.labels" . | nindent 4 }}
spec:
  isCA: true
  commonName: {{ $name }}-nodes
  secretName: {{ $name }}-nodes-authority
  duration: 87600h
  # With the same key, certificates stay valid when the authority's own is renewed.
  privateKey: {algorithm: ECDSA, size: 256, rotationPolicy: Never}
  issuerRef: {name: {{ $name }}-nodes-authority, kind: Issuer, group: cert-manager.io}
---
apiVersion: cert-manager.io/v1
kind: Issuer
metadata:
  name: {{ $name }}-nodes
  labels:
    {{- include "everspan.labels" . | nindent 4 }}
spec:
  ca: {secretName: {{ $name }}-nodes-authority}
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  name: {{ $name }}-nodes
  labels:
    {{- include "everspan.labels" . | nindent 4 }}
spec:
  secretName: {{ include "everspan.nodesSecret" . }}
  dnsNames: ["*.{{ $name }}-peers.{{ .Release.Namespace }}.svc"]
  usages: [digital signature, server auth, client auth]
  privateKey: {algorithm: ECDSA, size: 256, rotationPolicy: Always}
  issuerRef: {name: {{ $name }}-nodes, kind: Issuer, group: cert-manager.io}
---
{{- end }}
{{- if and .Values.tls.clients.issuer (not .Values.tls.clients.secret) }}
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  name: {{ $name }}-clients
  labels:
    {{- include "everspan.labels" . | nindent 4 }}
spec:
  secretName: {{ include "everspan.clientsSecret" . }}
  dnsNames: {{ include "everspan.clientNames" . }}
  # Jobs of the release show it, too.
  usages: [digital signature, server auth{{ if .Values.tls.clients.clientAuthority }}, client auth{{ end }}]
  privateKey: {algorithm: ECDSA, size: 256, rotationPolicy: Always}
  issuerRef:
    {{- toYaml .Values.tls.clients.issuer | nindent 4 }}
{{- end }}
