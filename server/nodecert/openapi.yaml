paths:
  /v1/cluster/tokens:
    get:
      tags: [cluster]
      operationId: listJoinTokens
      summary: Join tokens, including those used or expired in the last day.
      responses:
        "200": {description: The list., content: {application/json: {schema: {$ref: "#/components/schemas/JoinTokens"}}}}
        default: {$ref: "#/components/responses/Error"}
    post:
      tags: [cluster]
      operationId: createJoinToken
      summary: Creates a single-use join token with which a node obtains its certificate.
      description: 412 if the node certificates do not come from the cluster CA.
      requestBody:
        required: true
        content: {application/json: {schema: {$ref: "#/components/schemas/NewJoinToken"}}}
      responses:
        "201": {description: Created., content: {application/json: {schema: {$ref: "#/components/schemas/CreatedJoinToken"}}}}
        default: {$ref: "#/components/responses/Error"}
  /v1/cluster/tokens/{id}:
    parameters: [{$ref: "#/components/parameters/joinToken"}]
    delete:
      tags: [cluster]
      operationId: revokeJoinToken
      summary: Revokes a join token. A certificate obtained with it stays valid.
      responses:
        "204": {description: Revoked.}
        default: {$ref: "#/components/responses/Error"}
  /v1/cluster/authority:
    get:
      tags: [cluster]
      operationId: showNodeAuthority
      summary: The cluster CA and whether it is being rotated.
      description: 412 if the node certificates do not come from the cluster CA.
      responses:
        "200": {description: The CA., content: {application/json: {schema: {$ref: "#/components/schemas/NodeAuthority"}}}}
        default: {$ref: "#/components/responses/Error"}
  /v1/cluster/authority/rotate:
    post:
      tags: [cluster]
      operationId: rotateNodeAuthority
      summary: Starts a CA rotation and returns at once. Does nothing while one is in progress.
      responses:
        "200": {description: "The CA and the members that the rotation waits for.", content: {application/json: {schema: {$ref: "#/components/schemas/NodeAuthority"}}}}
        default: {$ref: "#/components/responses/Error"}
components:
  parameters:
    joinToken: {name: id, in: path, required: true, schema: {type: string}}
  schemas:
    NodeAuthority:
      type: object
      required: [fingerprint, expiresAt, rotating, waitingFor]
      properties:
        fingerprint: {type: string, description: The SHA-256 of its certificate.}
        expiresAt: {type: string, format: date-time}
        rotating: {type: boolean}
        waitingFor: {type: array, items: {type: string}, description: Members that have not finished the current step.}
    JoinToken:
      type: object
      required: [id, node, createdAt, expiresAt, used]
      properties:
        id: {type: string}
        node: {type: string, description: The id of the node that it is for.}
        createdAt: {type: string, format: date-time}
        expiresAt: {type: string, format: date-time}
        used: {type: boolean}
    JoinTokens:
      type: object
      required: [tokens]
      properties:
        tokens: {type: array, items: {$ref: "#/components/schemas/JoinToken"}}
    NewJoinToken:
      type: object
      additionalProperties: false
      required: [node]
      properties:
        node: {type: string, pattern: "^[A-Za-z0-9_-]{1,64}$"}
        ttlSeconds: {type: integer, format: int64, minimum: 0, maximum: 604800, description: How long it can be used; 0 is an hour.}
    CreatedJoinToken:
      allOf:
        - {$ref: "#/components/schemas/JoinToken"}
        - type: object
          required: [token]
          properties:
            token: {type: string, description: "The value for --peer-token, shown only once."}
