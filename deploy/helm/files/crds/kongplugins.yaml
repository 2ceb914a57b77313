apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: kongplugins.configuration.konghq.com
spec:
  group: configuration.konghq.com
  scope: Namespaced
  names:
    kind: KongPlugin
    plural: kongplugins
    shortNames: [kp]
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
          description: A plugin for the objects of its namespace that name it in the annotation konghq.com/plugins.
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
