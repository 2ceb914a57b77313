apiVersion: v2
name: kong-crds
description: Definitions of the kinds of Kong's that Troop's ingress controller reads
type: application
version: 0.2.0
