apiVersion: v2
# Gives everything the same names as Kong's chart does.
name: kong
description: Troop, a Kong-compatible API gateway, with the values of Kong's chart
type: application
version: 0.5.0
appVersion: "0.5.0"
kubeVersion: ">=1.27.0-0"
