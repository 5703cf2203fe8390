# The number of nodes, at least three.
replicas: 3
# To lower `replicas`, set this to the ring's present size.
shrinkFrom: 0
# Makes the API server refuse an unconfirmed shrink, another secret.name or an unintended change of zones, which covers `helm rollback` and GitOps.
# Turn it off if you have rights only inside a namespace. The chart then creates no ValidatingAdmissionPolicy, and does not list the machines.
admissionPolicy: true
# The name of the StatefulSet and of the clients' Service, if it should not follow from the release's name. Another name is another ring.
fullnameOverride: ""
# Runs a small pod that becomes ready when all nodes are. Without it, Helm's --wait does not wait for the ring.
waitPod: true

image:
  repository: kvnode
  # The chart's appVersion by default.
  tag: ""
  # The names of Secrets.
  pullSecrets: []

secret:
  # The Secret with the key `ring.secret`. By default, it has the name of the StatefulSet.
  name: ""
  # `helm install --set-file secret.value=ring.secret` creates that Secret. The chart never changes or deletes it.
  value: ""

# A node uses 70 % of the memory limit for data. The memory request is the limit, unless you set it.
resources:
  requests: { cpu: 250m }
  limits: { memory: 1Gi }

# Each node's volume. Kubernetes does not let an upgrade change these.
storage:
  # About four times the memory limit.
  size: 4Gi
  # The cluster's default class unless set.
  className: ""

zones:
  # What a node takes as its zone: `label` for topology.kubernetes.io/zone, or `machine` for its machine's name.
  # `auto` keeps the source of a running ring. For a new one, it is `label` if the pods have three zones and Kubernetes 1.35, which gives them that label.
  source: auto
  # A pod waits unless the pods can be spread evenly over at least three zones. Otherwise the spread is a preference.
  required: false

backup:
  # s3://BUCKET/PATH turns backups on.
  destination: ""
  # Saves the changes every ten seconds, in addition to the full backups.
  continuous: true
  # A Secret with variables for the bucket, such as AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY and AWS_REGION.
  envSecret: ""
  # The bucket's region, if that Secret does not have it.
  region: ""
  # A new ring keeps clients out until `kvnode restore` has run.
  awaitRestore: false
  # The destination of another ring. A new ring then follows those backups, and keeps clients out until `kvnode promote` has run.
  standbyOf: ""

# Objects for the Prometheus Operator.
monitoring:
  # Creates a PodMonitor.
  enabled: false
  # The output of `kvnode secret ca`, with which Prometheus verifies the nodes. It is public.
  ca: ""
  # The contents of deploy/prometheus/alerts.yml, for a PrometheusRule.
  rules: ""
  # The labels by which your Prometheus selects both objects.
  labels: {}

# An agent for service discovery on each machine, in the machine's network.
agents:
  enabled: false
  # A Secret with the key `agent.credential`.
  credentialSecret: ""
  # The nodes' tag by default. Set it to keep the agents at the old version until the ring's upgrade is finished.
  imageTag: ""
  # Further arguments, such as ["--dns-listen", "$(HOST_IP):8600"].
  args: []
  resources:
    requests: { cpu: 50m, memory: 64Mi }
    limits: { memory: 384Mi }
  nodeSelector: {}
  tolerations: []

# Further settings of the nodes, such as { KVNODE_LOG: debug }.
env: {}
# Further names for the nodes' certificates, such as that of a load balancer.
tlsNames: []
clusterDomain: cluster.local

# These apply to the nodes' pods. A service account can give them a role for the bucket.
serviceAccountName: ""
priorityClassName: ""
podAnnotations: {}
nodeSelector: {}
tolerations: []
# Further volumes of those pods and their mounts, such as a ConfigMap with the bucket's CA.
extraVolumes: []
extraVolumeMounts: []
