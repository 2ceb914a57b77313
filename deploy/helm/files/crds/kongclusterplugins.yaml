apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: kongclusterplugins.configuration.konghq.com
spec:
  group: configuration.konghq.com
  scope: Cluster
  names:
    kind: KongClusterPlugin
    plural: kongclusterplugins
    shortNames: [kcp]
    categories: [kong]
  versions:
    - name: v1
      served: true
      storage: true
      subresources:
        status: {}
      additionalPrinterColumns:
        - {name: Plugin-Type, type: string, jsonPath: .plugin}
        - {name: Programmed, type: string, jsonPath: '.status.conditions[?(@.type=="Programmed")].status'}
        - {name: Age, type: date, jsonPath: .metadata.creationTimestamp}
      schema:
        openAPIV3Schema:
          description: A plugin for objects of any namespace. With the label global=true, it applies to all requests.
          type: object
          # Kubernetes would drop the fields that aren't listed here. Troop must see them, to use them or to reject the object.
          x-kubernetes-preserve-unknown-fields: true
          required: [plugin]
          properties:
            plugin:
              description: The plugin's name, such as key-auth.
              type: string
            config:
              description: The plugin's configuration, as in the Admin API.
              type: object
              x-kubernetes-preserve-unknown-fields: true
