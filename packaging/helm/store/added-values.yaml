# The defaults of all values that the first chart, version 0.6.0, did not have.
#
# `helm upgrade --reuse-values` replaces values.yaml by that of the installed chart, and templates
# cannot read values.yaml as a file. So the template "store.addDefaults" takes missing values from
# here. A test checks that this file has each value that values.yaml has gained, with the same default.
#
# Older values are left out on purpose. If one of them is missing, the user has removed it with
# `null`, as in `podSecurityContext.runAsUser: null` for OpenShift.
majorityWaitSeconds: 86400
shards: 0
clusterClients: ""
networkPolicy:
  enabled: false
  allowExternal: true
  ingressNSMatchLabels: {}
  ingressNSPodMatchLabels: {}
  allowExternalEgress: true
  extraIngress: []
  extraEgress: []
  metrics:
    allowExternal: true
    ingressNSMatchLabels: {}
    ingressNSPodMatchLabels: {}
persistence:
  existingClaim: ""
