{{- /* Refuses to shrink the ring without shrinkFrom, and to give running nodes another Secret. */}}
{{- $name := include "kvnode.name" . }}
{{- $replicas := int .Values.replicas }}
{{- $from := int .Values.shrinkFrom }}
{{- if and $from (le $from $replicas) }}
  {{- fail (printf "shrinkFrom is %d, but replicas is %d. Remove shrinkFrom, for example with --set shrinkFrom=0" $from $replicas) }}
{{- end }}

{{- $size := 0 }}
{{- with lookup "apps/v1" "StatefulSet" .Release.Namespace $name }}
  {{- $size = int .spec.replicas }}
  {{- if and (lt $replicas $size) (eq $from $size) (eq (dig "annotations" "kvnode/shrink-from" "" .metadata) (toString $from)) }}
    {{- fail (printf "The ring has %d nodes again, and shrinkFrom is left from an earlier shrink. To keep them, add --set replicas=%d,shrinkFrom=0" $size $size) }}
  {{- end }}
  {{- range .spec.template.spec.volumes }}
    {{- if and (eq .name "secrets") (ne .secret.secretName (include "kvnode.secretName" $)) }}
      {{- fail (printf "This would change the ring's Secret. Add --set secret.name=%s" .secret.secretName) }}
    {{- end }}
  {{- end }}
{{- else }}
  {{- /* The volumes of an uninstalled ring. With too few of them, keys would have no quorum. */}}
  {{- range (lookup "v1" "PersistentVolumeClaim" .Release.Namespace "").items }}
    {{- if regexMatch (printf "^data-%s-[0-9]+$" $name) .metadata.name }}
      {{- $size = splitList "-" .metadata.name | last | add1 | max $size | int }}
    {{- end }}
  {{- end }}
{{- end }}
{{- if and (lt $replicas $size) (ne $from $size) }}
  {{- fail (printf "This would shrink the ring from %d nodes to %d. Add --set replicas=%d to keep its size, or --set shrinkFrom=%d to shrink it." $size $replicas $size $size) }}
{{- end }}

{{- if .Values.admissionPolicy }}
{{- $policy := printf "%s.%s" $name .Release.Namespace }}
# `kubectl scale` writes to a subresource, and so is not affected.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: {{ $policy }}
spec:
  matchConstraints:
    namespaceSelector:
      matchLabels: { kubernetes.io/metadata.name: {{ quote .Release.Namespace }} }
    resourceRules:
      - { apiGroups: [apps], apiVersions: [v1], operations: [UPDATE], resources: [statefulsets], resourceNames: [{{ $name }}] }
  variables:
    - { name: size, expression: string(oldObject.spec.replicas) }
    - { name: confirmed, expression: "object.metadata.?annotations['kvnode/shrink-from'].orValue('')" }
    - { name: confirmedBefore, expression: "oldObject.metadata.?annotations['kvnode/shrink-from'].orValue('')" }
  validations:
    - expression: >-
        object.spec.replicas >= oldObject.spec.replicas ||
        (variables.confirmed == variables.size && variables.confirmedBefore != variables.size)
      messageExpression: >-
        'This would shrink the ring. Set replicas to ' + variables.size + ' to keep its size, or newly set shrinkFrom to ' + variables.size + ' to shrink it.'
    - expression: >-
        oldObject.spec.template.spec.?volumes.orValue([]).all(old, old.name != 'secrets' ||
        object.spec.template.spec.volumes.exists(new, new.name == 'secrets' && new.secret.secretName == old.secret.secretName))
      message: This would change the ring's Secret. Set secret.name to the one that the nodes use.
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: {{ $policy }}
spec:
  policyName: {{ $policy }}
  validationActions: [Deny]
{{- end }}
