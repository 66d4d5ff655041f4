# One hostNetwork node per listed host, and the test client as a Job.
# Add your hosts and client networks in a second values file:
#
#   image: {repository: registry.example.org/violet}
#   wideArea:
#     hosts:
#       node-1.example.org: {site: vancouver}
#       node-2.example.org: {site: paris}
#       node-3.example.org: {site: tokyo}
#   security:
#     allowClients: [192.0.2.0/24, 10.244.0.0/16]     # the hosts, the pod network and your clients

wideArea:
  enabled: true
  # Create it on each host: install -d -o 65532 -g 65532 -m 700 /var/lib/violet
  hostPath: /var/lib/violet

settings:
  gossip: wan

readinessProbe:
  periodSeconds: 2
  timeoutSeconds: 2

testClient:
  enabled: true
  args: [load, --rate=200, --seconds=30, --keys=1000, --read-all, "--waits-ms=1000,2000,4000"]
