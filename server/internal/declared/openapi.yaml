paths:
  /v1/declarations:
    get:
      tags: [topics]
      operationId: listDeclarations
      summary: Lists what manifests have declared about the topics that the token may administer.
      responses:
        "200":
          description: One declaration for each source and topic.
          content:
            application/json:
              schema: {$ref: "#/components/schemas/Declarations"}
        default: {$ref: "#/components/responses/Error"}
    post:
      tags: [topics]
      operationId: declare
      summary: Replaces one source's declarations of some topics, as `tercet apply` does. It changes no topic or group.
      description: A declaration without settings, groups and aliases removes the former one.
      requestBody:
        required: true
        content:
          application/json:
            schema: {$ref: "#/components/schemas/Declarations"}
      responses:
        "204": {description: They are stored.}
        default: {$ref: "#/components/responses/Error"}
components:
  schemas:
    Declarations:
      type: object
      required: [declarations]
      properties:
        declarations:
          type: array
          items:
            type: object
            required: [source, topic]
            properties:
              source: {type: string}
              topic: {type: string}
              settings: {type: object, additionalProperties: true, description: The topic's settings that the manifest names.}
              groups: {type: object, additionalProperties: {type: object, additionalProperties: true}, description: The same for each of its groups.}
              aliases: {type: object, additionalProperties: {type: string}, description: The group that each renamed consumer has kept.}
