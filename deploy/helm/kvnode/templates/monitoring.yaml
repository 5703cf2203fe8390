{{- if .Values.monitoring.enabled }}
{{- $name := include "kvnode.name" . }}
{{- if or (not (contains "BEGIN CERTIFICATE" .Values.monitoring.ca)) (contains "PRIVATE KEY" .Values.monitoring.ca) }}
  {{- fail "Prometheus needs the ring's CA certificate. Run 'kvnode secret ca --secret-file ring.secret >ca.pem', and add --set-file monitoring.ca=ca.pem" }}
{{- end }}
apiVersion: v1
kind: ConfigMap
metadata:
  {{- include "kvnode.metadata" (list . "-ca") | nindent 2 }}
data:
  ca.pem: {{ quote .Values.monitoring.ca }}
---
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  {{- include "kvnode.metadata" (list . "") | nindent 2 }}
    {{- with .Values.monitoring.labels }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
spec:
  # Without jobLabel, the job is NAMESPACE/NAME, which tells this ring from those of other namespaces.
  selector:
    matchLabels: {{ include "kvnode.selector" . }}
  podMetricsEndpoints:
    - port: clients
      scheme: https
      interval: 15s
      tlsConfig:
        serverName: {{ $name }}
        ca:
          configMap: { name: {{ $name }}-ca, key: ca.pem }
{{- with .Values.monitoring.rules }}
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  {{- include "kvnode.metadata" (list $ "") | nindent 2 }}
    {{- with $.Values.monitoring.labels }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
spec:
  {{- /* An alert about absent series has only the labels of its selector, and Alertmanager routes by the namespace. */}}
  {{- replace `job="kvnode"` (printf `job="%s/%s",namespace="%s"` $.Release.Namespace $name $.Release.Namespace) . | trim | nindent 2 }}
{{- end }}
{{- end }}
