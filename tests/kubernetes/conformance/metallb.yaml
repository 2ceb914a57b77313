# The addresses of load balancers in the workflow's cluster.
apiVersion: metallb.io/v1beta1
kind: IPAddressPool
metadata: {name: automatic}
spec: {addresses: [172.30.1.1-172.30.1.254]}
---
apiVersion: metallb.io/v1beta1
kind: IPAddressPool
metadata: {name: on-request}
spec: {addresses: [172.30.2.1/32], autoAssign: false}
---
apiVersion: metallb.io/v1beta1
kind: L2Advertisement
metadata: {name: all}
